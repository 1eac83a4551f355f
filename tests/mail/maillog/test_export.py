"""The exporter over real sockets: delivery, repetitions and gaps."""

import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trustme

from raftcluster.errors import Rejected
from raftcluster.internal.concurrency import jobs
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.maillog import exporter, files, target, writer
from raftcluster.transport import tls
from raftcluster.transport.outbound import Outbound
from tests.support.builders import make_local_config, make_maillog
from tests.support.helpers import NEVER_SECONDS, PATIENCE_SECONDS, eventually, free_ports
from tests.support.local_host import MemoryRows
from tests.support.parts import backend_of
from tests.support.receivers import DatagramReceiver, StreamReceiver

pytestmark = pytest.mark.usefixtures("real_nodes")

METADATA = {"name": "mx1.example.org", "node_id": "n1", "cluster": "mail", "cluster_id": "c1"}
MAIL = Mail("192.0.2.7", None, "a@example.net", "b@example.org", "1", False, False, "mx")
VERDICT = Verdict(action="defer", reason="new", seconds_left=300, text="wait")

Receiver = StreamReceiver | DatagramReceiver


class Sender:
    """A node's mail log and its settings."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.rows = folder, MemoryRows()
        self.open()

    def open(self) -> None:
        self.local = make_local_config(self.rows)
        self.supervision = Supervision()
        with self.supervision.adopting():
            self.log = make_maillog(self.folder / "maillog", self.local, METADATA)

    def set(self, **settings: Any) -> None:
        for name, value in settings.items():
            self.local.set(f"local/maillog/{name}", value)

    def decide(self, count: int) -> None:
        for _ in range(count):
            backend_of(self.log).decided(MAIL, VERDICT, "policy")
        assert self.log.flush()

    def state(self) -> dict[str, Any]:
        found = self.log.status()["export"]
        assert isinstance(found, dict)
        return found

    def wait_until_connected(self) -> None:
        eventually(lambda: self.state()["state"] == "connected", what="the export is connected")


@pytest.fixture
def sender(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sender]:
    monkeypatch.setattr(exporter, "RETRY_SECONDS", (0.02, 0.1))
    monkeypatch.setattr(exporter, "LOOK_SECONDS", 0.02)
    monkeypatch.setattr(writer, "GATHER_SECONDS", 0.005)
    monkeypatch.setattr(target, "PROBE_SECONDS", 0.05)
    made = Sender(tmp_path)
    yield made
    backend_of(made.log).close()
    assert [each.name for each in threading.enumerate() if each.name == "raftcluster-export"] == []


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


class Pem:
    """PEM files and a TLS context for the receiver `localhost`, which requires a client certificate."""

    def __init__(self, authority: trustme.CA, folder: Path) -> None:
        self.ca, self.node = str(folder / "ca.pem"), str(folder / "node.pem")
        authority.cert_pem.write_to_path(self.ca)
        authority.issue_cert("mx1.example.org").private_key_and_cert_chain_pem.write_to_path(self.node)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("localhost").configure_cert(self.context)
        authority.configure_trust(self.context)
        self.context.verify_mode = ssl.CERT_REQUIRED


@pytest.fixture
def pem(authority: trustme.CA, tmp_path: Path) -> Pem:
    return Pem(authority, tmp_path)


@pytest.fixture(params=["udp", "tcp", "tls"])
def transport(request: pytest.FixtureRequest, sender: Sender, pem: Pem) -> Iterator[Receiver]:
    """The sender's receiver, which is not started yet."""
    port, kind = free_ports(1)[0], str(request.param)
    receiver: Receiver = DatagramReceiver(port) if kind == "udp" else StreamReceiver(port)
    if kind == "tls":
        receiver = StreamReceiver(port, pem.context)
        sender.set(export_ca=pem.ca, export_certificate=pem.node)
    sender.set(export=f"{kind}://localhost:{port}" if kind == "tls" else f"{kind}://127.0.0.1:{port}")
    yield receiver
    receiver.stop()


