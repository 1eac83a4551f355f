"""Many calls of a command in one batch: each has the outcome that it would have by itself."""

import asyncio
import os
from dataclasses import dataclass
from queue import SimpleQueue

import pytest

from raftcluster import Incomplete, Migration, OutcomeUnknown, RaftclusterError, Refusal, Rejected, Unavailable, once
from raftcluster.codec import pack
from raftcluster.errors import TryAgain
from raftcluster.internal import limits
from raftcluster.objects import (
    Counter,
    Dict,
    Queue,
    QueueFull,
    RateExceeded,
    RateLimit,
    Replicated,
    Table,
    command,
    read,
)
from raftcluster.objects.batch_command import COMMAND_CALLS, batch_command
from raftcluster.testing import Cluster, ReplicasDiffer
from tests.objects.hosts import handle
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

PATIENT = 30.0


class Overdrawn(Rejected):
    code = "overdrawn"


class Bank(Replicated, name="bank"):
    errors = (Overdrawn,)
    balances = Table(int)

    @command
    def book(self, account: str, amount: int = 1, *, ttl: float | None = None) -> int:
        balance = self.balances.get(account, 0) + amount
        self.balances.set(account, balance, ttl=ttl)  # This comes first, so that a rejection has something to undo.
        if balance < 0:
            raise Overdrawn(f"{account} lacks {-balance}", subject=account, remedy="pay in")
        return balance

    @command
    def echo(self, size: int, ballast: bytes = b"") -> bytes:
        self.book("echoes")
        if size == -1:
            raise ZeroDivisionError("a defect")
        if size == -2:
            raise StopIteration
        return bytes(size)

    @command
    def draw(self) -> int:
        return self.random.randint(0, 10**9)

    @read
    def total(self) -> int:
        return sum(self.balances.values())


class Visits(Counter, name="visits"): ...


def batch_of(method, calls):
    batch = method.batch()
    for arguments in calls:
        batch.add(*arguments)
    return batch


def comparable(outcome):
    return (type(outcome), outcome.as_dict()) if isinstance(outcome, RaftclusterError) else outcome


def one_by_one(method, calls):
    outcomes = []
    for arguments in calls:
        try:
            outcomes.append(method(*arguments))
        except RaftclusterError as error:
            outcomes.append(error)
    return outcomes


def outcomes_of_failing(batch, send=lambda batch: batch.call()):
    """Send a batch of which a call fails, and return its outcomes."""
    with pytest.raises(Incomplete):
        send(batch)
    return batch.outcomes


def submitted(batch):
    box = SimpleQueue()
    batch.submit(lambda outcomes, error: box.put(error or outcomes))
    return box.get(timeout=PATIENT)


def submit_and_raise(batch):
    raise submitted(batch)


WAYS_TO_FAIL = (lambda batch: batch.call(), lambda batch: asyncio.run(batch.acall()), submit_and_raise)


def fail_at(host, monkeypatch, number, error, *, is_applied):
    """Have the host's proposal with this number, counted from 1, end in `error`."""
    propose = host.propose
    seen = []

    def failing(*arguments, **named):
        seen.append(arguments)
        if len(seen) != number:
            return propose(*arguments, **named)
        if is_applied:
            propose(*arguments, **named)
        raise error

    monkeypatch.setattr(host, "propose", failing)


# ---- on one host in memory


@pytest.mark.slow
def test_batched_and_individual_calls_produce_the_same_results_and_rows():
    calls = [(f"account{number % 7}", number * 37 % 11 - 6) for number in range(2_500)]
    bank, host = handle(Bank)
    other, other_host = handle(Bank)
    for each in (bank, other):
        each.balances.watch()
    outcomes = outcomes_of_failing(batch_of(bank.book, calls))
    assert list(map(comparable, outcomes)) == list(map(comparable, one_by_one(other.book, calls)))
    assert {type(each) for each in outcomes} == {int, Overdrawn}
    assert host.tables["bank"].image() == other_host.tables["bank"].image()
    assert host.proposals < 12


