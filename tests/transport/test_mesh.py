"""The mesh on loopback with well-behaved peers: addresses, restarts, streams, joining and cleanup."""

import gc
import logging
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from types import MappingProxyType, SimpleNamespace
from typing import Any

import pytest

from raftcluster.errors import AddressInUse, Excluded, FrameError, LinkRefused, MissingPrivilege, Unavailable
from raftcluster.internal import limits
from raftcluster.transport import certificates, connect, handshake, sockets
from raftcluster.transport.acceptor import Handlers
from raftcluster.transport.link import line_round_trip
from raftcluster.transport.ports import Address, Down, Message, Peer, Up
from raftcluster.transport.refusals import Refused
from raftcluster.transport.sockets import RoundTrips
from raftcluster.transport.stream import TlsStream
from tests.support.helpers import NEVER_SECONDS, eventually, free_ports, no_more_threads
from tests.support.hierarchy import Hierarchy
from tests.support.meshes import ABOUT, LOOPBACK, PATIENCE_SECONDS, PolledMesh, descriptors, make_mesh, poll_until
from tests.support.tap import Tap

pytestmark = pytest.mark.usefixtures("real_nodes")

HIERARCHY = Hierarchy(["a", "b", "c"])


class Nodes:
    """Started meshes, by node name."""

    def __init__(self) -> None:
        self.by_name: dict[str, PolledMesh] = {}

    def start(
        self, node: str, handlers: Handlers = MappingProxyType({}), listen: Address = LOOPBACK, about: Any = ABOUT
    ) -> PolledMesh:
        mesh = make_mesh(HIERARCHY.identity(node), [HIERARCHY.root], listen, about, seed=ord(node))
        self.by_name[node] = PolledMesh(mesh, handlers)
        return self.by_name[node]

    def configure_all(self, **addresses: Address) -> dict[str, Peer]:
        """Configure every node with all peers. `addresses` overrides their listen addresses."""
        members = {
            node: HIERARCHY.peer(node, addresses.get(node, polled.mesh.address))
            for node, polled in self.by_name.items()
        }
        for polled in self.by_name.values():
            polled.mesh.configure(members)
        return members

    def wait_until_linked(self) -> None:
        """Wait until all are linked with all."""
        everyone = list(self.by_name.values())
        poll_until(lambda: all(len(one.mesh.links()) == len(everyone) - 1 for one in everyone), "all linked", *everyone)


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr(limits, "REVERSE_DIAL_SECONDS", PATIENCE_SECONDS)
    made = Nodes()
    yield made
    for polled in made.by_name.values():
        polled.mesh.close()


