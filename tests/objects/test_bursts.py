"""Calls that wait together travel as columns, and each gets the outcome that it would get alone."""

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial, wraps
from queue import SimpleQueue
from random import Random
from threading import Event
from typing import Any

import pytest

from raftcluster import Node, Worker, once
from raftcluster.codec import pack, unpack
from raftcluster.consensus import operations
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.operations import DONE, FAILED, REJECTED, Operation, Ring, encode_operation
from raftcluster.errors import OutcomeUnknown, Rejected
from raftcluster.internal import limits
from raftcluster.internal.host import ChosenId
from raftcluster.internal.machines.call_columns import LEAST_CALLS, CallColumns
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.lifecycle.machine_watch import MachineWatch, WatchedMachine
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.objects import Counter, Replicated, Table, command, read
from raftcluster.objects.catalog import ANNOUNCEMENT, Announcement
from raftcluster.testing import Cluster
from tests.long.fuzz.surfaces.cluster import FOUNDER, GENESIS
from tests.support.features import older_version
from tests.support.helpers import eventually
from tests.support.memory_storage import MemoryDisk, MemoryTables
from tests.support.program import FEATURES

pytestmark = pytest.mark.usefixtures("real_nodes")

SEED = int(os.environ.get("SEED", "1"))
SECONDS = 30.0
BURST = 40


@dataclass
class Note:
    words: list[str]