@pytest.mark.parametrize("send", WAYS_TO_FAIL)
def test_batch_with_a_failed_call_is_incomplete_however_often_it_is_sent(send):
    bank, _ = handle(Bank)
    batch = batch_of(bank.book, [("anna", 1), ("ben", -1), ("anna", 2)])
    for _ in range(2):
        with pytest.raises(
            Incomplete, match=r"1 of 3 calls of bank\.book failed, the first with: ben lacks 1"
        ) as caught:
            send(batch)
        assert not isinstance(caught.value, Rejected | Unavailable), "two calls were applied"
        assert [type(each) for each in batch.outcomes] == [int, Overdrawn, int]
        assert bank.total() == 3


def test_calls_in_a_batch_can_use_different_parameters():
    bank, host = handle(Bank)
    batch = bank.book.batch()
    batch.add("anna")
    batch.add(amount=5, account="anna")
    batch.add("ben", ttl=10)
    batch.add("anna", 2)
    before = host.proposals
    assert batch.call() == [1, 6, 1, 8]
    assert host.proposals == before + 1
    host.advance(11)
    assert dict(bank.balances.items()) == {"anna": 8}
    assert len(set(batch_of(bank.draw, [()] * 5).call())) == 5


def test_batch_remains_usable_after_rejecting_an_invalid_call():
    bank, _ = handle(Bank)
    batch = batch_of(bank.book, [("anna", 1)])
    with pytest.raises(Rejected, match=r"bank\.book: amount: str where int is expected"):
        batch.add("anna", "one")
    with pytest.raises(TypeError, match=r"bank\.book: missing a required argument"):
        batch.add()
    batch.add("anna", 2)
    assert len(batch) == 2
    assert bank.total() == 0
    assert batch.call() == [1, 3]


def test_arguments_are_copied_when_a_call_is_added_to_a_batch():
    class Lists(Dict[str, list[int]], name="lists"): ...

    lists, _ = handle(Lists)
    batch = lists.set.batch()
    reused = []
    for key in "ab":
        reused.append(1)
        batch.add(key, reused)
    with pytest.raises(Rejected, match="ttl"):
        batch.add("c", [], ttl=0)
    assert batch.call() == [None, None]
    assert dict(lists.items()) == {"a": [1], "b": [1, 1]}


def test_exceeding_a_queue_or_rate_limit_does_not_fail_the_whole_batch():
    class Jobs(Queue[str], name="jobs"): ...

    class Rates(RateLimit, name="rates"): ...

    jobs, _ = handle(Jobs)
    first, second, third = outcomes_of_failing(batch_of(jobs.put, [(item, 0, 2) for item in "abc"]))
    assert isinstance(third, QueueFull)
    taken = batch_of(jobs.take, [()] * 3).call()
    assert [each and (each.id, each.item) for each in taken] == [(first, "a"), (second, "b"), None]
    rates, _ = handle(Rates)
    batch = rates.take.batch()
    for count in (3, 3, 2):
        batch.add("anna", count, limit=5, seconds=60)
    outcomes = outcomes_of_failing(batch)
    assert [type(each) if isinstance(each, Rejected) else each for each in outcomes] == [2, RateExceeded, 0]


def test_empty_batch_succeeds_without_a_cluster():
    bank, host = handle(Bank)
    host.failure = Unavailable("no quorum")
    assert bank.book.batch().call() == []
    assert asyncio.run(bank.book.batch().acall()) == []
    assert submitted(bank.book.batch()) == []


def test_sending_a_batch_twice_applies_it_once():
    bank, _ = handle(Bank)
    batch = batch_of(bank.book, [("anna",)])
    assert batch.call() == [1]
    assert batch.call() == [1]
    with pytest.raises(Rejected, match=r"this batch of bank.book has already been sent \(create a new batch\)"):
        batch.add("anna")
    assert bank.total() == 1


def test_invalid_uses_of_batch_are_rejected():
    class Nested(Bank, name="nested"):
        @command
        def inside(self) -> None:
            self.book.batch()

    nested, _ = handle(Nested)
    with pytest.raises(Rejected, match="total is a read"):
        nested.total.batch()
    with pytest.raises(Rejected, match="cannot wait for book"):
        nested.inside()
    with pytest.raises(Rejected, match="is the state machine"):
        Nested().book.batch()


