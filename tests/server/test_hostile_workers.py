"""The node's side of the worker socket, with clients that break its rules or exceed its limits."""

import gc
import struct
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from raftcluster import codec
from raftcluster.assembly.worker import Worker
from raftcluster.calls import protocol
from raftcluster.config import limits as config_limits
from raftcluster.internal import limits
from raftcluster.server import client_connection
from raftcluster.server.client_connection import ClientConnection
from raftcluster.server.worker_server import WorkerServer
from tests.support.helpers import eventually, no_more_threads
from tests.support.local_node import LocalNode
from tests.support.raw_client import RawClient

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
FIELDS = [*MAIL.values(), None, None, False, False, 2.0]


@pytest.fixture
def node() -> LocalNode:
    return LocalNode()


@pytest.fixture
def server(node: LocalNode, tmp_path: Path) -> Iterator[WorkerServer]:
    server = WorkerServer(node, tmp_path / "workers.sock")
    server.start()
    yield server
    server.close()


def assert_still_serving(server: WorkerServer) -> None:
    with Worker(server.path) as worker:
        assert worker.greylist.check(**MAIL).reason in ("new", "early")


@pytest.mark.parametrize(
    "data",
    [
        b"\xff" * 64,
        struct.pack(">I", limits.REQUEST_FRAME_BYTES + 1),
        struct.pack(">I", 1) + b"\xc1",
        struct.pack(">I", 1) + b"\x01",
        struct.pack(">I", 2) + b"\x91\x01",
        struct.pack(">I", 5) + b"\xdd\xff\xff\xff\xff",
        struct.pack(">I", 1030) + b"\x91" * 1030,
        struct.pack(">I", 5 + 2_000) + b"\xdc" + struct.pack(">H", 2_000) + b"\x90" * 2_002,
    ],
    ids=range(8),
)
def test_malformed_data_closes_only_the_offending_connection(server: WorkerServer, data: bytes) -> None:
    with RawClient(server.path) as raw:
        raw.socket.sendall(data)
        assert raw.is_hung_up()
    assert server.stats()["malformed"] == 1
    assert_still_serving(server)


@pytest.mark.parametrize(
    "message",
    [
        [],
        [0, "check", FIELDS, None],
        [-1, "check", FIELDS, None],
        [1, 7, {}, None],
        [1, "config.keys", {}, "id"],
        ["1", "config.keys", {}, None],
        {"a": 1},
    ],
)
def test_malformed_message_closes_the_connection(server: WorkerServer, message: Any) -> None:
    with RawClient(server.path) as raw:
        raw.send(message)
        assert raw.is_hung_up()
    assert_still_serving(server)


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("check", None),
        ("check", FIELDS[:-1]),
        ("check", [7, *FIELDS[1:]]),
        ("check", [*FIELDS[:2], None, *FIELDS[3:]]),
        ("check", [*FIELDS[:-1], "soon"]),
        ("check", [*FIELDS[:-1], float("nan")]),
        ("config.get", [1]),
        ("config.get", {1: 2}),
        ("config.watch", None),
        ("config.watch", {"nothing": 1}),
        ("config.watch", {"since": "x"}),
        ("quarantine.capture", {"envelope": 7}),
        ("query", {"machine": "lease", "reads": [[[], 1]], "consistency": "local"}),
        ("propose", {"machine": ["x"], "command": None, "deadline": 1.0}),
    ],
)
def test_call_with_invalid_arguments_does_not_affect_other_calls(
    server: WorkerServer, method: str, arguments: Any
) -> None:
    with RawClient(server.path) as raw:
        raw.send([1, method, arguments, None])
        number, kind, value = raw.receive()
        assert (number, kind) == (1, protocol.ERROR)
        assert value["message"]
        raw.send([2, "config.keys", {}, None])
        assert raw.receive() == [2, protocol.VALUE, []]


def test_duplicate_call_number_closes_the_connection(node: LocalNode, server: WorkerServer) -> None:
    with RawClient(server.path) as raw:
        raw.send([1, "config.watch", {"since": 0}, None], [1, "config.keys", {}, None])
        assert raw.is_hung_up()
    eventually(lambda: not server._tasks, what="its stream ends")


