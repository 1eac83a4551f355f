"""Hostile peers on loopback. Each refusal is logged with its peer and reason, and members can still communicate."""

import contextlib
import datetime
import logging
import os
import random
import socket
import ssl
import struct
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from cryptography import x509

from raftcluster import codec
from raftcluster.errors import FrameError, LinkRefused
from raftcluster.internal import limits
from raftcluster.transport import connect, frames, handshake, refusals
from raftcluster.transport.ports import Down, Identity, Message, Peer, Up
from raftcluster.transport.stream import TlsStream
from tests.support.helpers import eventually
from tests.support.hierarchy import CertificateForger, member
from tests.support.meshes import (
    ABOUT,
    LOOPBACK,
    PATIENCE_SECONDS,
    Client,
    PolledMesh,
    client,
    context,
    descriptors,
    make_mesh,
    poll_until,
)

pytestmark = pytest.mark.usefixtures("real_nodes")

DAYS = datetime.timedelta(days=1)


def send_tables(stream: TlsStream) -> None:
    """Keep the stream open until the member sends a message."""
    stream.send({"tables of": stream.peer})
    stream.receive()


def send_digests(stream: TlsStream) -> None:
    stream.send({"digests for": stream.peer})


def echo(stream: TlsStream) -> None:
    with contextlib.suppress(FrameError):
        stream.send({"heard": stream.receive()})
        return
    stream.send({"heard": "nonsense"})


HANDLERS = {handshake.SNAPSHOT: send_tables, handshake.VERIFY: send_digests, handshake.JOIN: echo}


class AttackedCluster:
    """Member `a` under attack, member `b` (the good one), and a member `m` whose certificate the attacker holds."""

    def __init__(self, directory: Path, log: pytest.LogCaptureFixture) -> None:
        self.directory = directory
        self.log = log
        self.forger = CertificateForger()
        self.identities = {node: self.forger.identity(node) for node in "abm"}
        self.a = PolledMesh(make_mesh(self.identities["a"], [self.forger.root], LOOPBACK, ABOUT, seed=1), HANDLERS)
        self.b = PolledMesh(make_mesh(self.identities["b"], [self.forger.root], LOOPBACK, ABOUT, seed=2))
        self.members = {
            "a": member(self.identities["a"], self.a.mesh.address),
            "b": member(self.identities["b"], self.b.mesh.address),
            "m": member(self.identities["m"]),
        }
        self.a.mesh.configure(self.members)

    def connect_as(self, identity: Identity | None, **tls: Any) -> contextlib.AbstractContextManager[Client]:
        return client(self.a.mesh.address, context(self.directory, identity, **tls))

    def member(self) -> contextlib.AbstractContextManager[Client]:
        """A connection that shows m's certificate."""
        return self.connect_as(self.identities["m"])

    def wait_for_refusal(self, reason: str, *who: str) -> None:
        """Wait until `a` has refused a connection for this reason, and has logged it."""
        poll_until(
            lambda: self.a.mesh.refusals.get(reason), f"refusal {reason}, not only {self.a.mesh.refusals}", self.a
        )
        assert reason in refusals.REASONS
        poll_until(lambda: any(f"refused [{reason}]" in text for text in self.log.messages), "a log line", self.a)
        line = next(text for text in self.log.messages if f"refused [{reason}]" in text)
        for text in who or ("127.0.0.1",):
            assert text in line

    def assert_healthy(self, deadline_s: float = 60.0) -> None:
        """Assert that the honest member `b` can link to `a` and deliver a message."""
        self.b.mesh.configure({node: self.members[node] for node in "ab"})

        def linked() -> bool:
            return "b" in self.a.mesh.links() and "a" in self.b.mesh.links()

        poll_until(linked, "a and b are linked", self.a, self.b, deadline_s=deadline_s)
        marker = {"marker": random.random()}
        assert self.b.mesh.send("a", marker)
        poll_until(lambda: Message("b", marker) in self.a.seen, "the message of b", self.a, self.b)


@pytest.fixture
def cluster(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> Iterator[AttackedCluster]:
    monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr(limits, "REVERSE_DIAL_SECONDS", PATIENCE_SECONDS)
    caplog.set_level(logging.INFO, "raftcluster.transport")
    made = AttackedCluster(tmp_path, caplog)
    yield made
    made.a.mesh.close()
    made.b.mesh.close()
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR] == []


# --- certificates


