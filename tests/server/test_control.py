"""The control socket: calls, errors, access and hostile clients."""

import asyncio
import gc
import os
import select
import socket
import stat
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster import errors
from raftcluster.assembly.client import Client
from raftcluster.calls import protocol
from raftcluster.codec import pack, unpack
from raftcluster.errors import (
    AddressInUse,
    FrameError,
    NotRunning,
    OutcomeUnknown,
    RaftclusterError,
    Refusal,
    Rejected,
    Unavailable,
)
from raftcluster.internal import limits
from raftcluster.server import client_connection
from raftcluster.server.call_server import REFUSED_CONNECTIONS
from raftcluster.server.control_server import ControlServer
from tests.support.builders import make_control_server
from tests.support.helpers import eventually
from tests.support.local_node import LocalNode
from tests.support.raw_client import RawClient

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def node() -> LocalNode:
    return LocalNode()


@pytest.fixture
def server(node: LocalNode, tmp_path: Path) -> Iterator[ControlServer]:
    server = ControlServer(node, tmp_path / "control.sock")
    server.start()
    yield server
    node.held.set()
    server.close()


@pytest.fixture
def client(server: ControlServer) -> Client:
    return Client(server.path)


def exchange(path: str, data: bytes) -> bytes:
    """Send raw bytes, and return all that the server sends before it disconnects."""

    async def talk() -> bytes:
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(data)
        response = await reader.read()
        writer.close()
        await writer.wait_closed()
        return response

    return asyncio.run(talk())


def decode_error(response: bytes) -> RaftclusterError:
    *_, [number, kind, described] = unpack(response[protocol.LENGTH_BYTES :])
    assert (number, kind) == (0, protocol.ERROR)
    return protocol.revive(described)


def test_control_socket_is_accessible_only_to_its_owner(server: ControlServer) -> None:
    assert stat.S_IMODE(os.stat(server.path).st_mode) == 0o600


def test_control_server_forwards_calls_to_the_node_and_returns_results(client: Client) -> None:
    assert client.config.set("mail/limit", [1, "two"], reason="a test", author="me") == 1
    assert client.config.get("mail/limit") == [1, "two"]
    assert client.config.get("mail/nothing", default=7) == 7
    entry = client.config.entry("mail/limit")
    assert entry is not None
    assert (entry.reason, entry.author, entry.revision) == ("a test", "me", 1)
    assert client.config.keys() == ["mail/limit"]
    assert client.config.delete("mail/limit") == 2
    assert [each.revision for each in client.config.history("mail/limit")] == [2, 1]
    assert client.greylist.configure({"delay": 240}, reason="slow") == 1
    assert client.greylist.settings().delay == 240
    assert client.greylist.explain("192.0.2.7", "a@example.net", "b@example.org")["key"]
    assert client.greylist.stats()["records"] == 0


@pytest.mark.parametrize(
    "error",
    [
        Unavailable("no leader", subject="cluster", remedy="wait"),
        OutcomeUnknown("lost on the way", subject="config"),
        errors.StorageFull("the disk is full", subject="/var", remedy="make space"),
    ],
)
def test_node_errors_reach_the_client_unchanged(client: Client, node: LocalNode, error: RaftclusterError) -> None:
    node.host.failure = error
    with pytest.raises(type(error)) as raised:
        client.config.set("a", 1)
    seen = raised.value
    assert (type(seen), str(seen), seen.subject, seen.code) == (type(error), str(error), error.subject, error.code)


def test_client_receives_the_error_code_of_a_rejected_request(client: Client) -> None:
    client.config.set("a", 1)
    with pytest.raises(Rejected) as raised:
        client.config.set("a", 2, expect_revision=0)
    assert raised.value.code == "revision-mismatch"


@pytest.mark.parametrize("error", protocol.ERRORS.values())
def test_every_library_error_round_trips_over_the_wire(error: type[RaftclusterError]) -> None:
    revived = protocol.revive(unpack(pack(protocol.describe(error("what", subject="it", remedy="mend")))))
    assert type(revived) is error
    assert str(revived) == "what (mend)"
    assert revived.subject == "it"
    assert revived.exit_code == error.exit_code


def test_blocked_call_does_not_delay_other_calls(client: Client, node: LocalNode) -> None:
    waiting = threading.Thread(target=client.transfer)
    waiting.start()
    assert client.status()["id"] == "node-1"
    node.held.set()
    waiting.join(60)
    assert not waiting.is_alive()


def test_unexpected_exception_is_logged_and_returned_to_the_client(
    client: Client, node: LocalNode, caplog: pytest.LogCaptureFixture
) -> None:
    node.broken = True
    with pytest.raises(RaftclusterError, match="RuntimeError"):
        client.status()
    assert "a bug" in caplog.text


@pytest.mark.parametrize("method", ["close", "config.close", "config._reader", "__class__", "host.propose", ""])
def test_methods_outside_the_control_api_are_rejected(client: Client, method: str) -> None:
    with pytest.raises(Refusal, match="no method"):
        client.call(method)


def test_wrong_arguments_are_rejected(client: Client) -> None:
    with pytest.raises(Rejected, match=r"config\.get"):
        client.call("config.get", name="x")


