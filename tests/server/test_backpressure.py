"""Streams of large values use bounded memory, and a stalled reader does not block other clients."""

import asyncio
import tracemalloc
from contextlib import AsyncExitStack, closing, contextmanager

import pytest

from raftcluster import Worker, WorkerServer
from raftcluster.calls import protocol
from raftcluster.internal import limits
from raftcluster.server.call_server import WORKER_LOOP_STREAMS
from raftcluster.testing import Cluster
from tests.support.helpers import eventually
from tests.support.raw_client import RawClient

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LARGE = bytes(600_000)
VERSIONS = 6


@pytest.fixture(scope="module")
def node(real_nodes):
    with Cluster(1, replay=False) as cluster:
        for number in range(VERSIONS):
            cluster[0].config.set("large", [number, LARGE])
        yield cluster[0]


@pytest.fixture
def server(node, tmp_path):
    with closing(WorkerServer(node, tmp_path / "w")) as server:
        server.start()
        yield server


@pytest.fixture
def worker(server):
    with Worker(server.path) as worker:
        yield worker


@contextmanager
def bounded_memory():
    """Check the peak memory of the node and its workers together."""
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < 64 * limits.MIB
    finally:
        tracemalloc.stop()


@pytest.mark.nightly
def test_sending_a_large_value_to_all_watchers_uses_bounded_memory(node, server, worker):
    value = bytes(100_000)
    since = node.config.revision()

    async def receives(watch):
        return (await anext(watch)).value == value

    async def main():
        async with AsyncExitStack() as stack, asyncio.timeout(120):
            watches = [
                await stack.enter_async_context(worker.config.awatch("all", since)) for _ in range(WORKER_LOOP_STREAMS)
            ]
            received = asyncio.gather(*map(receives, watches))
            with bounded_memory():
                await node.config.aset("all", value)
                assert all(await received)

    asyncio.run(main())
    assert "overdue" not in server.stats()


def test_stalled_client_does_not_block_watches_or_greylist_checks(server, worker):
    with RawClient(server.path) as raw, bounded_memory():
        (stalled,) = server._connections
        raw.send(*([number, "config.watch", {"prefix": "large", "since": 0}, None] for number in range(1, 101)))
        eventually(lambda: stalled.unsent)
        with worker.config.watch("large", since=0) as watch:
            assert [next(watch).value[0] for _ in range(VERSIONS)] == list(range(VERSIONS))
        assert not worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org").degraded
        assert stalled in server._connections
    eventually(lambda: not server._tasks, what="the waiting watches end with their connection")


def test_list_stream_pauses_after_one_mebibyte_of_unread_items(server):
    with RawClient(server.path) as raw:
        raw.send([1, "config.history", {"key": "large"}, None])
        for number, reply in ((2, [1, protocol.MORE, 2, None]), (3, [1, protocol.CANCEL, None, None])):
            assert [raw.receive()[1] for _ in range(2)] == [protocol.PAGE] * 2
            raw.send([number, "config.keys", {}, None])
            assert raw.receive()[0] == number
            raw.send(reply)
        assert raw.receive() == [1, protocol.END, None]


@pytest.mark.parametrize("values", [[1] * 2 * limits.WORKER_WINDOW, [LARGE] * 2], ids=["items", "bytes"])
def test_watch_resumes_after_a_large_transaction_and_a_disconnect(node, server, worker, values):
    async def main():
        async with worker.config.awatch("resumed/") as watch, asyncio.timeout(30):
            node.config.transact([], [("set", f"resumed/{number}", value) for number, value in enumerate(values)])
            assert [(await anext(watch)).value for _ in values] == values
            for connection in list(server._connections):
                server._loop.call_soon_threadsafe(connection.close)
            eventually(lambda: server.stats()["streams"] == 2)
            revision = node.config.set("resumed/last", len(values))
            assert (await anext(watch)).revision == revision

    asyncio.run(main())


def test_slow_watcher_receives_every_change_in_a_burst_of_large_values(tmp_path):
    count = 40  # The history keeps fewer values of this size.
    with Cluster(1, mail=False, replay=False) as cluster, closing(WorkerServer(cluster[0], tmp_path / "w")) as server:
        server.start()
        with Worker(server.path) as worker, worker.config.watch("large") as busy, worker.config.watch("large") as fast:
            for number in range(count):
                worker.config.set("large", [number, LARGE])
                next(fast)
            assert [next(busy).value[0] for _ in range(count)] == list(range(count))


def test_watch_does_not_acknowledge_items_individually(node, server, worker):
    """After a reconnection, a node of release 0.2 ends a watch that acknowledges an item of the old connection."""
    counts = []
    with worker.config.watch("single") as watch:
        eventually(lambda: any(each.streams for each in list(server._connections)))
        (streams,) = (each.streams for each in server._connections if each.streams)
        ((number, on_read),) = streams.items()
        streams[number] = lambda count: (counts.append(count), on_read(count))
        node.config.set("single", 1)
        next(watch)
    eventually(lambda: counts)
    assert counts == [0]