def test_incomplete_frame_closes_the_connection(server: WorkerServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FRAME_SECONDS", 0.1)
    with RawClient(server.path) as raw:
        raw.socket.sendall(struct.pack(">I", 100) + b"\x91")
        assert raw.is_hung_up()
    assert server.stats()["overdue"] == 1


def test_worker_that_stops_reading_is_disconnected(server: WorkerServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_connection, "WORKER_ANSWER_SECONDS", 0.1)
    with RawClient(server.path) as raw:
        number = 0
        with pytest.raises(ConnectionError):  # noqa: PT012 - until it is hung up on
            while True:
                raw.send(
                    *([number + n + 1, "config.get", {"key": "a", "default": "x" * 1_000}, None] for n in range(32))
                )
                number += 32
        assert server.stats()["overdue"] == 1
    assert_still_serving(server)


def test_server_handles_a_request_flood_with_bounded_memory(
    server: WorkerServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WORKER_PENDING", 64)
    most = 0
    ask = ClientConnection._on_request

    def counted(connection: ClientConnection, message: Any) -> None:
        nonlocal most
        ask(connection, message)
        most = max(most, len(connection._pending))

    monkeypatch.setattr(ClientConnection, "_on_request", counted)
    with RawClient(server.path) as raw:

        def flood() -> None:
            for begin in range(1, 4_001, 50):
                raw.send(*([number, "check", FIELDS, None] for number in range(begin, begin + 50)))

        sender = threading.Thread(target=flood)
        sender.start()
        answered = sorted(raw.receive()[0] for _ in range(4_000))
        sender.join(60)
    assert answered == list(range(1, 4_001))
    assert most <= 64 + 50, "a frame more than the bound, at most"


def test_stream_sends_at_most_one_window_of_unacknowledged_items(node: LocalNode, server: WorkerServer) -> None:
    for number in range(3 * limits.WORKER_WINDOW):
        node.notifications.publish("info", str(number))
    with RawClient(server.path) as raw:
        raw.send([1, "notifications.follow", {}, None])
        for _ in range(limits.WORKER_WINDOW):
            assert raw.receive()[1] == protocol.ITEM
        raw.send([2, "config.keys", {}, None])
        assert raw.receive()[0] == 2, "nothing more comes unasked"
        raw.send([1, "more", 10**9, None])
        for _ in range(limits.WORKER_WINDOW):
            assert raw.receive()[1] == protocol.ITEM
        raw.send([3, "config.keys", {}, None], [99, "more", 1, None], [99, "cancel", None, None])
        assert raw.receive()[0] == 3, "who says that he has taken more than there was is not believed"
        raw.send([1, "cancel", None, None])
        assert raw.receive() == [1, protocol.END, None]
    eventually(lambda: not server._tasks)


@pytest.mark.parametrize("how", ["cancelled", "gone"])
def test_blocked_stream_ends_when_the_client_cancels_or_disconnects(
    node: LocalNode, server: WorkerServer, how: str
) -> None:
    for number in range(12):  # Each change fills a page, and the node pauses once a mebibyte is unread.
        node.config.set("key", bytes([number]) * 256 * limits.KIB)
    with RawClient(server.path) as raw:
        raw.send([1, "config.history", {"key": "key"}, None])
        assert raw.receive()[1] == protocol.PAGE
        assert server._queues.listings.running == 1
        if how == "cancelled":
            raw.send([1, "cancel", None, None])
            eventually(lambda: server._queues.listings.running == 0)
    eventually(lambda: server._queues.listings.running == 0)


def test_stream_is_rejected_when_no_thread_can_be_started(server: WorkerServer) -> None:
    with RawClient(server.path) as raw, no_more_threads():
        raw.send([1, "config.log", {}, None])
        number, kind, value = raw.receive()
        assert (number, kind, value["code"]) == (1, protocol.ERROR, "unavailable")
        assert "new thread" in value["message"]
        assert server._queues.listings.running == 0
    assert_still_serving(server)


def test_thread_exhaustion_fails_the_call_but_keeps_the_connection(server: WorkerServer) -> None:
    with RawClient(server.path) as raw:
        with no_more_threads():
            raw.send([1, "config.keys", {}, None], [2, "check", FIELDS, None])
            assert "new thread" in raw.receive()[2]["message"]
            assert raw.receive()[0] == 2
        raw.send([3, "config.keys", {}, None])
        assert raw.receive() == [3, protocol.VALUE, []]


def test_calls_succeed_when_the_server_cannot_start_more_threads(server: WorkerServer) -> None:
    with RawClient(server.path) as raw:
        raw.send([1, "config.keys", {}, None])
        raw.receive()
        with no_more_threads():
            raw.send(*([number, "config.keys", {}, None] for number in range(2, 50)))
            assert [raw.receive()[1] for _ in range(2, 50)] == [protocol.VALUE] * 48


def test_worker_server_recovers_from_thread_exhaustion(
    node: LocalNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.server.call_server.SWEEP_SECONDS", 0.01)
    server = WorkerServer(node, tmp_path / "workers.sock")
    swept: SimpleQueue[object] = SimpleQueue()
    submit = server._info_thread.submit

    def submitted(*arguments: Any) -> Any:
        swept.put(None)
        return submit(*arguments)

    monkeypatch.setattr(server._info_thread, "submit", submitted)
    try:
        with no_more_threads(left=1):
            server.start()
            eventually(lambda: swept.qsize() >= 2, what="it tries again")
        with Worker(server.path) as worker:
            assert worker.about()
            node.greylist.configure({"delay": 240})
            eventually(lambda: worker.about()["without"][1] == 240, what="it is told")
    finally:
        server.close()


def test_number_of_connections_is_limited(server: WorkerServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "connections", 1)
    with RawClient(server.path):
        more = RawClient(server.path)
        assert more.is_hung_up()
        more.socket.close()
    eventually(lambda: server.stats()["connections"] == 0)
    assert_still_serving(server)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
def test_connecting_during_server_shutdown_does_not_leak_a_socket(node: LocalNode, tmp_path: Path) -> None:
    for _ in range(50):
        with closing(WorkerServer(node, tmp_path / "brief.sock")) as server:
            server.start()
            raw = RawClient(server.path)
        with raw.socket:
            assert raw.is_hung_up()
    gc.collect()  # A socket that was not closed warns here.


def test_unauthorized_user_is_disconnected_without_leaking_node_info(node: LocalNode, tmp_path: Path) -> None:
    with closing(WorkerServer(node, tmp_path / "few.sock", users=())) as server:
        server.start()
        raw = RawClient(server.path)
        with raw.socket:
            raw.send([1, "config.set", {"key": "a", "value": 1}, None])
            assert "facts" not in raw.receive()[2]
            assert raw.receive() is None
    assert node.config.keys() == []


@pytest.mark.slow
def test_maximum_size_transaction_fits_in_one_frame(server: WorkerServer) -> None:
    value = "x" * (config_limits.CONFIG_VALUE_BYTES - 5)
    with RawClient(server.path) as raw:
        changes = [["set", key, value] for key in "abcd"]
        for number, conditions in enumerate(([], [[key, "value", value] for key in "abcd"]), 1):
            raw.send([number, "config.transact", {"conditions": conditions, "changes": changes}, None])
            assert raw.receive() == [number, protocol.VALUE, number]


@pytest.mark.parametrize("how", ["ended", "gone"])
def test_large_frames_wait_for_buffer_space_without_blocking_small_ones(
    server: WorkerServer, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(client_connection, "ARRIVING_BYTES", 1)
    frame = protocol.framed(codec.pack([[1, "config.get", {"key": "a", "default": "x" * 50_000}, None]]))
    with RawClient(server.path) as first, RawClient(server.path) as second:
        first.socket.sendall(frame[:-1])
        eventually(lambda: server._traffic._large_frames)
        second.socket.sendall(frame)
        eventually(lambda: server._traffic._waiting_frames)
        assert_still_serving(server)
        if how == "ended":
            first.socket.sendall(frame[-1:])
        else:
            first.socket.close()
        assert second.receive()[1] == protocol.VALUE


def test_unread_responses_are_dropped_early_under_memory_pressure(
    server: WorkerServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_connection, "WORKER_ANSWER_SECONDS", 1_000)
    monkeypatch.setattr("raftcluster.server.call_server.UNSENT_BYTES", 1_000)
    monkeypatch.setattr(limits, "PRESSED_SECONDS", 0.0)
    with RawClient(server.path) as raw:
        raw.send([1, "config.get", {"key": "a", "default": "x" * 2_000_000}, None])
        eventually(lambda: server.stats().get("overdue"))
