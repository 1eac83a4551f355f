"""The policy server over real sockets, with a greylist in this process."""

import contextlib
import logging
import os
import resource
import socket
import stat
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import AddressInUse, Refusal, Rejected, Unavailable
from raftcluster.internal.host import Completion
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.policy.server import PolicyServer, parse_listen
from tests.support.builders import make_greylist
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient, request

pytestmark = pytest.mark.usefixtures("real_nodes")

DELAY_MS = 180_000


class SlowHost(LocalHost):
    """A host whose decisions wait for the test, on their own thread."""

    def __init__(self) -> None:
        super().__init__([GreylistMachine(), ListsMachine()])
        self.held: list[Callable[[], None]] = []

    def submit(self, machine: str, command: Any, callback: Completion, **rest: Any) -> None:
        self.held.append(lambda: LocalHost.submit(self, machine, command, callback, **rest))

    def release(self) -> None:
        held, self.held = self.held, []
        thread = threading.Thread(target=lambda: [each() for each in held])
        thread.start()
        thread.join()


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def slow() -> SlowHost:
    return SlowHost()


Serve = Callable[..., PolicyServer]


@pytest.fixture
def serve() -> Iterator[Serve]:
    servers = []

    def start(host: LocalHost, listen: str = "inet:127.0.0.1:0", **settings: Any) -> PolicyServer:
        decided = settings.pop("decided", lambda *_: None)
        greylist = backend_of(make_greylist(host, on_decided=decided))
        greylist.intake.count_unanswered = settings.pop("unanswered", greylist.intake.count_unanswered)
        server = PolicyServer(greylist, listen, **settings)
        server.start()
        servers.append(server)
        return server

    yield start
    for server in servers:
        server.close()
    assert [each.name for each in threading.enumerate() if each.name == "raftcluster-policy"] == []


