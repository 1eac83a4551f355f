"""Row reads on the caller's thread, and linearizable reads that share a confirmation, on real nodes."""

import asyncio
import threading
from collections import Counter as Tally
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from time import monotonic

import pytest

from raftcluster import Rejected, Unavailable
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.ports import Bounds
from raftcluster.consensus.queries import Queries
from raftcluster.objects import Replicated, Table, command
from raftcluster.objects.rows import ObjectRows
from raftcluster.storage.overlay import Overlay
from raftcluster.testing import Cluster
from tests.support.helpers import eventually
from tests.support.steady_leader import steady_leader

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

PATIENT = 30.0
HALF_DONE = -1


class Pair(Replicated, name="pair"):
    """Between two entries both rows are equal, and neither is `HALF_DONE`."""

    rows = Table(int, key=str)

    @command
    def step(self, fails: bool = False) -> int:
        number = self.rows.get("first", 0) + 1
        self.rows["first"] = HALF_DONE
        self.rows["second"] = HALF_DONE
        pause()
        if fails:
            raise Rejected("this step is undone")
        self.rows["first"] = number
        self.rows["second"] = number
        return number


def pause():
    """Let other threads run in the middle of a command."""
    threading.Event().wait(0.0002)


@pytest.fixture(scope="module")
def cluster():
    with Cluster(
        3, Pair, mail=False, replay=False, bounds=Bounds(checkpoint_keys=4, keep_entries=4, absent_seconds=0)
    ) as running:
        Pair(running[0], deadline=PATIENT).step()
        yield running


def local(node, deadline=PATIENT):
    return Pair(node, consistency="local", deadline=deadline)


def count_calls(monkeypatch, owner, name):
    """Return the number of calls of a method by the id of the calling thread. It grows with each call."""
    calls = Tally()
    original = getattr(owner, name)

    def counted(*arguments, **named):
        calls[threading.get_ident()] += 1
        return original(*arguments, **named)

    monkeypatch.setattr(owner, name, counted)
    return calls


@contextmanager
def blocked_tick_thread(node):
    """Keep the node's tick thread in the middle of a turn."""
    entered = threading.Event()
    released = threading.Event()
    node._runtime.post(lambda: (entered.set(), released.wait(PATIENT)))
    assert entered.wait(PATIENT)
    try:
        yield
    finally:
        released.set()


@pytest.mark.parametrize("consistency", ["local", 60.0])
def test_single_row_read_runs_on_the_calling_thread(cluster, monkeypatch, consistency):
    pair = Pair(cluster[1], consistency=consistency)
    number = pair.step()
    reads = count_calls(monkeypatch, ObjectRows, "get")
    for read in (lambda: pair.rows["first"], lambda: asyncio.run(pair.rows.aget("first"))):
        reads.clear()
        eventually(lambda read=read: read() == number and reads[threading.get_ident()])


def test_local_reads_stay_consistent_during_checkpoints_and_snapshot_install(cluster, monkeypatch):
    reads = count_calls(monkeypatch, ObjectRows, "get")
    checkpoints = count_calls(monkeypatch, Overlay, "release")
    snapshots = count_calls(monkeypatch, Applier, "reload")
    leader = cluster.leader()
    behind = (leader + 1) % 3
    is_over = threading.Event()

    def read_along(node):
        pair = local(node)
        last = 0
        while not is_over.wait(0.0001):
            for key in ("first", "second"):
                number = pair.rows[key]
                assert number >= last
                last = number
        return threading.get_ident()

    def step_and_read(node, steps):
        pair = local(node)
        for _ in range(steps):
            number = pair.step()
            assert pair.rows["second"] >= number
            with pytest.raises(Rejected, match="undone"):
                pair.step(fails=True)

    with ThreadPoolExecutor() as pool:
        readers = [pool.submit(read_along, node) for node in cluster]
        try:
            for writer in [pool.submit(step_and_read, node, 10) for node in cluster]:
                writer.result()
            cluster.partition([behind])
            first_missed = cluster[behind]._runtime.call(lambda replica: replica.journal.last_index) + 1
            connected = [cluster[number] for number in range(3) if number != behind]

            def is_cut_off():
                step_and_read(connected[0], 2)
                return all(each._replica.journal.first_index > first_missed + 5 for each in connected)

            eventually(is_cut_off)
            cluster.heal()
            step_and_read(cluster[behind], 5)
        finally:
            is_over.set()
        threads = [reader.result() for reader in readers]
    assert all(reads[thread] for thread in threads)
    assert checkpoints.total() > 3
    assert snapshots.total() >= 1