@pytest.mark.parametrize("send", [lambda batch: batch.call(), lambda batch: asyncio.run(batch.acall())])
@pytest.mark.parametrize(
    ("number", "error", "raised"),
    [
        (1, Unavailable("no leader"), Unavailable),
        (1, OutcomeUnknown("no result"), OutcomeUnknown),
        (2, Unavailable("no leader"), OutcomeUnknown),
        (3, OutcomeUnknown("no result"), OutcomeUnknown),
    ],
)
def test_interrupted_batch_resumes_where_it_stopped(monkeypatch, send, number, error, raised):
    visits, host = handle(Visits)
    batch = batch_of(visits.add, [()] * 2_100)
    fail_at(host, monkeypatch, number, error, is_applied=isinstance(error, OutcomeUnknown))
    with pytest.raises(raised, match=error.message):
        send(batch)
    assert batch.outcomes == list(range(1, (number - 1) * COMMAND_CALLS + 1))
    assert send(batch) == list(range(1, 2_101))
    assert visits.get() == 2_100


def test_retrying_a_partly_applied_batch_applies_each_call_once(monkeypatch):
    bank, host = handle(Bank)
    calls = [("anna", -1)] * 700 + [("anna", 1)] * 700
    request = os.urandom(16)
    fail_at(host, monkeypatch, 3, OutcomeUnknown("no result"), is_applied=True)
    with once(request):
        assert "of 1400 calls of bank.book are known to be done" in str(submitted(batch_of(bank.book, calls)))
    for _ in range(2):
        with once(request):
            outcomes = outcomes_of_failing(batch_of(bank.book, calls))
            assert bank.book("ben") == 1
        assert {type(each) for each in outcomes[:700]} == {Overdrawn}
        assert outcomes[700:] == list(range(1, 701))
    assert bank.total() == 701


def test_number_of_calls_per_log_entry_is_bounded():
    size = len(pack(batch_command("draw", [{}] * COMMAND_CALLS)))
    assert limits.ENTRY_BYTES // size * COMMAND_CALLS <= 16_384


@pytest.mark.parametrize(
    "group",
    [None, [1], [True, {}], [COMMAND_CALLS, {}], [2, {"amount": [1]}], [1, {"amount": ["1"]}], [1, {"other": [1]}]],
)
def test_batch_stops_at_the_first_malformed_entry(group):
    visits, host = handle(Visits)
    assert host.propose("visits", ["add.batch", [[1, {}], group, [1, {}]], b""]) == [[1], {}]
    assert visits.get() == 1


# ---- in real nodes


@pytest.mark.nightly
@pytest.mark.slow
def test_batch_can_be_sent_synchronously_or_asynchronously():
    with Cluster(3, Bank) as cluster:
        follower = (cluster.leader() + 1) % 3
        with Bank(cluster[0], deadline=PATIENT).balances.watch(prefix="watched") as changes:
            assert batch_of(Bank(cluster.worker(0), deadline=PATIENT).book, [("watched", 2)]).call() == [2]
            outcomes_of_failing(batch_of(Bank(cluster[1], deadline=PATIENT).book, [("watched", -3), ("watched", 3)]))
            assert [next(changes).value, next(changes).value] == [2, 5]
        for number, host in enumerate((cluster[follower], cluster.worker(follower))):
            for way, send in enumerate(WAYS_TO_FAIL):
                account = f"account{number}{way}"
                calls = [(account, -1), *[(account, 1)] * COMMAND_CALLS]
                refused, *balances = outcomes_of_failing(batch_of(Bank(host, deadline=PATIENT).book, calls), send)
                assert comparable(refused) == comparable(
                    Overdrawn(f"{account} lacks 1", subject=account, remedy="pay in")
                )
                assert balances == list(range(1, COMMAND_CALLS + 1))

        request = os.urandom(16)
        for host in (cluster[0], cluster.worker(1), cluster[2]):
            with once(request):
                assert batch_of(Bank(host, deadline=PATIENT).book, [("once",), ("once",)]).call() == [1, 2]
        with once(request), pytest.raises(Rejected) as caught:
            Bank(cluster[0], deadline=PATIENT).book("once")
        assert caught.value.code == "id-reused"


