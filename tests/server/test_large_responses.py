"""Whatever can be stored can be listed: an answer that exceeds a frame arrives in parts."""

import asyncio
import time
from contextlib import closing
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from raftcluster import Client, OutcomeUnknown, Unavailable, Worker, WorkerServer
from raftcluster.calls import protocol
from raftcluster.calls.conversation import Conversation
from raftcluster.config import backend as config_backend
from raftcluster.internal import limits
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.helpers import NEVER_SECONDS, eventually
from tests.support.raw_client import RawClient

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

KEYS = [f"tenants/{number:06}/{'k' * 220}" for number in range(19_000)]
CHECK = ["192.0.2.7", "a@example.net", "b@example.org", None, None, False, False, "", 30.0]


@pytest.fixture(scope="module")
def node(real_nodes):
    with Cluster(1, replay=False) as cluster:
        node = cluster[0]
        for start in range(0, len(KEYS), 500):
            node.config.transact([], [("set", key, 1) for key in KEYS[start : start + 500]], deadline=60)
        for number in range(550):
            node.notifications.publish("error", f"job {number} failed", payload="x" * 8_000)
        yield node


@pytest.fixture
def server(node, tmp_path):
    with closing(WorkerServer(node, tmp_path / "w")) as server:
        server.start()
        yield server


@pytest.fixture
def worker(server):
    with Worker(server.path) as worker:
        yield worker


@pytest.fixture
def client(node, tmp_path):
    with closing(make_control_server(node, tmp_path / "c")) as server:
        server.start()
        yield Client(server.path)


@pytest.mark.parametrize("kind", ["worker", "client"])
def test_list_responses_larger_than_one_frame_arrive_intact(node, kind, request):
    caller = request.getfixturevalue(kind)
    expected = [KEYS, node.notifications.list()]

    async def both_at_once():
        return await asyncio.gather(caller.config.akeys("tenants/"), caller.notifications.alist())

    assert [caller.config.keys("tenants/"), caller.notifications.list()] == expected
    assert asyncio.run(both_at_once()) == expected


@pytest.mark.nightly
@pytest.mark.parametrize("first", ["x", "\udcff"], ids=["text", "surrogate"])
def test_responses_near_the_frame_size_limit_arrive_intact(worker, first):
    for size in range(limits.FRAME_BYTES - 20, limits.FRAME_BYTES - 4):
        value = first + "x" * size
        is_same = worker.call("config.get", key="missing", default=value) == value
        assert is_same, size


def test_worker_callback_receives_a_config_larger_than_one_frame(node, worker, monkeypatch):
    monkeypatch.setattr(limits, "REQUEST_FRAME_BYTES", limits.FRAME_BYTES)
    applied = SimpleQueue()
    worker.config.apply("tenants/", applied.put)
    assert len(applied.get(timeout=60)) == len(KEYS)
    node.config.set(KEYS[0], 2)
    assert 2 in applied.get(timeout=60).values()


@pytest.fixture
def slow_disk(monkeypatch):
    """Make listing `KEYS` take at least 3.8 s."""
    read_keys = config_backend.read_keys

    def from_a_slow_disk(*arguments):
        time.sleep(0.2)  # noqa: TID251 - The delay is the fault under test.
        return read_keys(*arguments)

    monkeypatch.setattr(config_backend, "read_keys", from_a_slow_disk)


def test_large_list_response_does_not_time_out_while_streaming(worker, monkeypatch):
    """By the worker's clock, more than half of the timeout passes after each part."""
    timeout = NEVER_SECONDS
    began = time.monotonic()
    clock = SimpleNamespace(now=began, monotonic=lambda: clock.now)
    on_part = Conversation.on_part

    def receive_slowly(conversation, number, part, now, *, is_last):
        clock.now = now + 0.6 * timeout
        return on_part(conversation, number, part, now, is_last=is_last)

    monkeypatch.setattr(limits, "CALL_SECONDS", timeout)
    monkeypatch.setattr("raftcluster.calls.node_client.ANSWER_SECONDS", 1_000 * timeout)
    monkeypatch.setattr(Conversation, "on_part", receive_slowly)
    for module in ("node_connection", "node_socket", "socket_pool"):
        monkeypatch.setattr(f"raftcluster.calls.{module}.time", clock)
    assert worker.config.keys("tenants/") == KEYS
    assert clock.now > began + 2 * timeout


@pytest.mark.nightly
def test_large_list_response_from_a_slow_disk_does_not_time_out(worker, slow_disk, monkeypatch):
    monkeypatch.setattr(limits, "CALL_SECONDS", 3.0)
    assert worker.config.keys("tenants/") == KEYS


@pytest.mark.parametrize("kind", ["worker", "client"])
def test_receiving_list_items_does_not_extend_an_explicit_timeout(kind, slow_disk, request):
    caller = request.getfixturevalue(kind)
    caller.timeout = 1.0
    with pytest.raises((Unavailable, OutcomeUnknown)):
        caller.config.keys("tenants/")


def test_slowly_streamed_response_eventually_times_out(worker, slow_disk, monkeypatch):
    monkeypatch.setattr(limits, "CALL_SECONDS", 1.0)
    monkeypatch.setattr("raftcluster.calls.node_client.ANSWER_SECONDS", 1.5)
    with pytest.raises((Unavailable, OutcomeUnknown)):
        worker.config.keys("tenants/")


def test_greylist_check_is_not_blocked_by_a_long_response(server):
    with RawClient(server.path) as raw:
        raw.send([1, "config.keys", {}, None])
        while not raw.receive()[2]:
            pass
        raw.send([2, "check", CHECK, None])
        while not server.stats().get("checks"):
            assert raw.receive()[1] != protocol.LAST_PART
        (connection,) = server._connections
        eventually(lambda: not connection._pending)
        assert connection._long_answers.size


def test_list_request_restarts_if_the_connection_drops_midway(server, worker, monkeypatch):
    worker.about()
    (connection,) = server._connections
    pop = connection._long_answers.pop

    def pop_and_disconnect():
        if connection._long_answers.size < limits.MIB:
            server._loop.call_soon(connection.close)
        return pop()

    monkeypatch.setattr(connection._long_answers, "pop", pop_and_disconnect)
    assert worker.config.keys("tenants/") == KEYS
    assert connection not in server._connections