def test_peer_without_a_certificate_is_refused(cluster: AttackedCluster) -> None:
    for kind in handshake.MEMBERS:
        with cluster.connect_as(None) as attacker:
            assert attacker.receive()["root"] == cluster.forger.root, "the root is public"
            attacker.hello(kind=kind)
            assert attacker.refusal() == "certificate-required"
    cluster.wait_for_refusal("certificate-required")
    cluster.assert_healthy()


def test_certificate_from_another_cluster_with_the_same_name_is_refused(cluster: AttackedCluster) -> None:
    with cluster.connect_as(CertificateForger().identity("m")) as attacker:
        assert attacker.refusal() == "alert"
    cluster.wait_for_refusal("untrusted")
    cluster.assert_healthy()


def test_certificate_from_an_untrusted_root_is_refused(cluster: AttackedCluster) -> None:
    with cluster.connect_as(CertificateForger(generation=2).identity("m")) as attacker:
        assert attacker.refusal() == "alert"
    cluster.wait_for_refusal("untrusted")
    cluster.assert_healthy()


@pytest.mark.parametrize("age", [95 * DAYS, -5 * DAYS])
def test_unknown_certificate_with_invalid_dates_is_refused(cluster: AttackedCluster, age: datetime.timedelta) -> None:
    with cluster.connect_as(cluster.forger.identity("m", age=age)) as attacker:
        assert attacker.refusal() == "pin"
    cluster.wait_for_refusal("pin")
    cluster.assert_healthy()


def test_removed_member_is_refused(cluster: AttackedCluster) -> None:
    cluster.a.mesh.configure({node: cluster.members[node] for node in "ab"})
    with cluster.member() as attacker:
        assert attacker.refusal() == "not-a-member"
    cluster.wait_for_refusal("not-a-member", "m from 127.0.0.1")
    cluster.assert_healthy()


def test_valid_certificate_with_an_unpinned_key_is_rejected(cluster: AttackedCluster) -> None:
    with cluster.connect_as(cluster.forger.identity("m")) as attacker:
        assert attacker.refusal() == "pin"
    cluster.wait_for_refusal("pin", "m from 127.0.0.1")
    cluster.assert_healthy()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("uri", "reason"),
    [
        ("raftcluster://other/1/m", "cluster"),
        ("raftcluster://mail/2/m", "untrusted"),
        ("raftcluster://mail/1/m/x", "certificate"),
        ("https://mail/1/m", "certificate"),
    ],
)
def test_certificate_with_a_wrong_uri_san_is_refused(cluster: AttackedCluster, uri: str, reason: str) -> None:
    with cluster.connect_as(cluster.forger.identity("m", uri=uri)) as attacker:
        assert attacker.refusal() == reason
    cluster.wait_for_refusal(reason)
    cluster.assert_healthy()


@pytest.mark.slow
@pytest.mark.parametrize(
    "names",
    [
        [],
        [x509.DNSName("m")],
        [
            x509.UniformResourceIdentifier("raftcluster://mail/1/m"),
            x509.UniformResourceIdentifier("raftcluster://mail/1/b"),
        ],
    ],
    ids=["none", "host name", "two"],
)
def test_certificate_without_exactly_one_uri_san_is_rejected(
    cluster: AttackedCluster, names: list[x509.GeneralName]
) -> None:
    with cluster.connect_as(cluster.forger.named("m", names)) as attacker:
        assert attacker.refusal() == "certificate"
    cluster.wait_for_refusal("certificate")
    cluster.assert_healthy()


def test_certificate_from_the_wrong_root_is_refused_during_rotation(cluster: AttackedCluster) -> None:
    """Both roots are trusted while a generation changes; each vouches for its own names only."""
    cluster.a.mesh.use(cluster.identities["a"], [cluster.forger.root, CertificateForger(generation=2).root])
    crossed = cluster.forger.identity("m", uri="raftcluster://mail/2/m")
    cluster.a.mesh.configure({**cluster.members, "m": member(crossed)})
    with cluster.connect_as(crossed) as attacker:
        assert attacker.refusal() == "certificate"
    cluster.wait_for_refusal("certificate")


def test_refused_peer_gets_an_error_instead_of_a_connection_reset(cluster: AttackedCluster) -> None:
    """Closing with unread bytes would reset the connection; a slow network might then lose the refusal."""
    with cluster.connect_as(cluster.forger.identity("m")) as attacker:
        attacker.hello()
        attacker.send({"body": bytes(40_000)})
        assert attacker.refusal() == "pin"
        assert attacker.refusal() == "end", "a proper end, no reset"