def test_local_read_times_out_while_the_tick_thread_is_blocked(cluster):
    pair = local(cluster[0], deadline=0.05)
    with blocked_tick_thread(cluster[0]):
        with pytest.raises(Unavailable, match="did not answer in time"):
            pair.rows.get("first")
        with pytest.raises(Unavailable, match="did not answer in time"):
            asyncio.run(pair.rows.aget("first"))


def test_bounded_staleness_read_rejects_stale_state(cluster):
    follower = (cluster.leader() + 1) % 3
    node = cluster[follower]
    cluster.partition([follower])
    cut_at = monotonic()
    try:
        # A round trip just before the cut can prove that the state is younger than the node's estimate.
        eventually(lambda: monotonic() - cut_at > 0.05)
        eventually(lambda: node._runtime.call(lambda replica: replica.queries.staleness()) > 0.05)
        eventually(lambda: node._objects._try_get("pair", b"rows\0sfirst", None))
        assert node._objects._try_get("pair", b"rows\0sfirst", 0.05) is None
        with pytest.raises(Unavailable, match="older than"):
            Pair(node, consistency=0.05, deadline=2.0).rows.get("first")
    finally:
        cluster.heal()


def test_interrupted_read_does_not_block_the_node(cluster):
    def interrupt(tables, time):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        eventually(lambda: cluster[0]._runtime.try_query("pair", interrupt, None))
    assert Pair(cluster[0]).step() > 0


def test_query_cannot_read_from_another_node(cluster):
    other = local(cluster[1])
    with pytest.raises(Rejected, match="must not wait"):
        cluster[0].query("pair", lambda tables, time: other.rows.get("first"), consistency="local")


def test_async_read_yields_to_the_event_loop(cluster):
    async def work():
        turns = []
        for turn in range(20):
            asyncio.get_running_loop().call_soon(turns.append, turn)
            await local(cluster[0]).rows.aget("first")
            assert turn in turns

    asyncio.run(work())


def test_concurrent_linearizable_reads_share_one_leader_confirmation(cluster, monkeypatch):
    with steady_leader(list(cluster)):
        leader = cluster.leader()
        node = cluster[(leader + 1) % 3]
        number = Pair(cluster[leader]).step()
        asks = count_calls(monkeypatch, Queries, "ask")

        async def work():
            with blocked_tick_thread(node):
                reads = [asyncio.create_task(Pair(node).rows.aget("first")) for _ in range(20)]
                await asyncio.sleep(0)
            reads.pop(0).cancel()  # The others must not lose their confirmation with it.
            return await asyncio.gather(*reads)

        assert asyncio.run(work()) == [number] * 19
        assert asks[node._runtime._thread_id] <= 2  # The node's own upkeep may have asked, too.


def test_reads_without_a_quorum_fail_and_leak_no_waiters(cluster):
    leader = cluster.leader()
    node = cluster[leader]
    cluster.partition([leader])

    async def work():
        reads = [Pair(node, deadline=0.1).rows.aget("first") for _ in range(10)]
        return await asyncio.gather(*reads, return_exceptions=True)

    try:
        errors = asyncio.run(work())
        assert {type(error) for error in errors} == {Unavailable}
        assert len({id(error) for error in errors}) == 10
        eventually(lambda: node._runtime.call(lambda replica: not replica.queries._waiting))
    finally:
        cluster.heal()


def test_read_on_a_closed_node_raises_unavailable(cluster):
    pair = local(cluster[2])
    assert pair.rows["first"] > 0
    cluster.stop(2)
    try:
        with pytest.raises(Unavailable, match="closed"):
            pair.rows.get("first")
    finally:
        cluster.start(2)
