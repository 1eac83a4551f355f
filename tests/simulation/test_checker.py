"""The simulation's checkers detect violations that are injected into a node or into a history."""

from dataclasses import replace
from typing import Any

import pytest

from raftcluster.consensus.operations import Ring
from raftcluster.consensus.queries import Queries
from raftcluster.mail.greylist.machine.check import RESULT, command
from raftcluster.objects import Queue
from tests.checkers.objects import Request
from tests.simulation.checker import Checker
from tests.simulation.objects import PART
from tests.simulation.profiles import Options, options_of
from tests.simulation.search import failing_seed
from tests.simulation.services.greylisting import GreylistChecker
from tests.simulation.simulation import Simulation

KEY = bytes(16)
NOT_LINEARIZABLE = "none of these can follow"


def test_checker_detects_a_read_without_quorum_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Queries, "_confirmed", lambda queries: queries._last_probe)

    def run(seed: int) -> list[str]:
        often = replace(options_of("static", seed), faults=("cut off the leader",), operations_per_second=40.0)
        return Simulation("static", seed, options=often).run().violations

    failing_seed(run, "linearizable read: ")


@pytest.fixture
def history_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Mute the checks that look into the nodes, which would end a run first."""
    violate = Checker.violate
    monkeypatch.setattr(
        Checker, "violate", lambda self, kind, text: kind in ("history", "liveness") and violate(self, kind, text)
    )


def cut_power_after_a_write(seed: int, *disabled: str) -> list[str]:
    """Return the violations of a run in which a write is lost that was only on the leader's disk."""
    simulation = Simulation("objects", seed, disabled=disabled, options=Options(3, objects=True, disks=("fast",)))
    scheduler = simulation.scheduler
    simulation.begin()
    scheduler.run(scheduler.time + 5.0, bool)
    *followers, leader = sorted(simulation.processes.values(), key=lambda each: each.replica.engine.is_leader)

    # A write reaches the followers, but not their disks.
    for follower in followers:
        follower.disk.hang("log", "tables")
    simulation.workload._call(Request("dict", PART, "set", [f"{PART}/key", 1]), leader)
    scheduler.run(scheduler.time + 0.3, bool)

    # The power fails, and only the followers return.
    leader.crash()
    for follower in followers:
        follower.image.crash()
        follower.crash(back_after=0.1)
    simulation.workload.finish()
    return simulation.checker.violations


@pytest.mark.slow
@pytest.mark.usefixtures("history_alone")
def test_linearizability_check_detects_entries_acknowledged_before_fsync() -> None:
    seed = failing_seed(lambda seed: cut_power_after_a_write(seed, "ack_gate"), NOT_LINEARIZABLE)
    assert cut_power_after_a_write(seed) == []


ADD_ITEM = vars(Queue)["_Queue__add"]


def _add_without_delay(queue: Any, item: str, state: Any, bound: int) -> Any:
    return ADD_ITEM(queue, item, replace(state, returns=None), bound)


DEFECTS = {
    "reads are local": (Queries, "ask", lambda self, read, fail, within: read(), NOT_LINEARIZABLE),
    "results are forgotten": (Ring, "get", lambda self, request_id: None, "several results"),
    "no item comes back": (Queue, "_overdue", lambda self: iter(()), "the queue is not empty"),
    "items come back at once": (Queue, "_after", lambda self, lifetime: self.now, NOT_LINEARIZABLE),
    "delays are ignored": (Queue, "_Queue__add", _add_without_delay, NOT_LINEARIZABLE),
    "attempts have no limit": (Queue, "_Queue__is_last_attempt", lambda *_: False, NOT_LINEARIZABLE),
    "reasons are lost": (Queue, "_Queue__reason", lambda *_: "", NOT_LINEARIZABLE),
}
"""For each defect: the attribute to patch, its replacement, and the expected violation."""


@pytest.mark.slow
@pytest.mark.usefixtures("history_alone")
@pytest.mark.parametrize("defect", DEFECTS)
def test_linearizability_check_detects_an_injected_defect(defect: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(seed: int) -> list[str]:
        # Without faults every call has a result, which keeps the search for a linearization short.
        options = Options(
            3, objects=True, disks=("fast",), faults=("transfer",), operations_per_second=50.0, seconds=3.0, healed=8.0
        )
        return Simulation("objects", seed, options=options).run().violations

    owner, name, replacement, expected = DEFECTS[defect]
    with monkeypatch.context() as patch:
        patch.setattr(owner, name, replacement)
        seed = failing_seed(run, expected)
    assert run(seed) == []


def greylist_violations(*checks: tuple[int, bool, int]) -> list[str]:
    """Return the violations that `GreylistChecker`, with its wait of 180 s, finds in these checks of one triplet.

    Each check is given as (stamp, passes, first seen).
    """
    violations: list[str] = []
    greylist = GreylistChecker(lambda kind, detail: violations.append(f"{kind}: {detail}"))
    for stamp, passes, first in checks:
        greylist.on_commit(command(0, KEY, bytes(8), False, b""), [0, RESULT.pack(passes, False, first, 0, 0)], stamp)
    return violations


def test_greylist_checker_accepts_a_valid_history() -> None:
    assert (
        greylist_violations(
            (1_000, False, 1_000), (100_000, False, 1_000), (181_000, True, 1_000), (182_000, True, 1_000)
        )
        == []
    )


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ([(1_000, True, 1_000)], "passes without a committed first attempt"),
        ([(1_000, False, 1_000), (180_999, True, 1_000)], "passes 179999 ms after its first attempt"),
        ([(1_000, False, 1_000), (181_000, True, 1_000), (200_000, False, 1_000)], "is deferred within its life"),
        ([(1_000, False, 1_000), (181_000, False, 1_000)], "is deferred after 180000 ms"),
        ([(1_000, False, 1_000), (2_000, False, 2_000)], "the first attempt moves"),
    ],
)
def test_greylist_checker_detects_invalid_verdicts(checks: list[tuple[int, bool, int]], expected: str) -> None:
    assert expected in greylist_violations(*checks)[0]