@pytest.mark.nightly
@pytest.mark.slow
def test_resending_an_interrupted_batch_applies_each_call_once():
    calls = 8 * COMMAND_CALLS
    with Cluster(3, Visits) as cluster:
        node = cluster[(cluster.leader() + 1) % 3]
        assert batch_of(Visits(node, deadline=PATIENT).add, [(0,)]).call() == [0]
        batch = batch_of(Visits(node, deadline=0.5).add, [()] * calls)

        async def cancel_after_a_part():
            task = asyncio.create_task(batch.acall())
            while not batch.outcomes and not task.done():
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            return batch.outcomes

        eventually(lambda: asyncio.run(cancel_after_a_part()))
        cluster.partition([0], [1], [2])
        with pytest.raises(OutcomeUnknown, match="are known to be done"):
            batch.call()
        cluster.heal()
        eventually(lambda: isinstance(submitted(batch), list))
        assert batch.outcomes == list(range(1, calls + 1))
        assert Visits(node, deadline=PATIENT).get() == calls


@pytest.mark.slow
def test_batched_calls_return_the_same_errors_as_individual_calls():
    most = limits.RESULT_BYTES
    calls = [(1,), (most,), (most + 1,), (-1,), (2,), (-2,), *[(6_000,)] * 5, (3, bytes(200_000)), (4, bytes(300_000))]
    calls += [(5, bytes(3_000_000)), *[(6, bytes(50_000))] * 8]
    with Cluster(1, Bank) as cluster:
        for host in (cluster[0], cluster.worker(0)):
            bank = Bank(host, deadline=PATIENT)
            before = bank.total()
            request = os.urandom(16)
            expected = []
            for call in calls:
                with once(os.urandom(16)):  # A request id counts toward the size that an error reports.
                    expected += one_by_one(bank.echo, [call])
            failed = {
                call[0]: type(each) for call, each in zip(calls, expected, strict=True) if type(each) is not bytes
            }
            assert failed == {most + 1: Rejected, -1: Refusal, -2: Refusal, 4: Rejected, 5: Rejected}
            for _ in range(2):
                with once(request):
                    outcomes = outcomes_of_failing(batch_of(bank.echo, calls))
                assert list(map(comparable, outcomes)) == list(map(comparable, expected))
            assert bank.total() == before + 2 * (len(calls) - 5)


@dataclass
class User:
    name: str


@dataclass
class User2:
    name: str
    blocked: bool = False


class Users(Dict[str, User], name="users"): ...


class Users2(Dict[str, User2], name="users", version=2):
    @command
    def block(self, key: str) -> None:
        self.table[key] = User2(key, blocked=True)


@pytest.mark.nightly
@pytest.mark.slow
def test_batched_call_that_would_lose_data_is_rejected_during_a_migration():
    calls = [("a", User2("a")), ("b", User2("b", blocked=True)), ("c", User2("c"))]
    with Cluster(3, Users) as cluster:
        cluster.stop(0)
        cluster.start(0, Migration(old=Users(), new=Users2()))
        users = Users2(cluster[0], deadline=PATIENT)
        first, refused, last = outcomes_of_failing(batch_of(users.set, calls))
        assert (first, refused.code, last) == (None, "not-enabled", None)
        assert "blocked would be dropped" in refused.message
        assert list(users) == ["a", "c"]
        blocking = batch_of(users.block, [("a",)])
        with pytest.raises(TryAgain, match=r"users\.block is not enabled"):
            blocking.call()
        for number in (1, 2):
            cluster.stop(number)
            cluster.start(number, Migration(old=Users(), new=Users2()))
        eventually(lambda: cluster[0].schemas()["users"] == 2)
        assert batch_of(users.set, calls).call() == [None] * 3
        assert blocking.call() == [None]
        assert [each.blocked for each in users.values()] == [True, True, False]


class Hashes(Replicated, name="hashes"):
    @command
    def of(self, text: str) -> int:
        return hash(text)


@pytest.mark.nightly
@pytest.mark.slow
def test_replay_detects_a_nondeterministic_command_in_a_batch():
    with pytest.raises(ReplicasDiffer) as caught, Cluster(1, Hashes) as cluster:
        batch_of(Hashes(cluster[0], deadline=PATIENT).of, [("a",), ("b",)]).call()
    assert "a batch of Hashes.of with the calls [{'text': 'a'}, {'text': 'b'}] returns" in str(caught.value)