@pytest.fixture
def no_default_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Turn a needless wait for a handshake, a frame or a thread into a hang."""
    monkeypatch.setattr(limits, "HANDSHAKE_SECONDS", NEVER_SECONDS)
    monkeypatch.setattr(TlsStream.receive, "__defaults__", (NEVER_SECONDS,))
    monkeypatch.setattr("raftcluster.transport.mesh._CLOSE_SECONDS", NEVER_SECONDS)


# --- addresses


def test_port_in_use_error_names_the_address_and_suggests_a_fix(nodes: Nodes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(AddressInUse) as caught:
            nodes.start("a", listen=("127.0.0.1", port))
    assert f"127.0.0.1:{port}" in str(caught.value)
    assert "another port" in caught.value.remedy
    assert caught.value.exit_code == 9


@pytest.mark.parametrize("host", ["192.0.2.1", "no-such-host.invalid", "a..b", "x" * 300])
def test_listen_error_names_a_non_local_or_invalid_host(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    real = socket.getaddrinfo

    def resolve_without_dns(host: str, port: int, *, type: int, flags: int) -> Any:
        return real(host, port, type=type, flags=flags | socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_without_dns)
    with pytest.raises(AddressInUse, match=host[:20]):
        sockets.listen((host, 0))


@pytest.mark.parametrize("port", [-1, 65_536, 99_999])
def test_out_of_range_port_is_rejected(port: int) -> None:
    with pytest.raises(AddressInUse, match=str(port)):
        sockets.listen(("127.0.0.1", port))
    with pytest.raises(Unavailable, match=str(port)):
        connect.dial_untrusted(("127.0.0.1", port))


def test_unprivileged_user_cannot_listen_on_a_privileged_port() -> None:
    sockets.listen(LOOPBACK).close()  # Load the codecs now, because other users may be unable to read them.
    user = os.geteuid()
    if user == 0:
        os.seteuid(65_534)
    try:
        with pytest.raises(MissingPrivilege) as caught:
            sockets.listen(("127.0.0.1", 80))
    finally:
        os.seteuid(user)
    assert "127.0.0.1:80" in str(caught.value)
    assert "above 1023" in caught.value.remedy


def test_node_can_connect_after_temporary_thread_exhaustion(nodes: Nodes) -> None:
    """The failure to start a thread used to end the reconciler's thread, which had asked for it.

    The member still counted as dialled, so it was never dialled again.
    """
    a, b = nodes.start("a"), nodes.start("b")
    members = {node: HIERARCHY.peer(node, polled.mesh.address) for node, polled in nodes.by_name.items()}
    a.mesh.configure(members)
    with no_more_threads(), pytest.raises(Unavailable, match=r"cannot dial a: .*new thread"):
        b.mesh.configure(members)
    b.mesh.configure(members)
    poll_until(lambda: b.mesh.links() and a.mesh.links(), "linked", a, b)


def test_port_is_released_if_the_accept_thread_fails_to_start(nodes: Nodes) -> None:
    (port,) = free_ports(1)
    mesh = make_mesh(HIERARCHY.identity("a"), [HIERARCHY.root], ("127.0.0.1", port), ABOUT)
    with no_more_threads(), pytest.raises(RuntimeError):
        mesh.start()
    mesh.close()
    nodes.start("b", listen=("127.0.0.1", port))


def test_no_threads_are_started_if_listening_fails(nodes: Nodes) -> None:
    before = set(threading.enumerate())
    with socket.create_server(("127.0.0.1", 0)) as other:
        mesh = make_mesh(HIERARCHY.identity("a"), [HIERARCHY.root], other.getsockname(), ABOUT)
        with pytest.raises(AddressInUse):
            mesh.start()
        with pytest.raises(Unavailable):
            _ = mesh.address
    assert set(threading.enumerate()) <= before
    mesh.close()


def test_advertised_address_may_differ_from_the_listen_address(nodes: Nodes) -> None:
    a, b = nodes.start("a"), nodes.start("b")
    with Tap(a.mesh.address) as forwarder:  # like a NAT
        nodes.configure_all(a=forwarder.address)
        nodes.wait_until_linked()
        assert b.mesh.links()["a"].address == sockets.text(forwarder.address)
        assert b.mesh.send("a", {"n": 1})
        poll_until(lambda: Message("b", {"n": 1}) in a.seen, "arrival", a, b)
    poll_until(lambda: not a.mesh.links() and not b.mesh.links(), "the cut is seen", a, b)


def test_member_is_redialed_immediately_when_its_address_changes(
    nodes: Nodes, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("DIAL_MIN_SECONDS", "DIAL_MAX_SECONDS"):
        monkeypatch.setattr(limits, name, 600.0)
    a, b = nodes.start("a"), nodes.start("b")
    free = ("127.0.0.1", free_ports(1)[0])
    caplog.set_level(logging.INFO, "raftcluster.transport")
    nodes.configure_all(a=free)
    poll_until(lambda: any("cannot dial a" in text for text in caplog.messages), "a dial fails", a, b)
    nodes.configure_all()
    nodes.wait_until_linked()


def test_hostname_is_resolved_on_every_dial_attempt(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = nodes.start("a"), nodes.start("b")
    real, asked = socket.getaddrinfo, []

    def resolve(host: Any, *rest: Any, **named: Any) -> Any:
        asked.append(host)
        if host == "mx1.example.org":
            if len(asked) < 3:
                raise socket.gaierror("not yet")
            host = "127.0.0.1"
        return real(host, *rest, **named)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    nodes.configure_all(a=("mx1.example.org", a.mesh.address[1]))
    nodes.wait_until_linked()
    assert asked.count("mx1.example.org") >= 3
    b.mesh.links()


def test_mesh_listens_on_wildcard_and_ipv6_addresses(nodes: Nodes) -> None:
    a, b = nodes.start("a", listen=("0.0.0.0", 0)), nodes.start("b", listen=("::1", 0))
    nodes.configure_all(a=("127.0.0.1", a.mesh.address[1]))
    nodes.wait_until_linked()
    assert sockets.text(b.mesh.address).startswith("[::1]:")


def test_outgoing_connections_use_the_listen_address_as_source(nodes: Nodes) -> None:
    tables = SnapshotService()
    a, _ = nodes.start("a", tables.handlers), nodes.start("b", listen=("127.0.0.2", 0))
    nodes.configure_all()
    nodes.wait_until_linked()
    assert a.mesh.links()["b"].address.startswith("127.0.0.2:")
    for origin, used in (("127.0.0.3", "127.0.0.3"), ("0.0.0.0", "127.0.0.1"), ("::1", "127.0.0.1")):
        stream = connect.dial_rooted(a.mesh.address, HIERARCHY.root, ABOUT, origin=origin)
        assert sockets.bound(stream.socket)[0] == used
        stream.close()


# --- dial direction


@pytest.fixture
def both_dial(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REVERSE_DIAL_SECONDS", 1e-6)


def exchange_messages(a: PolledMesh, b: PolledMesh) -> None:
    marker = {"marker": len(a.seen)}
    assert a.mesh.send("b", marker)
    assert b.mesh.send("a", marker)
    poll_until(lambda: Message("b", marker) in a.seen and Message("a", marker) in b.seen, "arrival", a, b)


@pytest.mark.slow
@pytest.mark.parametrize("hidden", "ab")
def test_link_comes_up_when_only_one_side_can_dial(nodes: Nodes, both_dial: None, hidden: str) -> None:
    a, b = nodes.start("a"), nodes.start("b")
    nodes.configure_all(**{hidden: ("127.0.0.1", free_ports(1)[0])})
    nodes.wait_until_linked()
    assert a.mesh.links()["b"].dialled == (hidden == "a")
    for renew in (lambda: a.mesh.relink("b"), lambda: b.mesh.relink("a"), lambda: b.mesh.drop("a", "a test")):
        exchange_messages(a, b)
        a.seen.clear()
        b.seen.clear()
        renew()
        poll_until(lambda: Up("b") in a.seen and Up("a") in b.seen, "a new link", a, b)
    exchange_messages(a, b)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["ab", "ba", "aa", "bb"])
def test_simultaneous_dials_result_in_one_link(nodes: Nodes, both_dial: None, first: str) -> None:
    """`first` names for each end whose connection it sees first."""
    a, b = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    eventually(lambda: len(a.mesh._arrivals) == len(b.mesh._arrivals) == 2, what="both connections, at both ends")
    for (node, polled), dialler in zip(nodes.by_name.items(), first, strict=True):
        if polled.mesh._arrivals[0].dialled != (node == dialler):
            polled.mesh._arrivals.reverse()
    nodes.wait_until_linked()
    exchange_messages(a, b)
    assert (a.mesh.links()["b"].dialled, b.mesh.links()["a"].dialled) == (False, True)
    assert not a.mesh.refusals
    assert not b.mesh.refusals


@pytest.mark.parametrize("copied", "ab")
def test_cloned_node_is_refused_and_the_original_stays_connected(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, copied: str
) -> None:
    monkeypatch.setattr(limits, "PING_SECONDS", 0.05)
    a, b = nodes.start("a"), nodes.start("b")
    members = nodes.configure_all()
    nodes.wait_until_linked()
    monkeypatch.setattr(limits, "REVERSE_DIAL_SECONDS", 1e-6)
    copy = nodes.by_name["copy"] = PolledMesh(
        make_mesh(HIERARCHY.identity(copied), [HIERARCHY.root], ("127.0.0.4", 0), ABOUT)
    )
    copy.mesh.configure(members)
    with pytest.raises(Excluded, match=rf"{copied} is already running at 127\.0\.0\.1, and a copy .* at 127\.0\.0\.4"):
        poll_until(lambda: False, "the copy stops", a, b, copy)
    assert (a.seen, b.seen, copy.seen) == ([Up("b")], [Up("a")], [])


def test_restarted_node_is_not_mistaken_for_a_duplicate_node(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    a, _ = nodes.start("a"), nodes.start("b")
    members = nodes.configure_all()
    nodes.wait_until_linked()
    again = nodes.by_name["again"] = PolledMesh(make_mesh(HIERARCHY.identity("b"), [HIERARCHY.root], LOOPBACK, ABOUT))
    again.mesh.configure(members)
    monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", 0.6)
    poll_until(again.mesh.links, "the new process is linked", a, again)
    assert "clone" not in a.mesh.refusals


# --- restarts


@pytest.mark.parametrize("count", [1, limits.LINK_BURST_MESSAGES + 1])
def test_received_messages_are_delivered_even_if_a_write_to_the_peer_fails(nodes: Nodes, count: int) -> None:
    sender, receiver = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    for number in range(count):
        sender.mesh.send("b", {"number": number})
    sender.mesh.flush()
    sender.mesh.close()

    def write_fails() -> bool:
        receiver.mesh.send("a", {})
        receiver.mesh.flush()
        return not receiver.mesh.links()

    eventually(write_fails)
    receiver.poll()
    _, *messages, last = receiver.seen
    assert messages == [Message("a", {"number": number}) for number in range(count)]
    assert isinstance(last, Down)


def test_last_messages_of_a_peer_are_read_in_bursts_although_a_write_to_it_fails(nodes: Nodes) -> None:
    """A peer that floods a link and then closes it must not hold the tick thread until everything is read."""
    sender, receiver = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    count = 10 * limits.LINK_BURST_MESSAGES
    for _ in range(count):
        sender.mesh.send("b", {})
    sender.mesh.flush()
    sender.mesh.close()
    messages_by_poll = []

    def link_has_ended() -> bool:
        receiver.mesh.send("a", {})
        messages_by_poll.append(sum(isinstance(event, Message) for event in receiver.mesh.poll(0)))
        return not receiver.mesh.links()

    eventually(link_has_ended)
    assert sum(messages_by_poll) == count
    assert max(messages_by_poll) <= 3 * limits.LINK_BURST_MESSAGES, "a poll reads once, and after each of two writes"


def test_last_messages_of_a_peer_are_delivered_even_if_they_exceed_the_bytes_of_a_burst(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    # With the real limits, the messages would not fit into the kernel's buffer.
    monkeypatch.setattr("raftcluster.transport.mesh.READ_BYTES", 1_024)
    monkeypatch.setattr(limits, "LINK_BURST_BYTES", 1_024)
    sender, receiver = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    sent = [{"number": number, "padding": bytes(1_000)} for number in range(30)]
    for message in sent:
        sender.mesh.send("b", message)
    sender.mesh.flush()
    sender.mesh.close()
    events = []

    def link_has_ended() -> bool:
        receiver.mesh.send("a", {})
        events.extend(receiver.mesh.poll(0))
        return not receiver.mesh.links()

    eventually(link_has_ended)
    assert [event.value for event in events if isinstance(event, Message)] == sent


def test_restarted_peer_reconnects_regardless_of_which_side_dials(nodes: Nodes) -> None:
    a, b = (nodes.start(node, listen=("127.0.0.1", port)) for node, port in zip("ab", free_ports(2), strict=True))
    nodes.configure_all()
    nodes.wait_until_linked()
    for node in "ab":
        address = nodes.by_name[node].mesh.address
        nodes.by_name[node].mesh.close()
        other = nodes.by_name["b" if node == "a" else "a"]
        poll_until(lambda other=other: not other.mesh.links(), "the end is seen", other)  # type: ignore[misc]
        nodes.start(node, listen=address)
        nodes.configure_all()
        nodes.wait_until_linked()
    assert [type(event) for event in a.seen] == [Up]
    assert [type(event) for event in b.seen] == [Up, Down, Up]
    assert [type(event) for event in nodes.by_name["a"].seen] == [Up, Down, Up]


def test_unresponsive_peer_is_detected_by_the_idle_timeout(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    """The peer sends nothing and does not close the connection, as after a power loss or SIGSTOP."""
    a, b = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", 0.6)
    poll_until(lambda: any(isinstance(event, Down) and "silent" in event.reason for event in a.seen), "silence", a)
    assert b.seen == [Up("a")]


@pytest.mark.slow
def test_idle_link_stays_up_and_measures_its_round_trip_time(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    clock = SimpleNamespace(now=time.monotonic(), monotonic=lambda: clock.now)
    monkeypatch.setattr("raftcluster.transport.mesh.time", clock)
    monkeypatch.setattr("raftcluster.transport.link.time", clock)
    links = [a.mesh._links["b"], b.mesh._links["a"]]
    for _ in range(10):
        clock.now += limits.LINK_IDLE_SECONDS / 4
        poll_until(lambda: all(link.confirmed == clock.now for link in links), "both pings are answered", a, b)
    for polled, peer in ((a, "b"), (b, "a")):
        assert polled.seen == [Up(peer)]
        info = polled.mesh.links()[peer]
        assert info.round_trip is not None
        assert 0 <= info.round_trip < limits.LINK_IDLE_SECONDS
        assert info.age > 2 * limits.LINK_IDLE_SECONDS
        assert info.queued == 0


def test_ping_reply_confirms_receipt_of_earlier_messages(nodes: Nodes) -> None:
    a = nodes.start("a")
    b = nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    a.mesh.send("b", {"type": "first"})
    sent_until = time.monotonic()
    assert not a.mesh.has_received("b", sent_until)
    poll_until(lambda: a.mesh.has_received("b", sent_until), "the answer to the ping", a, b)
    assert b.seen[-1].value == {"type": "first"}
    assert a.mesh.line_round_trip("b") > 0


@pytest.mark.parametrize(
    ("least", "smoothed", "ping", "expected"),
    [
        pytest.param(0.001, 0.040, 2.0, 0.001, id="a busy peer on a LAN"),
        pytest.param(0.28, 0.29, 0.9, 0.28, id="a ping behind a lost packet"),
        pytest.param(0.01, 0.27, 0.28, 0.27, id="a route that has become longer"),
        pytest.param(0.01, 0.5, 0.01, 0.01, id="a queue that has drained"),
        pytest.param(0.28, 0.28, None, 0.28, id="a new link"),
    ],
)
def test_round_trip_estimate_ignores_transient_delays(least, smoothed, ping, expected) -> None:
    assert line_round_trip(RoundTrips(least, smoothed), ping) == expected


def test_poll_blocks_until_its_timeout_or_a_wakeup(nodes: Nodes) -> None:
    a = nodes.start("a")
    begin = time.monotonic()
    assert a.mesh.poll(0.05) == []
    assert time.monotonic() - begin >= 0.045
    waker = threading.Timer(0.05, a.mesh.wake)
    waker.start()
    begin = time.monotonic()
    assert a.mesh.poll(NEVER_SECONDS) == []
    assert time.monotonic() - begin < PATIENCE_SECONDS


# --- streams


class SnapshotService:
    """Stream handlers that send `count` snapshot chunks, and record the requesting peers."""

    def __init__(self, count: int = 5) -> None:
        self.count = count
        self.asked: list[str] = []
        self.ended: list[str] = []
        self.entered = threading.Semaphore(0)

        self.handlers = {handshake.SNAPSHOT: self.snapshot, handshake.JOIN: self.join}

    def snapshot(self, stream: TlsStream) -> None:
        self.asked.append(stream.peer)
        self.entered.release()
        try:
            for number in range(self.count):
                stream.send({"n": number, "body": bytes(limits.SNAPSHOT_CHUNK_BYTES)})
            stream.receive()
        except (Unavailable, FrameError) as error:
            self.ended.append(str(error))

    def join(self, stream: TlsStream) -> None:
        asked = stream.receive()
        stream.send({"you": stream.peer, "asked": asked, "mine": stream.certificate, "chain": bytes(100_000)})


def test_either_peer_can_stream_a_snapshot_over_a_separate_connection(nodes: Nodes) -> None:
    services = {node: SnapshotService() for node in "ab"}
    a, b = (nodes.start(node, services[node].handlers) for node in "ab")
    nodes.configure_all()
    nodes.wait_until_linked()
    for asker, asked in ((a, "b"), (b, "a")):
        stream = asker.mesh.open_stream(asked, handshake.SNAPSHOT)
        assert stream.peer == asked
        for number in range(5):
            assert stream.receive()["n"] == number
        stream.close()
        stream.close()
    assert (services["a"].asked, services["b"].asked) == (["b"], ["a"])
    assert a.seen == [Up("b")], "the link has noticed nothing"


def test_snapshot_stream_is_refused_if_the_peer_does_not_serve_snapshots(nodes: Nodes) -> None:
    nodes.start("a")
    b = nodes.start("b")
    nodes.configure_all()
    with pytest.raises(LinkRefused, match="not served here"):
        b.mesh.open_stream("a", handshake.SNAPSHOT)
    with pytest.raises(LinkRefused, match="not a member"):
        b.mesh.open_stream("c", handshake.SNAPSHOT)


def test_opening_a_stream_to_a_stopped_peer_raises_unavailable(nodes: Nodes) -> None:
    a, b = nodes.start("a"), nodes.start("b")
    nodes.configure_all()
    a.mesh.close()
    with pytest.raises(Unavailable, match="cannot reach a"):
        b.mesh.open_stream("a", handshake.SNAPSHOT)


def test_connection_error_is_cleared_when_the_peer_becomes_reachable(nodes: Nodes) -> None:
    nodes.start("a")
    b = nodes.start("b")
    nodes.configure_all()
    nodes.wait_until_linked()
    with socket.socket() as closed:
        closed.bind(LOOPBACK)
        host, port = closed.getsockname()
        nodes.configure_all(a=(host, port))
        with pytest.raises(Unavailable):
            b.mesh.open_stream("a", handshake.SNAPSHOT)
    assert b.mesh.failed_streams()["a"].startswith(f"a at {host}:{port} from {host}: ")
    nodes.configure_all()
    with pytest.raises(LinkRefused, match="not served here"):
        b.mesh.open_stream("a", handshake.SNAPSHOT)
    assert b.mesh.failed_streams() == {}


def test_number_of_concurrent_streams_is_limited(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STREAMS", 1)
    nodes.start("a", SnapshotService(0).handlers)
    b, c = nodes.start("b"), nodes.start("c")
    nodes.configure_all()
    streams = [b.mesh.open_stream("a", handshake.SNAPSHOT)]
    with pytest.raises(Refused) as caught:
        c.mesh.open_stream("a", handshake.SNAPSHOT)
    assert caught.value.reason == "busy"
    streams.pop().close()

    def served() -> bool:
        try:
            streams.append(c.mesh.open_stream("a", handshake.SNAPSHOT))
        except Refused:
            return False
        return True

    eventually(served, what="a place is free again")
    for stream in streams:
        stream.close()


def test_link_is_closed_when_the_peers_key_is_replaced(nodes: Nodes) -> None:
    a, b = nodes.start("a"), nodes.start("b")
    members = nodes.configure_all()
    nodes.wait_until_linked()
    a.mesh.configure({**members, "b": replace(members["b"], pins=frozenset([bytes(32)]))})
    poll_until(lambda: Down("b", "its key has been replaced") in a.seen, "the link is down", a)
    poll_until(lambda: "pin" in a.mesh.refusals, "the former key opens no new link", a, b)


def test_removing_a_member_closes_its_streams_at_both_ends(nodes: Nodes) -> None:
    tables = SnapshotService(0)
    a, b = nodes.start("a", tables.handlers), nodes.start("b")
    members = nodes.configure_all()
    stream = b.mesh.open_stream("a", handshake.SNAPSHOT)
    assert tables.entered.acquire(timeout=60)
    a.mesh.configure({"a": members["a"]})
    with pytest.raises(Unavailable, match="connection to a"):
        stream.receive(10)
    eventually(lambda: tables.ended, what="the server's end")
    stream.close()


def test_member_removed_during_the_handshake_cannot_use_a_stream(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = nodes.start("a", SnapshotService(0).handlers), nodes.start("b")
    nodes.configure_all()
    real, judged = handshake.check_hello, []

    def racing(*arguments: Any) -> Any:
        theirs = real(*arguments)
        if theirs["kind"] == handshake.SNAPSHOT:
            judged.append(theirs)
            if len(judged) == 1:  # the acceptor's check, after it has admitted b
                a.mesh.configure({})
        return theirs

    monkeypatch.setattr(handshake, "check_hello", racing)
    try:
        stream = b.mesh.open_stream("a", handshake.SNAPSHOT)
    except Unavailable, LinkRefused:
        return  # the acceptor was quicker
    with pytest.raises(Unavailable, match=r"closed|reset|ended"):
        stream.receive(limits.FRAME_SECONDS / 2)  # the service itself would wait twice as long
    stream.close()


def test_stream_receive_times_out(nodes: Nodes, no_default_timeouts: None) -> None:
    nodes.start("a", SnapshotService(0).handlers)
    b = nodes.start("b")
    nodes.configure_all()
    stream = b.mesh.open_stream("a", handshake.SNAPSHOT)
    begin = time.monotonic()
    with pytest.raises(Unavailable, match=r"too slow|timed out"):
        stream.receive(0.1)
    assert time.monotonic() - begin < PATIENCE_SECONDS
    stream.close()


# --- joining


def test_joining_node_authenticates_the_server_with_the_root_certificate(nodes: Nodes) -> None:
    a = nodes.start("a", SnapshotService().handlers)
    probe = connect.dial_untrusted(a.mesh.address)
    assert probe.greeting["root"] == HIERARCHY.root
    assert probe.peer_certificate == certificates.pem_of(probe.channel.peer_certificate() or b"")
    assert probe.peer == "", "nothing is believed yet"
    probe.close()

    stream = connect.dial_rooted(a.mesh.address, HIERARCHY.root, ABOUT)
    assert stream.peer == "a"
    assert stream.peer_certificate == HIERARCHY.identity("a").certificate
    stream.send({"n": 1})
    answer = stream.receive()
    assert (answer["you"], answer["asked"], answer["mine"]) == ("", {"n": 1}, stream.peer_certificate)
    assert len(answer["chain"]) == 100_000, "a chain may be longer than a stranger's hello"
    stream.close()


def test_unauthenticated_client_can_send_requests_without_verifying_the_server(nodes: Nodes) -> None:
    a = nodes.start("a", SnapshotService().handlers)
    stream = connect.dial_untrusted(a.mesh.address, ABOUT)
    stream.send("chain?")
    assert stream.receive()["asked"] == "chain?"
    stream.close()


@pytest.mark.parametrize(
    ("about", "reason"),
    [({**ABOUT, "product": "else/1"}, "product"), ({**ABOUT, "schema": {"counter": 2}}, "schema"), ({}, "product")],
)
def test_incompatible_node_is_refused_with_a_reason(nodes: Nodes, about: dict[str, Any], reason: str) -> None:
    a = nodes.start("a", SnapshotService().handlers)
    with pytest.raises(Refused) as caught:
        connect.dial_rooted(a.mesh.address, HIERARCHY.root, about)
    assert caught.value.reason == reason


def test_join_is_refused_by_a_node_without_a_join_handler(nodes: Nodes) -> None:
    a = nodes.start("a")
    with pytest.raises(Refused) as caught:
        connect.dial_rooted(a.mesh.address, HIERARCHY.root, ABOUT)
    assert caught.value.reason == "kind"


def test_dialing_a_non_cluster_service_or_a_closed_port_fails() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()

        def answer() -> None:
            sock, _ = server.accept()
            with sock:
                sock.recv(100)
                sock.sendall(b"220 mx.example.org ESMTP\r\n")

        talker = threading.Thread(target=answer)
        talker.start()
        with pytest.raises(LinkRefused):
            connect.dial_untrusted(address)
        talker.join(60)
    with pytest.raises(Unavailable, match="cannot reach"):
        connect.dial_untrusted(address)


# --- cleanup


def open_and_close(members: int) -> None:
    nodes = Nodes()
    for node in "abc"[:members]:
        nodes.start(node)
    nodes.configure_all()
    nodes.wait_until_linked()
    for polled in nodes.by_name.values():
        polled.mesh.close()


@pytest.mark.nightly
@pytest.mark.slow
def test_repeated_open_and_close_leaks_no_threads_or_descriptors(nodes: Nodes) -> None:
    open_and_close(2)
    gc.collect()
    threads, open_before = threading.active_count(), descriptors()
    for _ in range(100):
        open_and_close(2)
    gc.collect()
    assert descriptors() <= open_before
    eventually(lambda: threading.active_count() <= threads, what="threads are gone")


def test_close_does_not_wait_for_an_unresponsive_peer(nodes: Nodes, no_default_timeouts: None) -> None:
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        b = nodes.start("b")
        b.mesh.configure({"a": HIERARCHY.peer("a", deaf.getsockname())})
        connection, _ = deaf.accept()
        begin = time.monotonic()
        b.mesh.close()
        assert time.monotonic() - begin < PATIENCE_SECONDS
        connection.close()


def test_closing_the_mesh_closes_open_streams(nodes: Nodes, no_default_timeouts: None) -> None:
    tables = SnapshotService(0)
    a, b = nodes.start("a", tables.handlers), nodes.start("b")
    nodes.configure_all()
    stream = b.mesh.open_stream("a", handshake.SNAPSHOT)
    assert tables.entered.acquire(timeout=60)
    begin = time.monotonic()
    a.mesh.close()
    assert time.monotonic() - begin < PATIENCE_SECONDS
    with pytest.raises(Unavailable):
        stream.receive(10)
    stream.close()


@pytest.mark.slow
def test_link_events_stay_in_order_during_concurrent_reconfiguration(nodes: Nodes) -> None:
    for node in "abc":
        nodes.start(node)
    members = nodes.configure_all()
    stop = threading.Event()

    def churn(node: str) -> Callable[[], None]:
        def run() -> None:
            mesh = nodes.by_name[node].mesh
            while not stop.is_set():
                mesh.configure({name: peer for name, peer in members.items() if name != "c"})
                mesh.use(HIERARCHY.identity(node), [HIERARCHY.root])
                mesh.configure(members)
                mesh.relink(["a", "b"])
                mesh.links()

        return run

    churning = [threading.Thread(target=churn(node)) for node in "ab"]
    for thread in churning:
        thread.start()
    everyone = list(nodes.by_name.values())
    seen = [0]

    def enough() -> bool:
        seen[0] = sum(isinstance(event, Up) for polled in everyone for event in polled.seen)
        return seen[0] >= 20

    try:
        poll_until(enough, "links come and go", *everyone)
    finally:
        stop.set()
        for thread in churning:
            thread.join(60)
    nodes.configure_all()
    nodes.wait_until_linked()
    for polled in everyone:
        for peer in members:
            kinds = [type(event) for event in polled.seen if event.peer == peer]
            assert kinds == [Up, Down] * (len(kinds) // 2) + [Up] * (len(kinds) % 2), "they alternate"