def by_name_only(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def wrapper(self: Any, *arguments: Any, **named: Any) -> Any:
        return function(self, *arguments, **named) + named["user"]

    return wrapper


class Accounts(Replicated, name="accounts"):
    totals = Table(int)
    notes = Table(Note)

    @command
    def book(self, user: str, amount: int = 1) -> int:
        """Write first, so that each way to fail has something to undo."""
        self.totals[user] = total = self.totals.get(user, 0) + amount
        if amount == 2:
            raise Rejected(f"{user} would have {total}", subject=user, remedy="book another amount")
        if amount == 3:
            raise ValueError(f"a bug at {total}")
        wrong: Any = "no number"
        return wrong if amount == 4 else total

    @command
    def report(self, size: int) -> str:
        self.book("reports")
        return "x" * (size * limits.RESULT_BYTES // 3)

    @command
    def note(self, user: str, note: Note) -> Note:
        note.words += self.notes.get(user, Note([])).words[:2]
        self.notes[user] = note
        return note

    @command
    def weigh(self, amount: float, *, user: str = "anna") -> str:
        return f"{user} {amount!r}"

    @command
    def draw(self) -> bool:
        is_new_self = "seen" not in vars(self)
        vars(self)["seen"] = True
        self.totals["drawn"] = self.random.randrange(1_000)
        return is_new_self

    @command
    @by_name_only
    def greet(self, user: str) -> str:
        return "hello "

    @read
    def total(self, user: str) -> int:
        return self.totals.get(user, 0)


class Visits(Counter, name="visits"): ...


SHAPES = [
    *(("book", names) for names in ("user amount", "user amount", "user", "amount user", "amount", "user other")),
    *[("report", "size"), ("note", "user note"), ("weigh", "amount"), ("weigh", "amount user"), ("draw", "")],
    *[("greet", "user"), ("total", "user"), ("unknown", "user"), (".sweep", ""), ("book.batch", "user")],
]
ARGUMENTS: dict[str, list[Any]] = {
    "user": ["anna", "bert", "zoë", "x" * 600],
    "amount": [1, 1, 2, 3, 4, -7, 2**63 - 1],
    "size": [0, 1, 2, 4],
    "note": [["Note", {"words": ["a"]}], ["Note", {"words": []}]],
    "other": [None],
}
ILL_TYPED = [None, True, 1.5, "text", [1], {"a": 1}]


def draw_burst(random: Random) -> list[Any]:
    """Return calls of one shape. Some bursts have arguments of the wrong type, or a command of another shape."""
    method, names = random.choice(SHAPES)
    extra = ILL_TYPED if random.random() < 0.2 else []
    count = random.randrange(LEAST_CALLS, 3 * LEAST_CALLS)
    burst = [[method, {name: random.choice(ARGUMENTS[name] + extra) for name in names.split()}] for _ in range(count)]
    if random.random() < 0.1:
        burst[random.randrange(count)] = random.choice([*ILL_TYPED, ["draw", {}], [method, {}], [method, None]])
    return burst


class Member:
    """The applier of a member that runs `Accounts`."""

    def __init__(self, *, is_upgraded: bool = True, is_watched: bool = True) -> None:
        machine: Any = WatchedMachine(Accounts(), MachineWatch()) if is_watched else Accounts()
        self.applier = Applier([ClusterMachine(), machine], MemoryTables(MemoryDisk(), auto=True), 1_000, 0)
        self.index = 1
        features = [each for each in FEATURES if is_upgraded or each != CONSISTENT_RESULTS]
        self.apply([pack(["cluster", b"c" * 16, 1, [GENESIS, ["report", FOUNDER[0], FOUNDER[-1], features]]])])
        versions = {1: Accounts._definition.signatures}
        announcement = ANNOUNCEMENT.encode(Announcement(node="n", versions=versions, members={"n": "n"}, revision=1))
        assert self.apply([pack(["accounts", b"a" * 16, 1, [[".announce", announcement]]])]) == [([DONE, None], "")]

    def apply(self, packed: list[bytes]) -> list[tuple[Any, str]]:
        """Apply one entry. Return the result of each command, and the message of its exception."""
        self.index += 1
        entry = operations.REGULAR + operations.encode_entry(1_000 * self.index, packed)
        answers, _ = self.applier.apply((entry, self.index, 1))
        text = self.applier.failure_text
        return [(result, text(request_id, at)) for request_id, results in answers for at, result in enumerate(results)]

    def rows(self) -> dict[str, Any]:
        return {table: self.applier.overlay.scan(table, limit=10**6) for table in self.applier.table_names}


@pytest.mark.slow
@pytest.mark.parametrize("ids", ["shared", "drawn", "chosen"])
def test_bursts_give_the_same_results_messages_and_rows_as_single_calls(ids: str) -> None:
    random = Random(SEED)
    singly, listed, in_columns, unwatched = Member(), Member(), Member(), Member(is_watched=False)
    kinds = set()
    used = [random.randbytes(16)]
    as_columns = 0
    for _ in range(120):
        burst = draw_burst(random)
        drawn = [random.randbytes(16) for _ in burst]
        if ids != "shared" and random.random() < 0.2:  # A retry, or two calls with one id.
            drawn[random.randrange(len(drawn))] = random.choice([*used, drawn[0]])
        used.append(drawn[-1])
        to_id = partial(ChosenId, fingerprint=b"") if ids == "chosen" else bytes
        whole = Operation("accounts", to_id(drawn[0] if ids == "shared" else b"".join(drawn)), listed.index, burst)
        alone = [
            whole._replace(id=to_id(request_id), commands=[each]) for request_id, each in zip(drawn, burst, strict=True)
        ]
        packed = encode_operation(whole, may_use_columns=True)
        as_columns += packed != encode_operation(whole)

        expected = singly.apply(list(map(encode_operation, alone)))
        assert listed.apply([encode_operation(whole)]) == expected, burst
        assert in_columns.apply([packed]) == unwatched.apply([packed]) == expected, burst
        kinds |= {result[0] for result, _ in expected}
    assert kinds == {DONE, REJECTED, FAILED}
    assert 90 < as_columns < 120
    assert in_columns.rows() == unwatched.rows() == listed.rows()
    assert in_columns.rows() | {Ring.FULL_NAME: None} == singly.rows() | {Ring.FULL_NAME: None}


def test_columns_stand_for_exactly_their_commands() -> None:
    random = Random(SEED)
    for burst in (draw_burst(random) for _ in range(100)):
        packed = encode_operation(Operation("accounts", bytes(16), 1, burst), may_use_columns=True)
        commands = operations.decode_operation(packed).commands
        assert pack(list(commands)) == pack([commands[at] for at in range(len(commands))]) == pack(burst)
        assert commands[1:-1] == burst[1:-1]


@pytest.mark.parametrize(
    "change",
    [
        *({"calls": calls} for calls in (0, -1, 1, 3, True, 2.0, None)),
        {"calls": limits.OPERATION_COMMANDS + 1, "arguments": {}},
        {"calls": 2**60, "arguments": {}},
        *({"arguments": arguments} for arguments in ([], {"user": "ab"}, {"user": ["a", "b"], "amount": [1]})),
        {"method": b"book"},
        {"more": 1},
    ],
)
def test_operation_with_malformed_columns_is_skipped(change: dict[str, Any]) -> None:
    columns = {"method": "book", "calls": 2, "arguments": {"user": ["a", "b"]}}
    assert operations.decode_operation(pack(["accounts", bytes(16), 1, columns])) is not None
    assert operations.decode_operation(pack(["accounts", bytes(16), 1, columns | change])) is None


def test_columns_are_skipped_as_by_release_2_until_the_feature_is_enabled() -> None:
    burst = Operation("accounts", bytes(16), 1, [["book", {"user": "anna"}]] * LEAST_CALLS)
    member = Member(is_upgraded=False)
    before = member.rows()
    assert member.apply([encode_operation(burst, may_use_columns=True)]) == []
    assert member.rows() == before


def test_columns_allow_the_same_depth_of_arguments_as_single_calls() -> None:
    def is_sent(depth: int, calls: int) -> bool:
        nested = unpack(b"\x91" * depth + b"\xc0")
        try:
            burst = Operation("accounts", bytes(16), 1, [["note", {"note": nested}]] * calls)
            return operations.decode_operation(encode_operation(burst, may_use_columns=True)) is not None
        except Rejected:
            return False

    depths = range(operations.DEPTH - 6, operations.DEPTH - 2)
    assert [is_sent(each, LEAST_CALLS) for each in depths] == [is_sent(each, 1) for each in depths]
    assert {is_sent(each, 1) for each in depths} == {True, False}


# Real nodes.


@contextmanager
def gathering(node: Node) -> Iterator[None]:
    """Hold the node's tick thread, so that the calls made in the block wait together."""
    is_held, is_released = Event(), Event()
    node._runtime.post(lambda: (is_held.set(), is_released.wait(SECONDS)))
    assert is_held.wait(SECONDS)
    try:
        yield
    finally:
        is_released.set()


def waiting_calls(node: Node, machine: str = "visits") -> int:
    return node._runtime._requests.fields.count(machine)


def calls_in_columns(node: Node) -> int:
    entries = node._runtime.call(lambda replica: list(replica.journal.entries))
    found = [operations.decode_operation(each) for entry in entries for each in operations.entry_operations(entry[0])]
    return sum(len(each.commands) for each in found if each and type(each.commands) is CallColumns)


@pytest.fixture
def one_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Group waiting calls regardless of their deadlines, so that a pause of the caller splits no burst."""
    monkeypatch.setattr("raftcluster.consensus.calls.WHEEL_SECONDS", 1e12)


def add_in_a_burst(node: Node, host: Any) -> list[Any]:
    """Add 1 in each call, except that the fifth overflows. Return the counts and the error's class, in call order."""
    visits = Visits(host)
    visits.set(1)
    outcomes: SimpleQueue[tuple[int, Any]] = SimpleQueue()

    def on_outcome(position: int, count: int | None, error: Exception | None) -> None:
        outcomes.put((position, count or type(error)))

    with gathering(node):
        for position in range(BURST):
            visits.add.submit(partial(on_outcome, position), 2**64 - 1 if position == 4 else 1)
        eventually(lambda: waiting_calls(node) == BURST)
    return [outcome for _, outcome in sorted(outcomes.get(timeout=SECONDS) for _ in range(BURST))]


IN_ORDER = [2, 3, 4, 5, Rejected, *range(6, BURST + 1)]


@pytest.mark.slow
@pytest.mark.usefixtures("one_deadline")
def test_bursts_of_a_node_and_a_worker_travel_as_columns_in_their_order() -> None:
    with Cluster(2, Visits, mail=False, replay=False) as cluster, Worker(cluster.worker(1).path) as worker:
        assert add_in_a_burst(cluster[0], cluster[0]) == IN_ORDER
        assert calls_in_columns(cluster[0]) == BURST
        assert add_in_a_burst(cluster[1], worker) == IN_ORDER
        assert calls_in_columns(cluster[1]) == 2 * BURST
        assert [Visits(each).get() for each in (cluster[0], cluster[1])] == [BURST] * 2


@pytest.mark.slow
@pytest.mark.usefixtures("one_deadline")
def test_tasks_of_a_worker_call_an_own_class_in_columns_and_each_gets_its_outcome() -> None:
    amounts = [2 if position == 4 else 1 for position in range(BURST)]

    async def run(node: Node, accounts: Accounts) -> list[Any]:
        await accounts.book.acall("anna")
        with gathering(node):
            calls = asyncio.gather(*(accounts.book.acall("anna", each) for each in amounts), return_exceptions=True)
            await asyncio.to_thread(eventually, lambda: waiting_calls(node, "accounts") == BURST)
        return [type(each) if isinstance(each, Exception) else each for each in await calls]

    with Cluster(1, Accounts, mail=False, replay=False) as cluster, Worker(cluster.worker(0).path) as worker:
        assert asyncio.run(run(cluster[0], Accounts(worker))) == IN_ORDER
        assert calls_in_columns(cluster[0]) == BURST


@pytest.mark.slow
@pytest.mark.usefixtures("one_deadline")
def test_cluster_with_a_member_of_release_2_sends_no_columns() -> None:
    with older_version(CONSISTENT_RESULTS), Cluster(1, Visits, mail=False, replay=False) as cluster:
        assert add_in_a_burst(cluster[0], cluster[0]) == IN_ORDER
        assert calls_in_columns(cluster[0]) == 0


@pytest.mark.slow
@pytest.mark.usefixtures("one_deadline")
def test_calls_of_a_burst_are_canceled_and_retried_one_by_one() -> None:
    async def add_once(visits: Visits, number: int, amount: int = 1) -> int:
        with once(f"visit {number}"):
            return await visits.add.acall(amount)

    async def run(node: Node) -> None:
        visits = Visits(node)
        await visits.reset.acall()
        with gathering(node):
            tasks = [asyncio.create_task(add_once(visits, number)) for number in range(BURST)]
            await asyncio.sleep(0)
            assert waiting_calls(node) == BURST
            tasks.pop(0).cancel()
        assert await asyncio.gather(*tasks) == list(range(2, BURST + 1))
        assert calls_in_columns(node) == BURST
        assert [await add_once(visits, number) for number in (0, 7, BURST)] == [1, 8, BURST + 1]
        with pytest.raises(Rejected, match="other arguments"):
            await add_once(visits, 7, amount=2)

    with Cluster(1, Visits, mail=False, replay=False) as cluster:
        asyncio.run(run(cluster[0]))


@pytest.mark.slow
def test_call_with_a_short_deadline_times_out_without_the_rest_of_its_burst() -> None:
    with Cluster(1, Visits, mail=False, replay=False) as cluster:
        node = cluster[0]
        Visits(node).reset()
        errors: SimpleQueue[Exception | None] = SimpleQueue()
        node._runtime.call(lambda replica: setattr(replica, "health", "full"))  # The leader appends no entries.
        with gathering(node):
            for deadline in [SECONDS] * BURST + [0.05] + [SECONDS] * BURST:
                Visits(node, deadline=deadline).add.submit(lambda _, error: errors.put(error))
        assert isinstance(errors.get(timeout=SECONDS), OutcomeUnknown)
        assert errors.empty()
        node._runtime.call(lambda replica: setattr(replica, "health", "ok"))
        assert [errors.get(timeout=SECONDS) for _ in range(2 * BURST)] == [None] * 2 * BURST