@pytest.mark.slow
def test_every_entry_is_exported_once_and_in_order(sender: Sender, transport: Receiver) -> None:
    transport.start()
    sender.decide(2_000)
    eventually(lambda: len(transport.messages) >= 2_000 and sender.state()["sent"] >= 2_000)
    assert transport.sequences() == list(range(1, 2_001))
    assert b"mx1.example.org raftcluster " in transport.messages[0]
    assert b"|greylist-rejected|" in transport.messages[0]
    state = sender.state()
    assert (state["state"], state["sent"], state["behind"], state["lost"]) == ("connected", 2_000, 0, 0)


@pytest.mark.parametrize("transport", ["udp"], indirect=True)
def test_udp_backlog_is_sent_in_bursts_that_fit_the_receive_buffer(
    sender: Sender, transport: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Linux's default buffer of 208 KiB holds about 90 of these datagrams."""
    bursts = []
    send = target.SyslogReceiver.send

    def note_and_send(receiver: target.SyslogReceiver, entries: Any, on_blocked: Any) -> int:
        bursts.append((len(entries), time.monotonic()))
        return send(receiver, entries, on_blocked)

    sender.decide(500)
    eventually(lambda: sender.state()["state"] == "waiting")
    monkeypatch.setattr(target.SyslogReceiver, "send", note_and_send)
    transport.start()
    eventually(lambda: set(transport.sequences()) == set(range(1, 501)))
    sizes, starts = zip(*bursts, strict=True)
    assert max(sizes) <= 45
    assert min(later - earlier for earlier, later in pairwise(starts)) >= target.DATAGRAM_PAUSE_SECONDS


@pytest.mark.slow
def test_entries_logged_during_a_receiver_outage_are_sent_afterwards(sender: Sender, transport: Receiver) -> None:
    sender.decide(500)
    state = eventually(lambda: found if (found := sender.state())["state"] == "waiting" else {})
    assert "efused" in state["error"]
    assert state["behind"] == 500
    transport.start()
    eventually(lambda: set(transport.sequences()) == set(range(1, 501)))
    transport.stop()
    sender.decide(500)
    eventually(lambda: sender.state()["state"] == "waiting")
    transport.start()
    eventually(lambda: set(transport.sequences()) == set(range(1, 1_001)))
    assert sender.state()["lost"] == 0
    eventually(lambda: sender.state()["error"] == "")


@pytest.mark.slow
def test_clean_restart_exports_no_duplicates(sender: Sender, transport: Receiver) -> None:
    transport.start()
    sender.decide(300)
    eventually(lambda: len(transport.messages) >= 300)
    backend_of(sender.log).close()
    sender.open()
    sender.decide(300)
    eventually(lambda: len(transport.messages) >= 600)
    assert transport.sequences() == list(range(1, 601))


@pytest.mark.slow
def test_entries_deleted_before_export_are_reported_as_a_gap(sender: Sender, transport: Receiver) -> None:
    sender.set(file_bytes=64 * 1024, keep_bytes=256 * 1024)
    for _ in range(20):
        sender.decide(250)
    first = sender.log.status()["first"]
    assert isinstance(first, int), "the oldest are gone"
    assert first > 1_000, "the oldest are gone"
    transport.start()
    eventually(lambda: 5_000 in transport.sequences())
    assert transport.sequences() == list(range(first - 1, 5_001)), "what is kept, and who tells of the rest"
    gap_message = transport.messages[0].decode()
    assert "|log-dropped|" in gap_message
    assert f"cn2={first - 1} cn2Label=Entries lost" in gap_message
    assert f'sequence="{first - 1}"' in gap_message
    assert sender.state()["lost"] == first - 1


def test_possibly_undelivered_entries_are_resent_after_a_crash(sender: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = free_ports(1)
    with StreamReceiver(port) as receiver:
        sender.set(export=f"tcp://127.0.0.1:{port}")
        sender.decide(100)
        eventually(lambda: len(receiver.messages) == 100)
        monkeypatch.setattr(target.SyslogReceiver, "finish", lambda self: False)  # simulates a crash
        backend_of(sender.log).close()
        monkeypatch.undo()
        sender.open()
        sender.decide(1)
        eventually(lambda: 101 in receiver.sequences())
        assert receiver.sequences() == [*range(1, 101), *range(1, 102)]


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "tls"], indirect=True)
def test_no_entries_are_lost_when_the_receiver_stops_reading(sender: Sender, transport: StreamReceiver) -> None:
    with transport as receiver:
        receiver.reading.clear()
        began = time.monotonic()
        while sender.state()["state"] != "blocked":
            for _ in range(200):
                sender.log.write("antispam", "Marked", subject="x" * 1_000, helo="y" * 1_000, reason="z" * 1_000)
            assert sender.log.flush()
            assert time.monotonic() < began + 60
        assert sender.state()["behind"] > 0
        assert backend_of(sender.log).alarms() == {}
        receiver.reading.set()
        last = sender.log.status()["last"]
        eventually(lambda: receiver.sequences()[-1:] == [last])
        assert receiver.sequences() == list(range(1, int(str(last)) + 1))