@pytest.fixture(params=["inet", "unix"])
def listen(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return "inet:127.0.0.1:0" if request.param == "inet" else f"unix:{tmp_path}/policy.sock"


# --- decisions


def test_server_answers_dunno_in_training_mode(host: LocalHost, serve: Serve) -> None:
    make_greylist(host).configure({"training": True})
    server = serve(host)
    with PolicyClient(server.address) as client:
        assert client.ask(instance="1") == "DUNNO"
        host.now += DELAY_MS
        assert client.ask(instance="2") == "DUNNO"
    assert (server.stats()["pass"], server.stats()["training"]) == (2, 1)


def test_server_answers_dunno_for_an_allowlisted_client_name(host: LocalHost, serve: Serve) -> None:
    make_greylist(host).lists.add("allow", "client-name", "mail.example.net")
    with PolicyClient(serve(host).address) as client:
        assert client.ask(client_name="mx1.mail.example.net") == "DUNNO"
        assert client.ask(client_name="unknown").startswith("DEFER_IF_PERMIT")


def test_mail_is_deferred_until_the_delay_has_elapsed(host: LocalHost, serve: Serve, listen: str) -> None:
    with PolicyClient(serve(host, listen).address) as client:
        assert client.ask(instance="1") == "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 180 s"
        host.now += DELAY_MS - 1_000
        assert client.ask(instance="2") == "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 1 s"
        host.now += 2_000
        assert (
            client.ask(instance="3") == "PREPEND X-Greylist: delayed 181 seconds by raftcluster at node-1.example.org"
        )
        assert client.ask(instance="4") == "DUNNO"


def test_header_is_prepended_only_for_the_first_recipient(host: LocalHost, serve: Serve) -> None:
    with PolicyClient(serve(host).address) as client:
        for recipient in ("b@example.org", "c@example.org"):
            client.ask(recipient=recipient, instance="1")
        host.now += DELAY_MS
        first = client.ask(recipient="b@example.org", instance="2")
        assert first.startswith("PREPEND X-Greylist: ")
        assert client.ask(recipient="c@example.org", instance="2") == "DUNNO"
        assert client.ask(recipient="b@example.org", instance="2") == first


def test_repeated_request_gets_the_same_verdict(host: LocalHost, serve: Serve) -> None:
    server = serve(host)
    with PolicyClient(server.address) as client, PolicyClient(server.address) as other:
        first = client.ask(instance="1")
        host.now += DELAY_MS
        assert other.ask(instance="1") == first
    assert make_greylist(host).stats()["nodes"][next(iter(make_greylist(host).stats()["nodes"]))]["deferred"] == 1


@pytest.mark.parametrize(
    "attributes",
    [
        {"protocol_state": "DATA"},
        {"protocol_state": ""},
        {"request": "something_else"},
        {"sasl_username": "user"},
        {"recipient": ""},
        {"client_address": ""},
    ],
)
def test_requests_not_subject_to_greylisting_are_answered_with_dunno(
    host: LocalHost, serve: Serve, attributes: dict[str, str]
) -> None:
    with PolicyClient(serve(host).address) as client:
        assert client.ask(**attributes) == "DUNNO"
    assert host.proposals == ("sasl_username" in attributes), "only outgoing mail is stored, as a correspondent"


def test_invalid_request_is_logged_and_answered_with_dunno(
    host: LocalHost, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    with PolicyClient(serve(host).address) as client:
        assert client.ask(client_address="no-address") == "DUNNO"
        assert client.ask() == "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 180 s"
    assert "passed without greylisting" in caplog.text


# --- without the cluster


@pytest.mark.parametrize(
    ("on_unavailable", "answer"),
    [("pass", "DUNNO"), ("defer", "DEFER_IF_PERMIT 4.3.0 Greylisted, retry in 180 s")],
)
def test_server_sends_the_configured_fallback_answer_without_a_quorum(
    host: LocalHost, serve: Serve, on_unavailable: str, answer: str
) -> None:
    server = serve(host)
    make_greylist(host).configure({"on_unavailable": on_unavailable})
    with PolicyClient(server.address) as client:
        client.ask()
        host.failure = Unavailable("no leader")
        assert client.ask(instance="2") == answer
    assert server.stats()["degraded"] == 1


@pytest.mark.parametrize(
    ("on_unavailable", "action"),
    [("pass", "DUNNO"), ("local", "DUNNO"), ("defer", "DEFER_IF_PERMIT 4.3.0 Greylisting is temporarily")],
)
def test_server_responds_in_time_when_the_node_hangs(
    slow: SlowHost, serve: Serve, on_unavailable: str, action: str
) -> None:
    make_greylist(slow).configure({"on_unavailable": on_unavailable})
    server = serve(slow, deadline=0.2)
    with PolicyClient(server.address) as client:
        assert client.ask().startswith(action)
        slow.release()  # The late verdict is discarded.
        slow.held.clear()
        server._batch_timeout = 30.0
        client.send(request(instance="2"))
        eventually(lambda: slow.held)
        slow.release()
        assert client.answer() == "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 180 s"
    assert server.stats()["overdue"] == 1


def test_each_answer_is_logged_once_even_if_the_verdict_is_late(slow: SlowHost, serve: Serve) -> None:
    decisions: list[tuple[str, str, str, str, bool]] = []

    def decided(asked: Any, verdict: Verdict, source: str) -> None:
        decisions.append((asked.instance, asked.helo, source, verdict.reason, verdict.degraded))

    server = serve(slow, deadline=0.2, decided=decided)
    with PolicyClient(server.address) as client:
        assert client.ask(instance="1", helo_name="mx.example.net") == "DUNNO"
        slow.release()
        slow.held.clear()
        server._batch_timeout = 30.0
        assert client.ask(client_address="nonsense", instance="2") == "DUNNO"
        client.send(request(instance="3"))
        eventually(lambda: slow.held)
        slow.release()
        assert client.answer().startswith("DEFER_IF_PERMIT")
        assert client.ask(protocol_state="DATA") == "DUNNO"
    assert decisions == [
        ("1", "mx.example.net", "policy", "overdue", True),
        ("2", "", "policy", "rejected", True),
        ("3", "", "policy", "new", False),
    ]


def test_no_answer_is_sent_if_its_verdict_cannot_be_logged(slow: SlowHost, serve: Serve) -> None:
    """Two batches may be answered in one turn. Neither gets through, and the server keeps working."""
    is_broken = True

    def decided(*_: object) -> None:
        if is_broken:
            raise RuntimeError("the log is broken")

    server = serve(slow, deadline=30, decided=decided)
    with PolicyClient(server.address) as first, PolicyClient(server.address) as second:
        for count, client in enumerate((first, second), 1):
            client.send(request(instance=str(count)))
            eventually(lambda count=count: len(slow.held) == count)
        slow.release()
        assert first.hung_up()
        assert second.hung_up()
    is_broken = False
    with PolicyClient(server.address) as client:
        client.send(request(instance="3"))
        eventually(lambda: slow.held)
        slow.release()
        assert client.answer().startswith("DEFER_IF_PERMIT")


# --- connections


def test_pipelined_requests_are_answered_in_order(slow: SlowHost, serve: Serve, listen: str) -> None:
    with PolicyClient(serve(slow, listen, deadline=30).address) as client:
        client.send(request(instance="1") + request(protocol_state="DATA") + request(instance="2")[:20])
        eventually(lambda: slow.held)
        client.send(request(instance="2")[20:])
        slow.release()
        assert client.answer().startswith("DEFER_IF_PERMIT")
        assert client.answer() == "DUNNO"
        eventually(lambda: slow.held)
        slow.release()
        assert client.answer().startswith("DEFER_IF_PERMIT")


def test_many_pipelined_requests_are_all_answered(host: LocalHost, serve: Serve) -> None:
    with PolicyClient(serve(host).address) as client:
        client.send(b"a=b\n\n" * 20_000)
        assert [client.answer() for _ in range(20_000)] == ["DUNNO"] * 20_000


def test_client_gets_a_response_after_half_closing_the_connection(slow: SlowHost, serve: Serve, listen: str) -> None:
    with PolicyClient(serve(slow, listen, deadline=30).address) as client:
        client.send(request())
        client.end()
        eventually(lambda: slow.held)
        slow.release()
        assert client.answer().startswith("DEFER_IF_PERMIT 4.2.0")
        assert client.hung_up()


def test_connections_are_served_concurrently(slow: SlowHost, serve: Serve) -> None:
    address = serve(slow, deadline=30).address
    clients = [PolicyClient(address) for _ in range(50)]
    for number, client in enumerate(clients):
        client.send(request(instance=str(number), recipient=f"{number}@example.org"))
    eventually(lambda: len(slow.held) == 50)
    slow.release()
    assert {client.answer() for client in clients} == {"DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 180 s"}
    for client in clients:
        client.close()


@pytest.mark.parametrize("garbage", [b"GET / HTTP/1.1\r\n\r\n", b"\n", b"x" * 10_000, b"\x16\x03\x01\x00\xa5\n"])
def test_server_logs_a_malformed_request_and_closes_the_connection(
    host: LocalHost, serve: Serve, listen: str, garbage: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    server = serve(host, listen)
    with PolicyClient(server.address) as client:
        client.send(garbage)
        assert client.hung_up()
    assert [record.levelno for record in caplog.records if "disconnected" in record.message] == [logging.WARNING]
    assert server.stats()["malformed"] == 1


FIRST = "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 180 s"
PASSED = "DUNNO"  # Such a request can never be decided, so a deferral would be permanent.
HOSTILE: dict[str, tuple[bytes, bytes, bytes, str]] = {
    "any byte but the line's end in the sender": (b"192.0.2.1", bytes({*range(256)} - {10}), b"b@c", FIRST),
    "every byte above ASCII": (b"192.0.2.1", bytes(range(128, 256)) + b"@c", bytes(range(128, 256)) + b"@c", FIRST),
    "a NUL in the sender": (b"192.0.2.1", b"a\0b@c", b"b@c", FIRST),
    "a NUL in the recipient": (b"192.0.2.1", b"a@c", b"b\0@c", FIRST),
    "a carriage return": (b"192.0.2.1", b"a@c", b"b\r@c", FIRST),
    "invalid UTF-8": (b"192.0.2.1", b"\xff\xfe\xc3@c", b"\xed\xa0\x80@c", FIRST),
    "overlong UTF-8": (b"192.0.2.1", b"\xc0\xaf@c", b"b@c", FIRST),
    "a local part that is longer than any": (b"192.0.2.1", b"a" * 6_200 + b"@c", b"b@c", FIRST),
    "the longest there is": (b"192.0.2.1", b"a" * 6_142 + b"@c", b"b@c", FIRST),
    "a local part of 10 kB": (b"192.0.2.1", b"a" * 10_240 + b"@c", b"b@c", ""),
    "a recipient of 10 kB": (b"192.0.2.1", b"a@c", b"b" * 10_240 + b"@c", ""),
    "no @, many @": (b"192.0.2.1", b"@@@@", b"b", FIRST),
    "equals signs": (b"192.0.2.1", b"=a==b=@c", b"=", FIRST),
    "IPv6": (b"2001:db8::1", b"a@c", b"b@c", FIRST),
    "IPv6 with its zone": (b"fe80::1%eth0", b"a@c", b"b@c", FIRST),
    "IPv4 in IPv6": (b"::ffff:192.0.2.1", b"a@c", b"b@c", FIRST),
    "IPv6, shortest and longest": (b"::", b"a@c", b"b@c", FIRST),
    "IPv6 as a domain literal": (b"[2001:db8::1]", b"a@c", b"b@[IPv6:::1]", PASSED),
    "IPv6 that is none": (b"2001:db8::1::2", b"a@c", b"b@c", PASSED),
    "an address of 8 kB": (b"1" * 8_000, b"a@c", b"b@c", PASSED),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_server_keeps_answering_after_malicious_attribute_values(host: LocalHost, serve: Serve, name: str) -> None:
    """An empty expected answer means that the value is too long, and the client is disconnected."""
    client_address, sender, recipient, answer = HOSTILE[name]
    server = serve(host)
    with PolicyClient(server.address) as client, PolicyClient(server.address) as other:
        client.send(b"request=smtpd_access_policy\nprotocol_state=RCPT\nclient_address=" + client_address)
        client.send(b"\nsender=" + sender + b"\nrecipient=" + recipient + b"\ninstance=\xff\0\n\n")
        if answer:
            assert client.answer() == answer
            assert client.ask(sender="else@example.org") == FIRST, "its next request is answered"
        else:
            assert client.hung_up()
        assert other.ask() == FIRST


def test_malicious_clients_cannot_flood_the_log(
    host: LocalHost, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    server = serve(host)
    for _ in range(50):
        with PolicyClient(server.address) as client:
            client.send(b"garbage\n")
            assert client.hung_up()
    assert server.stats()["malformed"] == 50
    assert len([record for record in caplog.records if "disconnected" in record.message]) < 10


def test_client_that_never_finishes_its_request_is_disconnected(
    host: LocalHost, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    server = serve(host, request_seconds=0.3)
    with PolicyClient(server.address) as client, PolicyClient(server.address) as idle:
        client.send(b"request=smtpd")

        def trickled() -> bool:
            client.trickle(b"x")
            return client.hung_up(within_s=0.01)

        eventually(trickled)
        assert idle.ask().startswith("DEFER_IF_PERMIT")  # no request under way, so nothing was late
    assert "did not finish its request" in caplog.text


def test_idle_client_is_disconnected(host: LocalHost, serve: Serve) -> None:
    server = serve(host, idle_seconds=1.0, request_seconds=0.5)
    with PolicyClient(server.address) as client:
        assert client.ask().startswith("DEFER_IF_PERMIT")
        assert client.hung_up()
    assert server.stats()["idle"] == 1


@pytest.mark.slow
def test_client_that_does_not_read_responses_is_disconnected(host: LocalHost, serve: Serve) -> None:
    server = serve(host, request_seconds=0.3)
    with PolicyClient(server.address) as client:

        def full() -> bool:
            client.trickle(b"a=b\n\n" * 50_000)
            return server.stats().get("unended", 0) == 1

        eventually(full)


def test_number_of_connections_is_limited(host: LocalHost, serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    server = serve(host, connections=2)
    with PolicyClient(server.address) as one, PolicyClient(server.address) as two:
        assert one.ask() == two.ask()
        with PolicyClient(server.address) as three:
            assert three.hung_up()
        assert one.ask() == two.ask()
    eventually(lambda: server.stats()["connections"] == 0)
    with PolicyClient(server.address) as four:
        assert four.ask().startswith("DEFER_IF_PERMIT")
    assert "more than 2 connections" in caplog.text


NO_REQUESTS = (b"", b"\n", b"GET / HTTP/1.1\r\n\r\n", b"x" * 10_000, b"\x16\x03\x01\x00\xa5", b"a=b\n")
BROKEN_REQUESTS = {
    "malformed": (request()[:-1] + b"nonsense\n\n", request(sender="x" * 10_000), request()[:-1] + b"a=b\n" * 100),
    "unended": (request()[:-1], request()[:40]),
}


@pytest.mark.parametrize("is_full", [False, True])
def test_unanswered_requests_are_counted_but_port_scans_are_not(
    host: LocalHost, serve: Serve, listen: str, is_full: bool
) -> None:
    counted: list[tuple[str, int]] = []
    server = serve(host, listen, connections=1 if is_full else 10, unanswered=lambda *row: counted.append(row))
    cases = [(data, "") for data in NO_REQUESTS]
    cases += [(data, "refused" if is_full else reason) for reason, each in BROKEN_REQUESTS.items() for data in each]
    cases += [(request(), "refused")] * is_full
    with PolicyClient(server.address) as served:
        assert served.ask() == FIRST
        for data, reason in cases:
            counted.clear()
            with PolicyClient(server.address) as client:
                client.send(data)
                with contextlib.suppress(OSError):
                    client.end()
                assert client.hung_up()
            assert counted == [(reason, 1)] * bool(reason), data
        assert bool(server.warnings()) == is_full
        assert served.ask() == FIRST


@pytest.mark.parametrize(("reason", "failed"), [("unended", 0), ("malformed", 6)])
def test_incomplete_requests_do_not_count_as_failed_checks(
    host: LocalHost, serve: Serve, reason: str, failed: int
) -> None:
    server = serve(host)
    activity = server._greylist.activity
    for _ in range(6):
        with PolicyClient(server.address) as client:
            client.send(BROKEN_REQUESTS[reason][0])
    eventually(lambda: sum(activity.counts().values()) == 6)
    assert activity.decided() == (0, failed)


def test_connection_reset_does_not_count_as_a_failed_check(slow: SlowHost, serve: Serve) -> None:
    counted: list[tuple[str, int]] = []
    server = serve(slow, "inet:127.0.0.1:0", deadline=30, unanswered=lambda *row: counted.append(row))
    with socket.create_connection(("127.0.0.1", int(server.address.rpartition(":")[2]))) as balancer:
        balancer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        balancer.sendall(request())
        eventually(lambda: slow.held)
    eventually(lambda: server.stats()["connections"] == 0)
    assert counted == []


def test_every_request_beyond_the_connection_limit_is_counted(host: LocalHost, serve: Serve, tmp_path: Path) -> None:
    counted: list[tuple[str, int]] = []
    server = serve(host, f"unix:{tmp_path}/s", connections=100, unanswered=lambda *row: counted.append(row))
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            assert stack.enter_context(PolicyClient(server.address)).ask() == FIRST
        for _ in range(80):
            stack.enter_context(PolicyClient(server.address)).send(request())
        eventually(lambda: counted == [("refused", 1)] * 80)


# --- addresses


def test_close_disconnects_clients_and_releases_the_listen_address(host: LocalHost, listen: str) -> None:
    server = PolicyServer(backend_of(make_greylist(host)), listen)
    server.start()
    address = server.address
    with PolicyClient(address) as client:
        client.ask()
        server.close()
        assert client.hung_up()
    again = PolicyServer(backend_of(make_greylist(host)), address)
    again.start()
    with PolicyClient(again.address) as client:
        assert client.ask(instance="2").startswith("DEFER_IF_PERMIT")
    again.close()


def test_pending_requests_are_answered_on_close(slow: SlowHost) -> None:
    server = PolicyServer(backend_of(make_greylist(slow)), "inet:127.0.0.1:0", deadline=30)
    server.start()
    with PolicyClient(server.address) as client:
        client.send(request())
        eventually(lambda: slow.held)
        closing = threading.Thread(target=server.close)
        closing.start()
        slow.release()
        assert client.answer().startswith("DEFER_IF_PERMIT")
        assert client.hung_up()
        closing.join(60)
        assert not closing.is_alive()


def test_address_in_use_error_includes_the_address(host: LocalHost, serve: Serve, listen: str) -> None:
    address = serve(host, listen).address
    with pytest.raises(AddressInUse) as raised:
        PolicyServer(backend_of(make_greylist(host)), address).start()
    assert address in str(raised.value)


def test_stale_socket_is_replaced_but_a_regular_file_is_not(host: LocalHost, serve: Serve, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(f"{tmp_path}/dead")
    with PolicyClient(serve(host, f"unix:{tmp_path}/dead").address) as client:
        assert client.ask().startswith("DEFER_IF_PERMIT")
    (tmp_path / "file").write_text("kept")
    with pytest.raises(AddressInUse):
        serve(host, f"unix:{tmp_path}/file")
    assert (tmp_path / "file").read_text() == "kept"


def test_unexpected_error_closes_only_the_affected_connection(host: LocalHost, serve: Serve, tmp_path: Path) -> None:
    server = serve(host, f"unix:{tmp_path}/s", decided=lambda mail, *_: 1 / len(mail.sender))
    with PolicyClient(server.address) as other, socket.socket(socket.AF_UNIX) as client:
        client.settimeout(60)
        client.connect(f"{tmp_path}/s")
        client.sendall(request(sender=""))
        assert client.recv(100) == b""
        assert other.ask().startswith("DEFER_IF_PERMIT")


def in_one_turn(server: PolicyServer, clients: list[PolicyClient], requests: list[bytes]) -> None:
    """Send the requests while the server's thread is paused, so that one poll returns them all."""
    eventually(lambda: server.stats()["connections"] == len(clients))
    paused, resume, wait = threading.Event(), threading.Event(), server._poller.wait

    def held(seconds: float) -> Any:
        paused.set()
        assert resume.wait(60)
        return wait(seconds)

    server._poller.wait = held
    server._poller.wake()
    assert paused.wait(60)
    for client, data in zip(clients, requests, strict=True):
        client.send(data)
    resume.set()


def test_simultaneous_requests_are_batched_and_answered_individually(
    host: LocalHost, serve: Serve, tmp_path: Path
) -> None:
    logged, batches = [], []
    server = serve(host, f"unix:{tmp_path}/s", deadline=30, decided=lambda mail, *_: logged.append(mail.sender))
    server._intake.probe()  # Reads the settings, as the real `submit` would.
    server._intake.submit = lambda callback, mails, end: batches.append((callback, mails))
    with ExitStack() as stack:
        clients = {name: stack.enter_context(PolicyClient(server.address)) for name in "abcd"}
        requests = [request(sender="a"), request(sender="b").replace(b"\n", b"\r\n"), request(sender="c")]
        in_one_turn(server, list(clients.values()), [*requests, request(protocol_state="DATA")])
        assert clients["d"].answer() == "DUNNO"
        [(callback, mails)] = batches
        place = {mail.sender: at for at, mail in enumerate(mails)}
        callback([place["c"], place["a"]], [Verdict("defer", "new", text="for c"), Rejected("invalid")])
        assert (clients["c"].answer(), clients["a"].answer()) == ("DEFER_IF_PERMIT 4.2.0 for c", "DUNNO")
        server._batch_timeout = 0.01
        assert clients["b"].answer() == "DUNNO"
    assert logged == ["c", "a", "b"]
    _, counts, _ = server.durations.snapshot()
    assert (server.stats()["requests"], server.stats()["overdue"], sum(counts)) == (4, 1, 3)


def test_exception_in_one_request_does_not_affect_other_connections(
    host: LocalHost, serve: Serve, tmp_path: Path
) -> None:
    server = serve(host, f"unix:{tmp_path}/s")
    submit = server._intake.submit
    server._intake.submit = lambda callback, mails, end: submit(
        callback, [mail for mail in mails if 1 / len(mail.sender)], end
    )
    with PolicyClient(server.address) as failing, PolicyClient(server.address) as other:
        in_one_turn(server, [failing, other], [request(sender=""), request()])
        assert other.answer().startswith("DEFER_IF_PERMIT 4.2.0")
        assert (server.stats()["connections"], server.stats()["requests"]) == (1, 1)


def test_accept_recovers_from_file_descriptor_exhaustion(host: LocalHost, serve: Serve, tmp_path: Path) -> None:
    server, limit = serve(host, f"unix:{tmp_path}/s"), resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.socket(socket.AF_UNIX) as client:
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limit[1]))
        try:
            client.connect(f"{tmp_path}/s")
            eventually(lambda: server.stats().get("refused"))
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limit)
        client.settimeout(60)
        client.sendall(request())
        assert client.recv(100).startswith(b"action=DEFER_IF_PERMIT")


def test_unwritable_socket_path_is_reported(host: LocalHost) -> None:
    with pytest.raises(Refusal, match="/proc/none"):
        PolicyServer(backend_of(make_greylist(host)), "unix:/proc/none/policy.sock").start()


def test_unix_socket_is_world_writable(host: LocalHost, serve: Serve, tmp_path: Path) -> None:
    serve(host, f"unix:{tmp_path}/policy")
    assert stat.S_IMODE(os.stat(tmp_path / "policy").st_mode) == 0o666


@pytest.mark.parametrize(
    "listen", ["", "10023", "inet:", "inet:1.2.3.4", "inet:1.2.3.4:70000", "unix:relative", "tcp:a:1"]
)
def test_invalid_addresses_are_rejected(listen: str) -> None:
    with pytest.raises(Rejected, match="inet:HOST:PORT"):
        parse_listen(listen)


def test_bracketed_ipv6_listen_address_is_parsed() -> None:
    assert parse_listen("inet:[::1]:10023") == ("::1", 10023)


def test_suggested_postfix_config_line_includes_the_default_action(host: LocalHost, serve: Serve) -> None:
    server = serve(host)
    assert server.postfix_line() == f"check_policy_service {{ {server.address}, timeout=5s, default_action=DUNNO }}"
    make_greylist(host).configure({"on_unavailable": "defer"})
    with PolicyClient(server.address) as client:
        client.ask()
    assert "{ default_action = DEFER_IF_PERMIT 4.3.0 Greylisting is" in server.postfix_line()


def test_deferral_reply_includes_the_recipient_domain(serve: Serve, host: LocalHost) -> None:
    make_greylist(host).configure({"text": "see %r"})
    with PolicyClient(serve(host).address) as client:
        for domain in ("one.example", "two.example"):
            assert client.ask(recipient=f"a@{domain}") == f"DEFER_IF_PERMIT 4.2.0 see {domain}"
