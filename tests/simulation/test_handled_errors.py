"""The applier and the reference model agree on calls that follow caught errors, in whatever order they arrive."""

from hypothesis import given
from hypothesis import strategies as st

from raftcluster.codec import Value, pack
from raftcluster.consensus.operations import REGULAR, Operation, Ring, encode_entry, encode_operation
from raftcluster.errors import Refusal, Rejected, TryAgain
from raftcluster.internal.host import ChosenId
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS, SAFE_DEFAULTS, STRICT_GUARANTEES
from raftcluster.machine import StateMachine, Tables
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.objects import QueueFull
from tests.long.fuzz.commands import RING, Node
from tests.long.fuzz.surfaces.cluster import GENESIS
from tests.simulation.reference import Reference

ERRORS = {"full": QueueFull, "refused": Refusal, "later": TryAgain, "rejected": Rejected}


class Echo:
    """Raises the error that a command names."""

    name = "echo"
    schema = 1
    tables = ("rows",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        tables.put("rows", pack(time), pack(command))
        if command in ERRORS:
            raise ERRORS[command]("no")
        return time

    def tick(self, tables: Tables, time: int) -> None:
        pass


def machines() -> list[StateMachine]:
    return [ClusterMachine(), Echo()]


IDS = st.sampled_from([bytes([number]) * 16 for number in range(1, 7)])
CALLS = st.tuples(
    st.builds(ChosenId, IDS, st.sampled_from([b"\1" * 9, b"\1" * 8 + b"\2"]), st.lists(IDS, max_size=2).map(b"".join)),
    st.sampled_from(["accepted", *ERRORS]),
    st.integers(1, 3),
)
"""An id, a command, and how many entries ago it was sent."""


@given(st.booleans(), st.lists(st.lists(CALLS, min_size=1, max_size=3), min_size=3, max_size=8))
def test_applier_keeps_the_same_results_as_the_model(
    is_upgraded: bool, entries: list[list[tuple[ChosenId, str, int]]]
) -> None:
    features = [CONSISTENT_RESULTS, SAFE_DEFAULTS, *[STRICT_GUARANTEES] * is_upgraded]
    log = [[encode_operation(Operation("cluster", bytes(16), 1, [GENESIS, ["report", "id-1", "mta/1", features]]))]]
    for index, calls in enumerate(entries, 3):
        log.append([encode_operation(Operation("echo", each, index - age, [command])) for each, command, age in calls])
    node = Node(machines)
    model = Reference(machines(), [], RING, lambda *_: None)
    for index, operations in enumerate(log, 2):
        committed = (REGULAR + encode_entry(index * 1_000, operations), index, 1)
        node.applier.apply(committed)
        model.apply(committed)
        for table in (Ring.FULL_NAME, "echo.rows"):
            assert dict(node.applier.overlay.scan(table, limit=1_000)) == model.tables[table]
    assert node.applier.has_strict_guarantees == is_upgraded