def test_export_resumes_immediately_after_a_long_stall(sender: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    stalled_seconds = 0.0
    send = target.SyslogReceiver.send

    def stall_for_an_hour(self: target.SyslogReceiver, *given: Any) -> int:
        nonlocal stalled_seconds
        stalled_seconds = 3_600.0
        return send(self, *given)

    monkeypatch.setattr(target.SyslogReceiver, "send", stall_for_an_hour)
    clock = SimpleNamespace(time=time.time, monotonic=lambda: time.monotonic() + stalled_seconds)
    monkeypatch.setattr(exporter, "time", clock)
    (port,) = free_ports(1)
    sender.set(export=f"tcp://127.0.0.1:{port}")
    backlog = 10 * exporter.MAILLOG_EXPORT_GROUP
    sender.decide(backlog)
    with StreamReceiver(port) as receiver:
        eventually(lambda: receiver.sequences() == list(range(1, backlog + 1)))


@pytest.mark.slow
def test_unread_entries_are_resent_after_the_receiver_crashes(sender: Sender) -> None:
    (port,) = free_ports(1)
    with StreamReceiver(port) as receiver:
        sender.set(export=f"tcp://127.0.0.1:{port}")
        sender.wait_until_connected()
        receiver.reading.clear()
        sender.decide(2_000)
        eventually(lambda: sender.state()["sent"] == 2_000)
        receiver.stop()
        receiver.start()
        eventually(lambda: set(receiver.sequences()) == set(range(1, 2_001)))


@pytest.mark.slow
def test_entries_without_a_tcp_ack_are_resent(sender: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    """TCP retries for a quarter of an hour when a host is down, so entries sent a minute ago may not have arrived."""
    begin = target.SyslogReceiver.__init__

    def impatient(self: target.SyslogReceiver, *given: Any) -> None:
        begin(self, *given)
        self.resend_seconds = 0.0

    monkeypatch.setattr(target.SyslogReceiver, "__init__", impatient)
    (port,) = free_ports(1)
    with StreamReceiver(port) as receiver:
        sender.set(export=f"tcp://127.0.0.1:{port}")
        sender.wait_until_connected()
        receiver.reading.clear()
        sender.decide(2_000)  # many times its buffer
        eventually(lambda: sender.state()["sent"] == 2_000 and sender.state()["position"] > 0)
        receiver.stop()
        receiver.start()
        sender.decide(1)
        eventually(lambda: 2_001 in receiver.sequences())
        assert receiver.sequences()[-1_001:] == list(range(1_001, 2_002))


def test_pending_tls_handshake_does_not_delay_close(sender: Sender, pem: Pem, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(target, "DIAL_SECONDS", NEVER_SECONDS)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        sender.set(export_ca=pem.ca, export=f"tls://localhost:{listener.getsockname()[1]}")
        with listener.accept()[0] as session:
            assert session.recv(1), "it has begun"
            began = time.monotonic()
            backend_of(sender.log).close()
            assert time.monotonic() - began < PATIENCE_SECONDS


class EndlessSender:
    """A server that sends endlessly."""

    reads = 0

    def settimeout(self, seconds: float) -> None:
        pass

    def recv(self, count: int) -> bytes:
        self.reads += 1
        assert self.reads < 1_000, "nobody listens to it for ever"
        return b"x"


def test_endless_data_from_the_receiver_does_not_block_the_exporter() -> None:
    endless: Any = EndlessSender()
    assert Outbound(endless).ended() is None


def test_sequence_numbers_continue_after_log_files_are_deleted(sender: Sender) -> None:
    (port,) = free_ports(1)
    with StreamReceiver(port) as receiver:
        sender.set(export=f"tcp://127.0.0.1:{port}")
        sender.decide(100)
        eventually(lambda: len(receiver.messages) == 100)
        backend_of(sender.log).close()
        for each in files.files(backend_of(sender.log).folder):
            each.path.unlink()
        sender.open()
        sender.decide(1)
        assert sender.log.status()["last"] == 101
        eventually(lambda: receiver.sequences() == list(range(1, 102)))


def test_export_skips_no_entries_when_the_saved_position_is_unreadable(
    sender: Sender, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    sender.set(export=f"tcp://127.0.0.1:{port}")
    sender.decide(10)
    eventually(lambda: sender.state()["state"] == "waiting")
    read = Path.read_bytes

    def fail(path: Path) -> bytes:
        if path.name == "position.json":
            raise OSError(24, "Too many open files")
        return read(path)

    with monkeypatch.context() as patch:
        sender.set(export="")
        patch.setattr(Path, "read_bytes", fail)
        sender.set(export=f"tcp://127.0.0.1:{port}")
        eventually(lambda: sender.state()["error"] != "")
    with StreamReceiver(port) as receiver:
        sender.decide(1)
        eventually(lambda: 11 in receiver.sequences())
        assert receiver.sequences() == list(range(1, 12))


def test_tls_errors_are_reported_and_nothing_is_lost(sender: Sender, pem: Pem, authority: trustme.CA) -> None:
    (port,) = free_ports(1)
    other = trustme.CA()
    strange = str(Path(pem.ca).with_name("strange.pem"))
    other.cert_pem.write_to_path(strange)

    def failed(*words: str) -> bool:
        return sender.state()["error"] != "" and any(each in sender.state()["error"] for each in words)

    with StreamReceiver(port, pem.context) as receiver:
        sender.set(export_ca=strange, export=f"tls://localhost:{port}")
        sender.decide(10)
        eventually(lambda: failed("the receiver's certificate: "))
        sender.set(export_ca=pem.ca)
        eventually(lambda: failed("certificate required", "closed", "reset", "Broken pipe"))
        sender.set(export_certificate="/no/such/file")
        eventually(lambda: failed("No such file"))
        sender.set(export_name="another.example.org", export_certificate=pem.node)  # never valid in between
        eventually(lambda: failed("another.example.org"))
        assert receiver.messages == []
        sender.set(export_name="localhost")
        eventually(lambda: receiver.sequences() == list(range(1, 11)))


def test_tls_trusts_the_roots_of_the_host_whatever_python_runs(
    sender: Sender, pem: Pem, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.setattr(tls, "HOST_ROOTS", ("/another/distribution", pem.ca))
    with StreamReceiver(port, pem.context) as receiver:
        sender.set(export_certificate=pem.node, export=f"tls://localhost:{port}")
        sender.decide(1)
        eventually(lambda: receiver.sequences() == [1])


def test_first_export_skips_existing_entries(sender: Sender) -> None:
    (port,) = free_ports(1)
    sender.decide(50)
    with StreamReceiver(port) as receiver:
        sender.set(export=f"tcp://127.0.0.1:{port}")
        sender.wait_until_connected()
        sender.decide(1)
        eventually(lambda: receiver.sequences() == [51])
        sender.set(export="")
        assert sender.log.status()["export"] is None
        sender.decide(1)
        sender.set(export=f"tcp://127.0.0.1:{port}")
        eventually(lambda: receiver.sequences() == [51, 52])
    with pytest.raises(Rejected, match="udp://HOST"):
        sender.set(export="http://127.0.0.1")


def test_export_failing_for_a_minute_raises_an_alarm(sender: Sender) -> None:
    (port,) = free_ports(1)
    sender.set(export=f"tcp://127.0.0.1:{port}")
    eventually(lambda: backend_of(sender.log)._exporter._job.failures >= jobs.FAILURES)
    sender.supervision.jobs.advance(59, has_outage=False)
    assert sender.supervision.alarms() == {}
    sender.supervision.jobs.advance(1, has_outage=False)
    alarm = (
        f"the mail log is not exported to tcp://127.0.0.1:{port}: Connection refused "
        "(check that the destination is running, and that this host can reach it)"
    )
    eventually(lambda: sender.supervision.alarms() == {"maillog-export": alarm})
    backend_of(sender.log).close()
    assert sender.supervision.alarms() == {}


@contextmanager
def system_log_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> Iterator[Callable[[], bytes]]:
    """A log daemon's socket instead of the system's. Yields a function that returns the next datagram."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.settimeout(20)
        sock.bind(str(tmp_path / name))
        where = (str(tmp_path / "journal"), str(tmp_path / "log"))
        monkeypatch.setattr(target.LocalReceiver.__init__, "__defaults__", where)
        yield lambda: sock.recv(65_536)


@pytest.mark.slow
def test_mail_log_can_be_exported_to_journald(sender: Sender, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with system_log_socket(tmp_path, monkeypatch, "journal") as receive:
        sender.set(export="system")
        sender.decide(500)  # more than its queue holds
        for number in range(1, 501):
            data = receive()
            assert f"RAFTCLUSTER_SEQUENCE={number}\n".encode() in data
            assert b"RAFTCLUSTER_EVENT=mail-rejected\n" in data
        eventually(lambda: sender.state()["position"] == 500)


def test_export_falls_back_to_syslog_if_journald_is_missing(
    sender: Sender, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with system_log_socket(tmp_path, monkeypatch, "log") as receive:
        sender.set(export="system")
        sender.decide(3)
        for number in range(1, 4):
            data = receive().decode()
            assert data.startswith("<21>")
            assert f'sequence="{number}"' in data
            assert 'event="mail-rejected"' in data


POSTGREY = (
    b"action=greylist, reason=new, client_name=unknown, client_address=192.0.2.7, sender=a@example.net, "
    b"recipient=b@example.org"
)


@pytest.mark.parametrize(
    ("name", "form"),
    [
        ("log", rb"<22>\w{3} [ \d]\d [\d:]{8} postgrey\[\d+\]: %s"),
        (
            "journal",
            b"MESSAGE=%s\nPRIORITY=6\nSYSLOG_FACILITY=2\nSYSLOG_IDENTIFIER=postgrey\nSYSLOG_TIMESTAMP=.+\nRAFTCLUSTER_TIME=.+Z\n",
        ),
    ],
)
def test_entries_can_be_exported_to_the_system_log_in_postgrey_format(
    sender: Sender, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, form: bytes
) -> None:
    with system_log_socket(tmp_path, monkeypatch, name) as receive:
        sender.set(export_format="postgrey", export="system")
        sender.decide(1)
        assert re.fullmatch(form % POSTGREY, receive())


def test_udp_export_supports_the_postgrey_format(sender: Sender) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(20)
        sock.bind(("127.0.0.1", 0))
        sender.set(export_format="postgrey", export=f"udp://127.0.0.1:{sock.getsockname()[1]}")
        sender.decide(1)
        assert re.fullmatch(rb"<21>1 \S+ mx1.example.org postgrey \d+ - - " + POSTGREY, sock.recv(65_536))
