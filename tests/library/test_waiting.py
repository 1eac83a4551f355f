"""Leases, queues, watches and reads wait without a thread and without polling, in a node and in a worker."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node, Rejected, StorageFailed, Unavailable, Worker, WorkerServer
from raftcluster.calls.protocol import CHANGES
from raftcluster.events.system_log import SystemLog
from raftcluster.internal.waiting.wait_queues import INVITED, POLL_SECONDS, Outlook, WaitQueues
from raftcluster.objects import Delivery, Dict, Queue, read
from raftcluster.objects.definition import Definition
from raftcluster.objects.rows import ObjectRows
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.parts import backend_of

pytestmark = pytest.mark.usefixtures("real_nodes")

LONG = 4 * PATIENCE_SECONDS
"""A waiter that is not woken makes its test fail before this limit lets it try again."""
SERVING_THREADS = ("raftcluster-worker", "raftcluster-workers", "raftcluster-tick")
"""A call passes through these threads after the caller's own: the worker's connection, its socket, and the node."""


class Jobs(Queue[int], name="jobs"): ...


class Notes(Dict[str, int], name="notes"): ...


class Timed(Queue[int], name="timed"):
    """Each item is the cluster time in milliseconds from which it is ready."""

    @read
    def is_ready(self) -> bool:
        return any(self.now * 1000 >= item for item in self._items.values())


def open_cluster(size: int) -> Cluster:
    return Cluster(size, Jobs, Notes, Timed, mail=False, outlet=SystemLog(journal=None, syslog=None))


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with open_cluster(1) as cluster:
        yield cluster


@pytest.fixture(params=["node", "worker"])
def host(cluster: Cluster, request: pytest.FixtureRequest) -> Node | Worker:
    return cluster[0] if request.param == "node" else cluster.worker(0)


@pytest.fixture
def polls(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Collect an entry for each read of an object, and for each time that a waiter checks its wait queue."""
    seen: list[object] = []

    def count(kind: type, name: str) -> None:
        method = getattr(kind, name)

        def counted(*arguments: Any) -> Any:
            seen.append(name)
            return method(*arguments)

        monkeypatch.setattr(kind, name, counted)

    count(Definition, "read")
    count(WaitQueues, "_pause")
    return seen