def test_changes_are_streamed_until_the_client_closes(client: Client, server: ControlServer) -> None:
    client.config.set("a/1", "old")
    changes = client.config.watch("a/", since=0)
    assert next(changes).value == "old"
    client.config.set("b/1", "elsewhere")
    client.config.set("a/1", "new")
    assert next(changes).value == "new"
    changes.close()
    eventually(lambda: not server._tasks)


def test_watch_status_streams_updates(client: Client, node: LocalNode) -> None:
    statuses = client.watch_status(every=0.1)
    assert next(statuses)["applied_index"] == 0
    client.config.set("a", 1)
    assert eventually(lambda: next(statuses)["applied_index"]) == 1
    statuses.close()


def test_number_of_concurrent_streams_is_limited(client: Client) -> None:
    streams = [client.watch_status(every=60) for _ in range(ControlServer._max_streams)]
    for stream in streams:
        next(stream)
    with pytest.raises(Unavailable, match="streams"):
        next(client.watch_status())
    client.config.set("listed", 1)
    with ThreadPoolExecutor(3 * ControlServer._max_streams) as pool:
        assert all(pool.map(lambda _: client.config.keys("listed") == ["listed"], range(100))), "listings wait"
    for stream in streams:
        stream.close()
    eventually(lambda: _succeeds(lambda: next(client.watch_status(every=60))))


def test_idle_connections_count_against_the_connection_limit(
    server: ControlServer, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "HANDSHAKE_SECONDS", 3_600)
    most = ControlServer.connections + REFUSED_CONNECTIONS
    with ExitStack() as stack:
        silent = [RawClient(server.path) for _ in range(most + 5)]
        for each in silent:
            stack.callback(each.socket.close)
        assert "more than 64 connections" in silent[-1].receive()[2]["message"]
        eventually(lambda: server.stats()["connections"] == most)
    eventually(lambda: _succeeds(client.status))


def test_busy_client_stays_below_the_connection_limit(server: ControlServer, client: Client) -> None:
    async def call_at_once() -> list[int]:
        return await asyncio.gather(*(client.config.arevision() for _ in range(4 * ControlServer.connections)))

    with ExitStack() as stack:
        for _ in range(ControlServer.connections):
            stack.enter_context(client.config.watch())
        assert len({*asyncio.run(call_at_once()), client.config.revision()}) == 1
    assert "refused" not in server.stats()
    eventually(lambda: gc.collect() >= 0 and server.stats()["connections"] == 0)


def test_closing_the_server_ends_streams_and_removes_the_socket(node: LocalNode, tmp_path: Path) -> None:
    before = set(threading.enumerate())
    server = make_control_server(node, tmp_path / "control.sock")
    server.start()
    changes = Client(server.path).config.watch()
    ended: list[RaftclusterError] = []

    def follow() -> None:
        try:
            list(changes)
        except RaftclusterError as error:
            ended.append(error)

    follower = threading.Thread(target=follow)
    follower.start()
    eventually(lambda: server._tasks)
    server.close()
    follower.join(60)
    assert len(ended) == 1
    assert isinstance(ended[0], OutcomeUnknown)
    with pytest.raises(NotRunning, match=r"control\.sock"):
        Client(server.path).status()
    eventually(lambda: set(threading.enumerate()) <= before)


@pytest.mark.parametrize("size", [1_000_000, 250_000], ids=["more than is kept for it", "less"])
def test_client_that_stops_reading_is_disconnected(
    server: ControlServer, client: Client, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    client.config.set("large", "x" * size)
    monkeypatch.setattr(client_connection, "WORKER_ANSWER_SECONDS", 0.1)
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(server.path)
        sock.sendall(
            protocol.framed(
                pack([[1, protocol.HELLO, protocol.MINOR, None], [1, "config.get", {"key": "large"}, None]])
            )
        )
        hung_up = select.poll()
        hung_up.register(sock, select.POLLRDHUP)
        assert hung_up.poll(60_000)
    assert client.status()["id"] == "node-1"


def test_not_running_error_includes_the_socket_path_and_a_hint(tmp_path: Path) -> None:
    with pytest.raises(NotRunning) as raised:
        Client(tmp_path / "no" / "control.sock").status()
    assert str(tmp_path) in str(raised.value)
    assert f"raftcluster -C {tmp_path}/no serve" in str(raised.value)


def test_existing_socket_is_replaced_only_if_stale(server: ControlServer, node: LocalNode) -> None:
    with pytest.raises(AddressInUse, match=r"control\.sock"):
        make_control_server(node, server.path).start()
    assert Client(server.path).status()["id"] == "node-1"
    left = Path(server.path).with_name("left.sock")
    os.link(server.path, left)  # This socket file outlives its server.
    server.close()
    again = make_control_server(node, left)
    again.start()
    assert Client(left).status()["applied_index"] == 0
    again.close()


@pytest.mark.parametrize(
    "data",
    [
        (limits.REQUEST_FRAME_BYTES + 1).to_bytes(4, "big"),
        b"\0\0\0\1\xc1",
        protocol.framed(pack("status")),
        protocol.framed(pack(["status", []])),
        protocol.framed(pack([1, {}])),
    ],
)
def test_malformed_request_gets_an_error_response(server: ControlServer, data: bytes) -> None:
    assert isinstance(decode_error(exchange(server.path, data)), FrameError)
    assert Client(server.path).status()["id"] == "node-1"


def _succeeds(work: object) -> bool:
    assert callable(work)
    try:
        work()
    except Unavailable:
        return False
    return True