def test_peer_identity_comes_from_the_certificate_and_not_the_hello(cluster: AttackedCluster) -> None:
    with cluster.member() as attacker:
        attacker.hello(node="b", node_id="b", peer="b")
        attacker.receive()
        attacker.send({"n": 1})
        poll_until(lambda: Message("m", {"n": 1}) in cluster.a.seen, "it is m who speaks", cluster.a)
        assert set(cluster.a.mesh.links()) == {"m"}


# --- bytes before authorisation


@pytest.mark.parametrize(
    "data", [b"GET / HTTP/1.0\r\n\r\n", b"EHLO mx.example\r\n" * 9, bytes(500), random.Random(1).randbytes(2000)]
)
def test_non_tls_bytes_are_refused(cluster: AttackedCluster, data: bytes) -> None:
    with socket.create_connection(cluster.a.mesh.address, timeout=60) as plain:
        plain.sendall(data)
        with contextlib.suppress(ConnectionError):
            while plain.recv(1000):
                pass
    poll_until(lambda: cluster.a.mesh.refusals, "refusal", cluster.a)
    assert set(cluster.a.mesh.refusals) <= {"not-tls", "tls", "tls-version"}
    cluster.wait_for_refusal(next(iter(cluster.a.mesh.refusals)))
    cluster.assert_healthy()


def test_tls_1_2_is_refused(cluster: AttackedCluster) -> None:
    with pytest.raises(ssl.SSLError), cluster.connect_as(cluster.identities["m"], newest=ssl.TLSVersion.TLSv1_2):
        pass
    cluster.wait_for_refusal("tls-version")
    cluster.assert_healthy()


@pytest.mark.slow
def test_short_lived_connections_leak_no_descriptors(cluster: AttackedCluster) -> None:
    before = descriptors()
    for _ in range(200):
        socket.create_connection(cluster.a.mesh.address, timeout=60).close()
    eventually(lambda: descriptors() <= before, what="all are closed")
    cluster.assert_healthy()