@pytest.fixture
def started_threads(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Collect the name of each thread that is started for a call.

    A count of all threads would not do, because the node starts some for its own work at any time, as for its alarms.
    """
    names: list[str] = []
    caller = threading.current_thread()
    start = threading.Thread.start

    def note_start(thread: threading.Thread) -> None:
        starter = threading.current_thread()
        is_for_facts = thread.name == "raftcluster-workers-facts"  # The socket's timer starts this one.
        if (starter is caller or starter.name in SERVING_THREADS) and not is_for_facts:
            names.append(thread.name)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", note_start)
    return names


class NoThreads(ThreadPoolExecutor):
    """A loop with this default executor fails every call that wants a thread."""

    def submit(self, *arguments: Any, **named: Any) -> Any:
        raise AssertionError("a thread was asked for")


def run_without_threads(work: Callable[[], Any], progress: Callable[[], int] = lambda: 0) -> Any:
    """Run `work`, and fail if it neither ends nor advances. `progress` returns the number of its steps so far."""

    async def limited() -> Any:
        asyncio.get_running_loop().set_default_executor(NoThreads())
        task = asyncio.ensure_future(work())
        while not task.done():
            before = progress()
            await asyncio.wait([task], timeout=2 * PATIENCE_SECONDS)
            assert task.done() or progress() > before, f"stuck after {before} steps: {task}"
        return task.result()

    return asyncio.run(limited())


async def until_idle(polls: list[object]) -> None:
    """Return after several polling intervals without a poll. If the waiters do poll, this never returns."""
    while True:
        polls.clear()
        await asyncio.sleep(4 * POLL_SECONDS)
        if not polls:
            return


def waiters(wait_queues: WaitQueues) -> int:
    """Return the number of queued waiters that have made their first attempt."""
    with wait_queues._lock:
        return sum(not waiter.is_invited for queue in wait_queues._queues.values() for waiter in queue)


@pytest.mark.nightly
@pytest.mark.slow
def test_thousand_waiting_tasks_complete_without_threads_or_polling(
    host: Node | Worker, polls: list[object], started_threads: list[str]
) -> None:
    jobs = Jobs(host)
    turns: list[int] = []

    async def lock(number: int) -> None:
        async with host.lease("lock", wait=3600):
            turns.append(number)

    async def work() -> None:
        first = host.lease("lock", seconds=3600)
        assert await first.aacquire()
        started_threads.clear()
        lockers = [asyncio.create_task(lock(number)) for number in range(500)]
        takers = [asyncio.create_task(jobs.aget(lifetime=3600)) for _ in range(500)]
        await until_idle(polls)
        assert not any(task.done() for task in lockers + takers)
        assert await Notes(host).aget("unrelated") is None
        assert started_threads == []

        await first.arelease()
        await asyncio.gather(*map(jobs.put.acall, range(500)), *lockers)
        assert turns == list(range(500))
        deliveries = [each for each in await asyncio.gather(*takers) if each is not None]
        assert sorted(each.item for each in deliveries) == list(range(500))
        await asyncio.gather(*(jobs.acknowledge.acall(each.id) for each in deliveries))

    run_without_threads(work, progress=lambda: len(turns))


def test_waiting_tasks_run_with_bounded_concurrency() -> None:
    wait_queues = WaitQueues()
    under_way: set[object] = set()
    concurrency: list[int] = []

    async def look() -> Outlook:
        return Outlook(free=1000)

    async def attempt(is_repeated: bool, is_prompted: bool) -> bool:
        under_way.add(asyncio.current_task())
        concurrency.append(len(under_way))
        await asyncio.sleep(0)
        under_way.remove(asyncio.current_task())
        return True

    async def work() -> None:
        await asyncio.gather(*(wait_queues.await_("line", LONG, look, attempt) for _ in range(200)))

    run_without_threads(work)
    assert len(concurrency) == 200
    assert 1 < max(concurrency) <= INVITED


@pytest.mark.slow
def test_tasks_that_wait_for_ready_items_share_their_reads(host: Node | Worker, polls: list[object]) -> None:
    jobs = Jobs(host)
    count = 4 * INVITED

    async def work() -> None:
        await asyncio.gather(*map(jobs.put.acall, range(count)))
        polls.clear()
        deliveries = await asyncio.gather(*(jobs.aget(LONG) for _ in range(count)))
        assert polls.count("read") < count / 2
        assert sorted(each.item for each in deliveries if each is not None) == list(range(count))
        await jobs.aclear()

    run_without_threads(work)


@pytest.mark.slow
def test_async_watches_and_reads_start_no_threads(host: Node | Worker, started_threads: list[str]) -> None:
    notes = Notes(host)

    async def work() -> None:
        await notes.alen()
        started_threads.clear()
        async with AsyncExitStack() as stack:
            watches = await asyncio.gather(*(stack.enter_async_context(notes.table.awatch()) for _ in range(100)))
            changes = asyncio.gather(*map(anext, watches))
            await notes.set.acall("watched", 7)
            assert {(each.key, each.value) for each in await changes} == {("watched", 7)}
            assert await asyncio.gather(*(notes.aget("watched") for _ in range(200))) == [7] * 200
            assert await host.aquery("lease", lambda tables, _: tables.get("leases", b"none")) is None
            assert started_threads == []

    run_without_threads(work)


@pytest.mark.slow
def test_async_config_watches_and_subscriptions_start_no_threads(
    cluster: Cluster, host: Node | Worker, started_threads: list[str]
) -> None:
    """The streams exceed both the node's stream threads and its limit of calls per worker."""
    node = cluster[0]  # It makes the changes, for which a worker's calls would take threads.
    last = host.notifications.last()
    consumers = [f"{type(host).__name__}-{number}".lower() for number in range(100)]

    async def work() -> None:
        await Notes(host).alen()  # A worker's first call from asyncio starts the one thread of its connection.
        started_threads.clear()
        async with AsyncExitStack() as stack:
            streams = [host.config.awatch("watched/") for _ in range(100)]
            streams += [host.notifications.asubscribe(each, since=last) for each in [None, *consumers]]
            await asyncio.gather(*map(stack.enter_async_context, streams))
            items = asyncio.gather(*map(anext, streams))
            node.config.set("watched/key", last)
            node.notifications.publish("info", "news")
            found = await items
            assert [each.key for each in found[:100]] == ["watched/key"] * 100
            # The node publishes its alarms in the same stream, as that of a slow disk, so the news may not come first.
            with node.notifications.subscribe(since=last) as published:
                first = next(published)
            assert [(each.position, each.text) for each in found[100:]] == [(last + 1, first.text)] * 101
            assert started_threads == []

            waits = [asyncio.ensure_future(anext(each)) for each in streams]
            for consumer in consumers:
                while await host.notifications.acursor(consumer) != last + 1:
                    await asyncio.sleep(POLL_SECONDS)
            assert not any(each.done() for each in waits[:100])
            assert all(each.result().position == last + 2 for each in waits[100:] if each.done())
            for each in waits:
                each.cancel()

    run_without_threads(work)


def test_slow_watcher_receives_every_change(host: Node | Worker) -> None:
    notes = Notes(host)
    with notes.table.watch() as changes:
        notes.update({f"key {number}": number for number in range(200)})
        assert [next(changes).value for _ in range(200)] == list(range(200))


def test_watch_survives_a_node_timeout(cluster: Cluster, host: Node | Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    failed: list[object] = []

    def time_out(*_: object) -> None:
        failed.append(None)
        raise Unavailable("the node did not answer in time")

    with ThreadPoolExecutor() as pool, Notes(host).table.watch() as changes:
        with monkeypatch.context() as patch:
            patch.setattr(ObjectRows, "changes", time_out)
            change = pool.submit(next, changes)
            Notes(cluster[0]).set("late", 1)
            eventually(lambda: failed)
        assert change.result(PATIENCE_SECONDS).key == "late"


def test_blocked_threads_wake_on_lease_release_and_queue_put(host: Node | Worker, polls: list[object]) -> None:
    jobs = Jobs(host)
    second = host.lease("lock", wait=LONG)
    with ThreadPoolExecutor() as pool:
        with host.lease("lock", seconds=3600):
            locker = pool.submit(second.acquire)
            taker = pool.submit(jobs.get, LONG)
            run_without_threads(lambda: until_idle(polls))
            job_id = jobs.put(1)
        assert locker.result(PATIENCE_SECONDS)
        assert taker.result(PATIENCE_SECONDS) == Delivery(1, job_id, 1)
    assert second.release()
    assert jobs.acknowledge(job_id)


def test_waiting_consumer_receives_an_item_whose_visibility_timeout_expired(
    cluster: Cluster, host: Node | Worker, polls: list[object]
) -> None:
    jobs = Jobs(host)
    job_id = jobs.put(1)
    assert jobs.take(lifetime=0.2) is not None
    with ThreadPoolExecutor() as pool:
        assert pool.submit(jobs.get, LONG, lifetime=3600).result(PATIENCE_SECONDS) == Delivery(1, job_id, 2)
        taker = pool.submit(jobs.get, LONG)
        run_without_threads(lambda: until_idle(polls))
        cluster.advance(3600)
        assert taker.result(PATIENCE_SECONDS) == Delivery(1, job_id, 3)
    assert jobs.acknowledge(job_id)


def test_waiters_wake_without_polling_when_a_delayed_item_becomes_ready(
    host: Node | Worker, polls: list[object]
) -> None:
    jobs = Jobs(host)
    delay = 10 * POLL_SECONDS
    began = jobs.now
    job_id = jobs.schedule(1, delay=delay)
    polls.clear()
    assert jobs.get(LONG) == Delivery(1, job_id, 1)
    assert jobs.fail(job_id, 1, delay=delay)
    assert run_without_threads(jobs.aget) == Delivery(1, job_id, 2)
    assert polls.count("read") < 20  # Polling would need more, and waking at the time needs about half.
    assert jobs.now >= began + 2 * delay
    assert jobs.acknowledge(job_id)


def test_get_returns_a_delayed_item_from_a_custom_queue(cluster: Cluster) -> None:
    timed = Timed(cluster[0])
    job_id = timed.put(round(timed.now * 1000) + 200)
    assert run_without_threads(timed.aget).id == job_id


@pytest.mark.parametrize("by_the_loop", [False, True], ids=["cancelled", "at the end of asyncio.run"])
def test_canceled_task_releases_its_lease_and_queue_item(
    host: Node | Worker, monkeypatch: pytest.MonkeyPatch, by_the_loop: bool
) -> None:
    jobs = Jobs(host)
    job_id = jobs.schedule(1, max_attempts=1)
    lease = host.lease("lock", seconds=3600)

    async def cancel_when_sent(owner: Any, waiting: Callable[[], Any]) -> None:
        submit = owner.submit
        is_sent = asyncio.Event()

        def answer_late(machine: str, command: Any, callback: Any, **options: Any) -> None:
            def on_outcome(*outcome: Any) -> None:
                threading.Timer(0.05, callback, outcome).start()

            submit(machine, command, on_outcome, **options)
            is_sent.set()

        monkeypatch.setattr(owner, "submit", answer_late)
        task = asyncio.create_task(waiting())
        await is_sent.wait()
        if not by_the_loop:
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(cancel_when_sent(lease._host, lease.aacquire))
    assert not lease.held
    assert host.lease.list() == []
    sender = host._objects.runtime if isinstance(host, Node) else jobs._context._typed_proposer("take")
    asyncio.run(cancel_when_sent(sender, lambda: jobs.aget(lifetime=3600)))
    assert jobs.take() == Delivery(1, job_id, 2)
    assert jobs.acknowledge(job_id)


@pytest.mark.slow
def test_next_waiter_is_served_after_earlier_ones_cancel_or_time_out(host: Node | Worker, polls: list[object]) -> None:
    jobs = Jobs(host)

    async def work() -> None:
        cancelled, impatient, last = (asyncio.create_task(jobs.aget(wait)) for wait in (None, 0.05, None))
        assert await impatient is None
        cancelled.cancel()
        await until_idle(polls)
        job_id = await jobs.put.acall(1)
        assert await last == Delivery(1, job_id, 1)
        assert await jobs.acknowledge.acall(job_id)

    run_without_threads(work)


@pytest.mark.slow
def test_blocking_get_inside_a_node_callback_is_rejected(cluster: Cluster) -> None:
    node = cluster[0]
    with ThreadPoolExecutor() as pool:
        taker = pool.submit(Jobs(node).get, LONG)
        eventually(lambda: waiters(node._objects.wait_queues("jobs")))
        with pytest.raises(Rejected, match="must not wait"):
            node.query("lease", lambda *_: Jobs(node).get())
        job_id = Jobs(node).put(1)
        assert taker.result(PATIENCE_SECONDS) is not None
    assert Jobs(node).acknowledge(job_id)


@pytest.mark.slow
def test_worker_polls_if_its_node_refuses_the_stream_of_changes(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster[0]
    server = WorkerServer(node, tmp_path / "refusing.sock")
    server._calls = {name: call for name, call in server._calls.items() if name != CHANGES}
    server.start()
    try:
        with Worker(server.path) as worker, ThreadPoolExecutor() as pool:
            second = worker.lease("lock", wait=LONG)
            with node.lease("lock", seconds=3600):
                locker = pool.submit(second.acquire)
                taker = pool.submit(run_without_threads, Jobs(worker).aget)
                eventually(lambda: server.stats().get("calls", 0) > 20)
                job_id = Jobs(node).put(1)
            assert locker.result(PATIENCE_SECONDS)
            assert taker.result(PATIENCE_SECONDS) == Delivery(1, job_id, 1)
            assert second.release()
            assert Jobs(node).acknowledge(job_id)
    finally:
        server.close()


def start_waiters(pool: Executor, host: Node | Worker) -> list[Any]:
    """Have a thread and a task wait for an item each, and two more for the lease "lock". Each future gets True."""
    jobs = Jobs(host, deadline=0.2)

    def lock() -> bool:
        with host.lease("lock", wait=LONG):
            return True

    async def alock() -> bool:
        async with host.lease("lock", wait=LONG):
            return True

    futures = [
        pool.submit(lambda: bool(jobs.get(LONG))),
        pool.submit(lambda: bool(asyncio.run(jobs.aget(LONG)))),
        pool.submit(lock),
        pool.submit(lambda: asyncio.run(alock())),
    ]
    eventually(lambda: waiters(host._objects.wait_queues("jobs")) == 2)
    eventually(lambda: waiters(backend_of(host.lease).wait_queues) == 2)
    return futures


@pytest.mark.nightly
@pytest.mark.slow
def test_blocked_calls_complete_after_quorum_is_restored() -> None:
    with ThreadPoolExecutor(8) as pool, open_cluster(3) as cluster:
        leader = cluster.leader()
        staying, restarted = {0, 1, 2} - {leader}
        holder = cluster[staying].lease("lock", seconds=3600)
        assert holder.acquire()
        futures = start_waiters(pool, cluster[staying]) + start_waiters(pool, cluster.worker(restarted))
        cluster.kill(leader)
        cluster.kill(restarted)
        with pytest.raises(Unavailable):
            Jobs(cluster[staying], deadline=0.1).get(wait=0.5)
        assert not any(each.done() for each in futures)

        cluster.start(restarted)
        for number in range(4):
            Jobs(cluster[staying]).put(number)
        assert holder.release()
        assert [each.result(PATIENCE_SECONDS) for each in futures] == [True] * 8


@pytest.mark.nightly
@pytest.mark.slow
def test_pending_waits_raise_when_the_worker_or_node_stops() -> None:
    with ThreadPoolExecutor(8) as pool, open_cluster(1) as cluster:
        assert cluster[0].lease("lock", seconds=3600).acquire()
        worker = cluster.worker(0)
        for host, close in [(worker, worker.close), (cluster[0], lambda: cluster.stop(0))]:
            futures = start_waiters(pool, host)
            close()
            for each in futures:
                with pytest.raises(Unavailable, match="closed"):
                    each.result(PATIENCE_SECONDS)
            with pytest.raises(Unavailable, match="closed"):
                Timed(host).get()

        node = cluster.start(0)
        futures = start_waiters(pool, node)

        def fail() -> None:
            raise StorageFailed("the disk has failed")

        node._runtime.post(fail)
        for each in futures:
            with pytest.raises(StorageFailed):
                each.result(PATIENCE_SECONDS)
        cluster.kill(0)