def test_stalled_handshakes_do_not_block_a_member(cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HANDSHAKE_SECONDS", 3600.0)  # they do not end by themselves
    stalled = [socket.create_connection(cluster.a.mesh.address, timeout=60) for _ in range(limits.HANDSHAKES + 8)]
    for number, sock in enumerate(stalled):
        sock.sendall(b"\x16\x03\x01\x02\x00"[: number % 6])  # some of them begin a ClientHello
    cluster.assert_healthy()
    eventually(
        lambda: sum(each.name == "raftcluster-handshake" for each in threading.enumerate()) <= limits.HANDSHAKES + 2,
        what="those that gave way have ended",
    )
    for sock in stalled:
        sock.close()


@pytest.mark.slow
def test_connection_flood_from_one_address_does_not_block_other_addresses(
    cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Connections may come faster than stalled ones give way, and in this test those never do.

    Each address therefore has its own share of the places. Threads and memory stay bounded.
    """
    monkeypatch.setattr(limits, "PRESSED_SECONDS", 3600.0)
    monkeypatch.setattr(limits, "HANDSHAKE_SECONDS", 3600.0)
    process, before = psutil.Process(), psutil.Process().memory_info().rss
    stop, made = threading.Event(), 0

    def flood() -> None:
        nonlocal made
        held: deque[socket.socket] = deque()
        while not stop.is_set():
            with contextlib.suppress(OSError):
                held.append(
                    socket.create_connection(cluster.a.mesh.address, timeout=0.1, source_address=("127.0.0.2", 0))
                )
                made += 1
            if len(held) > 300:
                held.popleft().close()
        for each in held:
            each.close()

    flooding = threading.Thread(target=flood)
    flooding.start()
    try:
        eventually(lambda: made > 500, 60, "the flood has begun")
        cluster.assert_healthy(60.0)
        eventually(lambda: made > 1_500, 60, "as many as fit no memory, if they were kept")
        alive = [thread for thread in threading.enumerate() if thread.name == "raftcluster-handshake"]
        assert len(alive) <= 2 * limits.HANDSHAKES, "those that gave way end at once"
        assert process.memory_info().rss - before < 64 * limits.MIB
    finally:
        stop.set()
        flooding.join(60)


def test_handshake_sent_byte_by_byte_times_out(cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HANDSHAKE_SECONDS", 0.3)
    with socket.create_connection(cluster.a.mesh.address, timeout=60) as sock:
        hello = b"\x16\x03\x01\x40\x00" + bytes(16_384)
        drops = (hello[i : i + 1] for i in range(len(hello)))
        begin = time.monotonic()

        def dripped() -> bool:
            with contextlib.suppress(OSError):
                sock.send(next(drops))
            return bool(cluster.a.mesh.refusals)

        eventually(dripped, what="it is closed")
        assert time.monotonic() - begin < PATIENCE_SECONDS, "with a deadline a drop it would be an hour"
    cluster.wait_for_refusal("timeout")
    monkeypatch.setattr(limits, "HANDSHAKE_SECONDS", PATIENCE_SECONDS)
    cluster.assert_healthy()


@pytest.mark.slow
def test_peer_that_sends_no_hello_times_out(cluster: AttackedCluster) -> None:
    with cluster.member() as attacker:
        assert attacker.refusal() in ("end", "reset")
    cluster.wait_for_refusal("timeout", "m from 127.0.0.1")
    cluster.assert_healthy()


HOSTILE_BODIES = {
    "oversized": struct.pack(">I", limits.FRAME_BYTES + 1),
    "endless": b"\xff\xff\xff\xff" + bytes(100),
    "deep": struct.pack(">I", 5000) + b"\x91" * 5000,
    "nested": struct.pack(">I", 60) + b"\x91" * 59 + b"\xc0",
    "nan": struct.pack(">I", 10) + b"\x91" + codec.pack(float("nan")),
    "infinity": struct.pack(">I", 10) + b"\x91" + codec.pack(float("inf")),
    "no value": struct.pack(">I", 1) + b"\xc1",
    "empty": bytes(4),
    "claims": struct.pack(">I", 6000) + (b"\xdd\x00\x00\x17\x00" * 1200),
    "extension": struct.pack(">I", 3) + b"\xd4\x01\x00",
    "text": struct.pack(">I", 2) + b"\xa1\xff",
}


@pytest.mark.slow
@pytest.mark.parametrize("data", HOSTILE_BODIES.values(), ids=HOSTILE_BODIES)
def test_malformed_first_frame_from_a_member_is_refused(cluster: AttackedCluster, data: bytes) -> None:
    with cluster.member() as attacker:
        attacker.sock.sendall(data)
        assert attacker.refusal() == "frame"
    cluster.wait_for_refusal("frame", "m from 127.0.0.1")
    cluster.assert_healthy()


@pytest.mark.slow
@pytest.mark.parametrize("data", HOSTILE_BODIES.values(), ids=HOSTILE_BODIES)
def test_malformed_frame_from_an_unauthenticated_peer_is_rejected(cluster: AttackedCluster, data: bytes) -> None:
    with cluster.connect_as(None) as attacker:
        attacker.receive()
        attacker.sock.sendall(data)
        assert attacker.refusal() == "frame"
    cluster.wait_for_refusal("frame")
    cluster.assert_healthy()


@pytest.mark.slow
@pytest.mark.parametrize("value", [None, 1, "hello", [], {}, {"refused": 7}, {"protocol": 1}])
def test_first_frame_that_is_not_a_hello_is_refused(cluster: AttackedCluster, value: Any) -> None:
    with cluster.member() as attacker:
        attacker.send(value)
        attacker.refusal()
    cluster.wait_for_refusal("hello", "m from 127.0.0.1")
    cluster.assert_healthy()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"cluster_id": "other"}, "cluster"),
        ({"product": "else/1"}, "product"),
        ({"schema": {}}, "schema"),
        ({"protocol": 99, "oldest": 98}, "protocol"),
        ({"kind": "shell"}, "kind"),
    ],
)
def test_incompatible_hello_is_refused(cluster: AttackedCluster, change: dict[str, Any], reason: str) -> None:
    with cluster.member() as attacker:
        attacker.hello(**change)
        assert attacker.refusal() == reason
    cluster.wait_for_refusal(reason, "m from 127.0.0.1")
    cluster.assert_healthy()


def test_inbound_connection_from_a_member_with_a_lower_id_is_refused(cluster: AttackedCluster) -> None:
    lesser = cluster.forger.identity("0")
    cluster.a.mesh.configure({**cluster.members, "0": member(lesser)})
    with cluster.connect_as(lesser) as attacker:
        attacker.hello()
        assert attacker.refusal() == "direction"
    cluster.wait_for_refusal("direction", "0 from 127.0.0.1")


# --- a member that sends nonsense


@contextlib.contextmanager
def linked_attacker(cluster: AttackedCluster) -> Iterator[Client]:
    """The attacker as member m, linked."""
    with cluster.member() as attacker:
        attacker.hello()
        attacker.receive()
        poll_until(lambda: "m" in cluster.a.mesh.links(), "m is linked", cluster.a)
        yield attacker


@pytest.mark.slow
@pytest.mark.parametrize("data", HOSTILE_BODIES.values(), ids=HOSTILE_BODIES)
def test_malformed_frame_closes_only_the_senders_link(cluster: AttackedCluster, data: bytes) -> None:
    cluster.assert_healthy()
    with linked_attacker(cluster) as attacker:
        attacker.send({"n": 1})
        attacker.sock.sendall(data)
        poll_until(lambda: "m" not in cluster.a.mesh.links(), "its link is closed", cluster.a)
    events = [event for event in cluster.a.seen if event.peer == "m"]
    assert [type(event) for event in events] == [Up, Message, Down], "what came before is delivered"
    assert [event for event in cluster.a.seen if event.peer == "b" and isinstance(event, Down)] == []
    assert any("link to m is down" in text for text in cluster.log.messages)
    cluster.assert_healthy()


@pytest.mark.slow
@pytest.mark.parametrize("value", [None, 7, "text", [], [9], [0], [0, "x"], [1, None], [2, 2], [True, 1.0, 2]])
def test_link_is_closed_when_a_peer_sends_an_invalid_message(cluster: AttackedCluster, value: Any) -> None:
    with linked_attacker(cluster) as attacker:
        attacker.send(value)
        poll_until(lambda: "m" not in cluster.a.mesh.links(), "its link is closed", cluster.a)
    cluster.assert_healthy()


def test_message_sent_immediately_after_the_hello_is_delivered(cluster: AttackedCluster) -> None:
    with cluster.member() as attacker:
        values = [handshake.hello("mail", handshake.RAFT, ABOUT), {"n": 1}, {"n": 2}]
        bodies = [codec.pack(value) for value in values]
        attacker.sock.sendall(b"".join(struct.pack(">I", len(body)) + body for body in bodies))
        attacker.receive()
        poll_until(lambda: len(cluster.a.seen) >= 3, "arrival", cluster.a)
    assert cluster.a.seen[:3] == [Up("m"), Message("m", {"n": 1}), Message("m", {"n": 2})]


def test_each_poll_reads_a_bounded_number_of_bytes(cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with linked_attacker(cluster) as attacker:
        monkeypatch.setattr(limits, "LINK_BURST_BYTES", 8_000)
        monkeypatch.setattr(cluster.a.mesh, "_scratch", memoryview(bytearray(4_000)))
        for number in range(60):
            attacker.send({"n": number, "body": bytes(1_000)})
        turns: list[int] = []
        while sum(turns) < 60:
            turns.append(len(cluster.a.mesh.poll(1)))
        assert max(turns) <= 16
        assert len(turns) >= 4


def test_message_backlog_is_delivered_in_bounded_batches(
    cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small messages are costly, and 4 MB can hold 200,000. Buffered ones are delivered without further input."""
    monkeypatch.setattr(limits, "LINK_BURST_MESSAGES", 50)
    cluster.assert_healthy()
    with linked_attacker(cluster) as attacker:
        bodies = [codec.pack({"n": number}) for number in range(400)]
        attacker.sock.sendall(b"".join(struct.pack(">I", len(body)) + body for body in bodies))
        turns: list[list[Any]] = []
        while sum(map(len, turns)) < 400:
            turns.append(
                [each.value["n"] for each in cluster.a.mesh.poll(10) if isinstance(each, Message) and each.peer == "m"]
            )
        assert max(map(len, turns)) <= 50
        assert [n for turn in turns for n in turn] == list(range(400))
        assert cluster.a.mesh.links()["m"].peer == "m"
    cluster.assert_healthy()


@pytest.mark.slow
def test_one_member_cannot_occupy_all_snapshot_streams(cluster: AttackedCluster) -> None:
    """Regression test: one member took all snapshot slots, and held them by reading slowly."""
    with contextlib.ExitStack() as stack:
        taken = []
        for _ in range(limits.STREAMS + 2):
            taken.append(stack.enter_context(cluster.member()))
            taken[-1].hello(kind=handshake.SNAPSHOT)
            assert taken[-1].receive()["kind"] == handshake.SNAPSHOT
            assert taken[-1].receive() == {"tables of": "m"}
        assert taken[0].refusal() in ("end", "reset"), "a newer one has ended it"
        cluster.b.mesh.configure({node: cluster.members[node] for node in "ab"})
        stream = cluster.b.mesh.open_stream("a", handshake.SNAPSHOT)
        assert stream.receive() == {"tables of": "b"}
        stream.close()
    cluster.assert_healthy()


def test_tampered_tls_record_closes_the_link(cluster: AttackedCluster) -> None:
    """The attacker sits between m's TLS and a: it changes one byte of a record."""
    tls = context(cluster.directory, cluster.identities["m"])
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    inside = tls.wrap_bio(incoming, outgoing)
    with socket.create_connection(cluster.a.mesh.address, timeout=60) as sock:

        def exchange(step: Callable[[], Any]) -> Any:
            while True:
                try:
                    value = step()
                except ssl.SSLWantReadError:
                    sock.sendall(outgoing.read())
                    incoming.write(sock.recv(65_536))
                else:
                    sock.sendall(outgoing.read())
                    return value

        exchange(inside.do_handshake)
        body = codec.pack(handshake.hello("mail", handshake.RAFT, ABOUT))
        exchange(lambda: inside.write(struct.pack(">I", len(body)) + body))
        exchange(lambda: inside.read(1))
        poll_until(lambda: "m" in cluster.a.mesh.links(), "m is linked", cluster.a)
        inside.write(struct.pack(">I", 4) + codec.pack({"n": 1}))
        record = bytearray(outgoing.read())
        record[-3] ^= 0x10
        sock.sendall(record)
        poll_until(lambda: "m" not in cluster.a.mesh.links(), "its link is closed", cluster.a)
    assert not any(isinstance(event, Message) for event in cluster.a.seen)
    cluster.assert_healthy()


def test_incomplete_frame_times_out_and_closes_the_link(
    cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "FRAME_SECONDS", 0.5)
    with linked_attacker(cluster) as attacker:
        attacker.sock.sendall(struct.pack(">I", 1000) + b"x")
        poll_until(lambda: "m" not in cluster.a.mesh.links(), "its link is closed", cluster.a)
    assert any("was not complete" in event.reason for event in cluster.a.seen if isinstance(event, Down))


def test_frame_timeout_restarts_for_each_frame(cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STALL_SECONDS", 600.0)
    frame, mesh = frames.encode({"body": bytes(1_000)}), cluster.a.mesh
    with linked_attacker(cluster) as member:
        link = mesh._links["m"]
        member.sock.sendall(frame[:500])
        poll_until(mesh.is_receiving, "the first frame has begun", cluster.a)
        first = link._begun
        member.sock.sendall(frame[500:] + frame[:500])
        poll_until(lambda: link._begun != first, "the second frame has begun", cluster.a)
        assert mesh._links["m"] is link
        member.sock.sendall(frame[500:])
        poll_until(lambda: not mesh.is_receiving(), "both have arrived", cluster.a)


def test_silent_member_is_disconnected(cluster: AttackedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with linked_attacker(cluster):
        monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", 0.5)
        poll_until(lambda: "m" not in cluster.a.mesh.links(), "its link is closed", cluster.a)
    assert any("silent" in event.reason for event in cluster.a.seen if isinstance(event, Down))


def test_memory_stays_bounded_when_a_member_stops_reading(cluster: AttackedCluster) -> None:
    cluster.assert_healthy()
    process = psutil.Process()
    with linked_attacker(cluster) as attacker:
        attacker.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        message = {"body": os.urandom(100_000)}
        before = process.memory_info().rss
        dropped = 0
        while dropped < 500:
            dropped += not cluster.a.mesh.send("m", message)
            # Poll rarely, to finish before the kernel drops a peer that reads nothing for five seconds.
            if dropped % 20 == 0:
                cluster.a.poll()
        assert cluster.a.mesh.links()["m"].queued <= limits.LINK_QUEUE_BYTES
        assert process.memory_info().rss - before < 4 * limits.LINK_QUEUE_BYTES
        cluster.assert_healthy()


@pytest.mark.slow
def test_message_flood_does_not_starve_other_members(cluster: AttackedCluster) -> None:
    """While m sends as fast as it can, b's messages arrive within a few turns."""
    cluster.assert_healthy()
    stop = threading.Event()
    with linked_attacker(cluster) as attacker:

        def flood() -> None:
            body = codec.pack({"body": bytes(100_000)})
            with contextlib.suppress(OSError):
                while not stop.is_set():
                    attacker.sock.sendall(struct.pack(">I", len(body)) + body)

        flooding = threading.Thread(target=flood)
        flooding.start()
        try:
            for number in range(20):
                cluster.b.mesh.send("a", {"n": number})
                poll_until(lambda n=number: Message("b", {"n": n}) in cluster.a.seen, "b's turn", cluster.b, cluster.a)  # type: ignore[misc]
                cluster.a.seen = [event for event in cluster.a.seen if event.peer == "b"]
        finally:
            stop.set()
            poll_until(lambda: not flooding.is_alive(), "the flood ends", cluster.a)


def test_second_connection_from_the_same_member_replaces_the_first(cluster: AttackedCluster) -> None:
    with linked_attacker(cluster) as first:
        first.send({"n": 1})
        poll_until(lambda: Message("m", {"n": 1}) in cluster.a.seen, "arrival", cluster.a)
        with cluster.member() as second:
            second.hello()
            second.receive()
            poll_until(
                lambda: cluster.a.seen[-2:] == [Down("m", "replaced by a newer link"), Up("m")], "replaced", cluster.a
            )
            with contextlib.suppress(OSError):
                first.send({"n": 2})
            second.send({"n": 3})
            poll_until(lambda: Message("m", {"n": 3}) in cluster.a.seen, "arrival", cluster.a)
            assert Message("m", {"n": 2}) not in cluster.a.seen


# --- joining


@pytest.mark.slow
def test_unauthenticated_peers_are_rate_limited(cluster: AttackedCluster) -> None:
    cluster.a.mesh._acceptor._rate._clock = lambda: 0.0  # The bucket does not refill, however slowly the test connects.
    reasons = []
    for _ in range(int(limits.JOIN_BURST) + 20):
        with cluster.connect_as(None) as attacker:
            reasons.append(attacker.refusal())
    assert reasons.count("rate") == 20
    assert "rate" not in reasons[: int(limits.JOIN_BURST)]
    cluster.wait_for_refusal("rate")
    cluster.assert_healthy()


def test_number_of_concurrent_unauthenticated_clients_is_limited(cluster: AttackedCluster) -> None:
    with contextlib.ExitStack() as stack:
        waiting = [stack.enter_context(cluster.connect_as(None)) for _ in range(limits.JOIN_STREAMS + 1)]
        answers = []
        for attacker in waiting:
            attacker.receive()
            attacker.hello(kind=handshake.JOIN)
            answers.append(attacker.receive())
        assert ["refused" in answer for answer in answers] == [False] * limits.JOIN_STREAMS + [True]
        cluster.wait_for_refusal("busy")
        waiting[0].send("x" * 10)
        assert waiting[0].receive() == {"heard": "x" * 10}
    cluster.assert_healthy()


def test_idle_unauthenticated_clients_do_not_block_a_member(cluster: AttackedCluster) -> None:
    """Regression test: four idle clients held all the slots through which a member announces its new address."""
    with contextlib.ExitStack() as stack:
        for _ in range(limits.JOIN_STREAMS):
            stranger = stack.enter_context(cluster.connect_as(None))
            stranger.receive()
            stranger.hello(kind=handshake.JOIN)
            assert stranger.receive()["kind"] == handshake.JOIN
        mover = stack.enter_context(cluster.member())
        mover.hello(kind=handshake.JOIN)
        assert mover.receive()["kind"] == handshake.JOIN
        mover.send("moved")
        assert mover.receive() == {"heard": "moved"}


def test_member_list_hash_is_hidden_from_unauthenticated_clients(cluster: AttackedCluster) -> None:
    """With the digest, it could test guesses of the roster's secret offline."""
    cluster.a.mesh.describe({handshake.ROSTER: b"digest"})
    with cluster.connect_as(None) as client:
        assert handshake.ROSTER not in client.receive()
        client.hello(kind=handshake.JOIN)
        assert handshake.ROSTER not in client.receive()
    with cluster.member() as member:
        member.hello(kind=handshake.JOIN)
        assert member.receive()[handshake.ROSTER] == b"digest"


def test_oversized_frame_from_an_unauthenticated_client_is_rejected(cluster: AttackedCluster) -> None:
    with cluster.connect_as(None) as attacker:
        attacker.receive()
        attacker.hello(kind=handshake.JOIN)
        attacker.receive()
        attacker.sock.sendall(struct.pack(">I", limits.HELLO_BYTES + 1))
        assert attacker.receive() == {"heard": "nonsense"}


# --- impostors that are dialled


class Impostor:
    """Listens where `b` expects `a`."""

    def __init__(self, cluster: AttackedCluster, identity: Identity, roots: list[bytes]) -> None:
        self.mesh = make_mesh(identity, roots, LOOPBACK, ABOUT, seed=3)
        self.mesh.start()
        self.mesh.configure(cluster.members)
        address = self.mesh.address
        cluster.b.mesh.configure({**cluster.members, "a": Peer("a", address, cluster.members["a"].pins)})

    def wait_for_refusal(self, cluster: AttackedCluster, reason: str) -> None:
        """Wait until b has refused to talk to it."""

        def is_logged() -> bool:
            return any(f"refused [{reason}] a at 127." in text for text in cluster.log.messages)

        poll_until(is_logged, f"refusal, not {cluster.b.mesh.refusals}", cluster.b)
        self.mesh.close()
        assert cluster.b.mesh.refusals[reason] >= 1
        assert [event for event in cluster.b.seen if event.peer == "a"] == []


def test_dialer_refuses_an_impostor_from_another_cluster(cluster: AttackedCluster) -> None:
    other = CertificateForger()
    Impostor(cluster, other.identity("a"), [other.root]).wait_for_refusal(cluster, "untrusted")


def test_outgoing_connection_rejects_a_peer_with_an_unpinned_key(cluster: AttackedCluster) -> None:
    Impostor(cluster, cluster.forger.identity("a"), [cluster.forger.root]).wait_for_refusal(cluster, "pin")


def test_stream_to_an_impostor_is_refused(cluster: AttackedCluster) -> None:
    impostor = Impostor(cluster, cluster.forger.identity("a"), [cluster.forger.root])
    with pytest.raises(LinkRefused) as caught:
        cluster.b.mesh.open_stream("a", handshake.SNAPSHOT)
    assert isinstance(caught.value, refusals.Refused)
    assert caught.value.reason == "pin"
    impostor.wait_for_refusal(cluster, "pin")


def test_dialer_refuses_a_different_member_at_the_expected_address(cluster: AttackedCluster) -> None:
    Impostor(cluster, cluster.identities["m"], [cluster.forger.root]).wait_for_refusal(cluster, "other-node")


def test_dialer_refuses_an_impostor_with_an_expired_certificate(cluster: AttackedCluster) -> None:
    Impostor(cluster, cluster.forger.identity("a", age=95 * DAYS), [cluster.forger.root]).wait_for_refusal(
        cluster, "pin"
    )


def test_joining_node_rejects_a_server_certificate_signed_by_another_root(cluster: AttackedCluster) -> None:
    with pytest.raises(LinkRefused) as caught:
        connect.dial_rooted(cluster.a.mesh.address, CertificateForger().root, ABOUT)
    assert isinstance(caught.value, refusals.Refused)
    assert caught.value.reason == "untrusted"


@pytest.mark.parametrize("greeting", [{}, {"root": b"x"}, {"root": 7, "cluster": "mail"}, {"root": b"x", "cluster": 7}])
def test_client_rejects_a_malformed_server_greeting(tmp_path: Path, greeting: dict[str, Any]) -> None:
    """Callers handle only refusals. Any other exception killed the thread on which a node requests readmission."""
    identity = CertificateForger().identity("a")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "identity.pem").write_bytes(identity.certificate + identity.key)
    tls.load_cert_chain(tmp_path / "identity.pem")
    with socket.create_server(LOOPBACK) as server:

        def greet() -> None:
            sock, _ = server.accept()
            with tls.wrap_socket(sock, server_side=True) as secured, contextlib.suppress(OSError, EOFError):
                stranger = Client(secured)
                stranger.send(greeting)
                stranger.receive()

        talker = threading.Thread(target=greet)
        talker.start()
        with pytest.raises(LinkRefused):
            connect.dial_untrusted(server.getsockname(), ABOUT)
        talker.join(60)
