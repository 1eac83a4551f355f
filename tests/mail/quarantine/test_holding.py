"""`serve --quarantine` at one node: from LMTP to the store, the commands, and back to a mail server."""

import smtplib
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import raftcluster
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.mail.quarantine import held_mail
from raftcluster.mail.quarantine import limits as quarantine_limits
from raftcluster.mail.quarantine import store as quarantine_store
from raftcluster.mail.quarantine.headers import read_headers
from raftcluster.mail.quarantine.held_mail import HELO
from raftcluster.mail.quarantine.rules import QuarantineFull
from raftcluster.mail.quarantine.store import MessageStore
from tests.mail.quarantine.single_host import ANN, BOB, MESSAGE, Host, failing, send
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.mark.slow
def test_message_can_be_held_released_and_discarded(host: Host) -> None:
    with host.lmtp() as client:
        assert all(map(client.has_extn, ("dsn", "smtputf8", "8bitmime")))
    odd = '<"b> c"@example.org> NOTIFY=NEVER ORCPT=rfc822;Sales+2B1@example.org'
    message_id = host.hold(MESSAGE, "<> RET=HDRS ENVID=Ab1 BODY=8BITMIME SIZE=9", ANN, odd)
    shown = run(host.path, "quarantine", "show", message_id, "--headers").stdout
    assert "Subject: Grüße\n" in shown
    assert "[192.0.2.7]) by mx1" in shown
    assert "secret" not in shown
    assert run(host.path, "quarantine", "release", message_id, "2").returncode == 0
    (session,) = host.server.taken
    assert session.commands[1:4] == [
        b"MAIL FROM:<> SIZE=%d RET=HDRS ENVID=Ab1" % len(MESSAGE),
        f"RCPT TO:{odd}".encode(),
        b"DATA",
    ]
    assert session.data == MESSAGE.replace(b"\n.", b"\n..") + b".\r\n"
    assert run(host.path, "quarantine", "discard", message_id).returncode == 0
    audited = [(each.action, each.subject) for each in host.node.audit() if each.log == "quarantine"]
    to = f'{message_id} to "b> c"@example.org'
    assert audited == [("discarded", message_id), ("delivered", to), ("claimed", to)]
    assert host.node.maillog.flush()
    logged = [
        (each.action, each.client, each.recipient, each.reason, each.subject) for each in host.node.maillog.read()
    ]
    assert {each.message_id for each in host.node.maillog.read()} == {"<1@example.net>"}
    assert logged == [("Held", "192.0.2.7", each, message_id, "Grüße") for each in (ANN[1:-1], '"b> c"@example.org')]


@pytest.mark.slow
def test_retried_delivery_is_stored_once(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    quarantine = host.node.quarantine
    for number, failure in enumerate(
        [
            failing(Unavailable("no quorum")),
            failing(OutcomeUnknown("lost"), backend_of(quarantine).capture),
            failing(KeyError("a fault")),
        ]
    ):
        with host.lmtp() as client:
            with monkeypatch.context() as patch:
                patch.setattr(backend_of(quarantine), "capture", failure)
                assert [each[:9] for each in send(client, MESSAGE * (number + 2))] == ["451 4.3.0"] * 2
            assert send(client, MESSAGE * (number + 2))[0].startswith("250"), "the connection is still usable"
    with monkeypatch.context() as patch, host.lmtp() as client:
        patch.setattr(backend_of(quarantine), "capture", failing(Unavailable("the process ends here")))
        send(client)
    message_id = host.keeper.store.ids()[-1]
    (host.keeper.store.folder / f".{message_id}.new").write_bytes(b"half a message")
    host.start()
    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(lambda _: host.hold(), range(4))) == {message_id}
    host.node.members.rename("mx1", "renamed")
    host.start()
    assert host.hold(MESSAGE, "<a@example.net>", BOB, ANN) == message_id
    assert host.hold(MESSAGE, "<a@example.net>", ANN) != message_id
    assert host.listed() == sorted(each.name for each in host.keeper.store.folder.iterdir())
    assert len(host.listed()) == 5


@pytest.mark.slow
def test_only_invalid_or_oversized_mail_is_rejected_permanently(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    with host.lmtp() as client:
        assert client.docmd(f"RCPT TO:{ANN}")[0] == 503
        for address in ("a\x01b@x.example", "a" * 1_100 + "@x.example"):
            assert client.docmd(f"MAIL FROM:<{address}>")[0] == 553
        assert client.docmd("MAIL FROM:a@example.net")[0] == 501
        assert client.docmd("MAIL FROM:<a@example.net>")[0] == 250
        assert client.docmd("RCPT TO:<a\x1bb@example.org>")[0] == 553
        codes = [client.docmd(f"RCPT TO:<{number:01000}@example.org>")[0] for number in range(130)]
        assert codes == [250] * (taken := codes.count(250)) + [452] * (130 - taken)
        assert 100 < taken < 130
        assert client.data(MESSAGE)[0] == 250
        assert {client.getreply()[0] for _ in range(taken - 1)} == {250}
    odd = b"Subject: a\rb\r\n\r\n" + b"x" * 100_000 + b"\nend\r\n"
    for message in (odd, b""):
        message_id = host.hold(message, f"<bücher@example.net> SMTPUTF8 ENVID={'e' * 101}", f"{ANN} ORCPT=odd NOTIFY=X")
        assert host.node.quarantine.show(message_id).recipients[0][1:4] == (ANN[1:-1].encode(), "", "")
    assert host.node.quarantine.release(message_id, 1).state == "delivered"
    assert host.node.quarantine.release(host.hold(b"Subject: a\rb\r\n\r\nc\nd\r\n"), 1).state == "delivered"
    assert host.server.taken[-1].data == b"Subject: a b\r\n\r\nc d\r\n.\r\n"
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_MESSAGE_BYTES", 100)
    with host.lmtp() as client:
        assert [each[:3] for each in send(client)] == ["552", "552"]
        assert client.noop()[0] == 250


@pytest.mark.slow
def test_full_quarantine_defers_mail_and_raises_an_alarm(host: Host) -> None:
    host.start(quarantine_size=len(MESSAGE) * 3 // 2)
    message_id = host.hold()
    assert host.keeper.alarms() == {}, "a retry needs no room"
    assert host.hold() == message_id, "a retry needs no room"
    with host.lmtp() as client:
        assert send(client, MESSAGE, "<b@example.net>") == ["451 4.3.0 temporary failure, try again later"] * 2
    eventually(lambda: "--quarantine-size" in host.node.status()["alarms"].get("quarantine-full", ""), what="the alarm")
    host.node.quarantine.discard(message_id)  # A record without its file would raise another alarm.
    host.keeper.store.remove(message_id, written_before=time.time() + 1)
    host.hold(MESSAGE, "<b@example.net>")
    assert host.keeper.alarms() == {}
    host.start(quarantine_size=len(MESSAGE) + 1)
    assert list(host.keeper.alarms()) == ["quarantine-full"], "it begins before mail is deferred"


@pytest.mark.slow
def test_commands_escape_control_characters_in_held_mail(host: Host) -> None:
    nasty = b"Subject: \x1b[2J =?utf-8?q?=1B]0;x=07=0Aforged:_=C2=9B=E2=80=AE?=\r\nX-A: \xff\x00\r\n\r\n"
    first = host.hold(nasty, "<News\u009b@example.net>", ANN, f"{BOB} ORCPT=rfc822;sales+2Bx@example.org")
    second = host.hold(MESSAGE, "<ann@example.net>", BOB)
    assert host.listed("--sender", "news") == host.listed("--recipient", "ANN@") == [first]
    assert host.listed("--recipient", "sales+x@") == [first]
    assert host.listed("--recipient", "bob", "--since", "1h") == sorted([first, second])
    assert host.listed("--since", "2100-01-01") == host.listed("--recipient", "eve") == []
    assert len(host.node.quarantine.list(address="ann@").messages) == 2
    assert host.node.quarantine.list(recipient="sales").messages[0].first == b"bob@example.org"
    host.server.answers["RCPT"] = "550 \x1b[31m"
    for command in (["list"], ["show", first, "--headers"], ["release", first, "1"]):
        done = run(host.path, "quarantine", *command)
        assert "\\x1b" in done.stdout + done.stderr
    for command in (
        ["quarantine", "list"],
        ["quarantine", "show", first, "--headers"],
        ["audit"],
        ["logs"],
        ["events"],
    ):
        assert host.node.maillog.flush()
        printed = run(host.path, *command).stdout
        assert printed
        assert printed.replace("\n", "").isprintable()
        assert "\nforged" not in printed


def test_failed_release_prints_a_helpful_error(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    message_id = host.hold()
    (host.keeper.store.folder / message_id).unlink()
    done = run(host.path, "quarantine", "release", message_id, "1")
    assert done.returncode == Unavailable.exit_code
    assert "the message is lost" in done.stderr
    host.keeper.store.put(message_id, MESSAGE)
    host.server.answers["."] = ""
    done = run(host.path, "quarantine", "release", message_id, "1")
    assert done.returncode == OutcomeUnknown.exit_code
    assert "its log" in done.stderr
    monkeypatch.setattr(
        "raftcluster.calls.node_client.NodeClient.request", failing(OutcomeUnknown("late", remedy="see status"))
    )
    assert f"quarantine show {message_id}" in run(host.path, "quarantine", "release", message_id, "2").stderr


def test_alarm_is_raised_when_a_released_message_loops_back_to_the_quarantine(host: Host) -> None:
    received = f"Received: from {HELO} (localhost [%s])\r\n".encode()
    host.hold(MESSAGE.replace(b"To:", received % b"127.0.0.1" + b"To:"))
    assert host.keeper.alarms() == {}, "only the line of our Postfix counts"
    message_id = host.hold(received % b"127.0.0.1" + MESSAGE)
    assert message_id in host.keeper.alarms()["quarantine-loop"]
    host.node.quarantine.release(message_id, 1)
    assert host.keeper.alarms() == {}
    assert host.server.taken[0].commands[0] == f"ehlo {HELO}".encode()


def test_invalid_quarantine_options_are_rejected(host: Host) -> None:
    client = smtplib.LMTP(*host.keeper.receiver.address, local_hostname="mx1", timeout=60)
    host.running.close()
    with pytest.raises(smtplib.SMTPServerDisconnected):
        client.noop()
    (port,) = free_ports(1)
    for settings, text in (
        ({"quarantine": "0.0.0.0:0"}, "not a loopback address"),
        ({"quarantine": f"127.0.0.1:{port}", "release": f"127.0.0.1:{port}"}, "not the quarantine's"),
    ):
        with pytest.raises(Rejected, match=text):
            raftcluster.Node.open(host.path, nameservers="none", **settings)  # type: ignore[arg-type]
    for size in ("0", "-1", "5X", ""):
        assert "is not a size" in run(host.path, "serve", "--quarantine-size", size).stderr


@pytest.mark.slow
def test_quarantine_is_unavailable_without_a_quorum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 2, quarantine=("127.0.0.1", 0)) as cluster:
        leader = cluster.leader()
        (node,) = (each for number, each in cluster.nodes.items() if number != leader)
        cluster.stop(leader)
        eventually(lambda: node.status()["leader"] is None, what="the quorum is lost")
        monkeypatch.setattr(held_mail, "QUARANTINE_CAPTURE_SECONDS", 0.1)
        assert node._mail.quarantine.held_mail is not None
        with smtplib.LMTP(
            *node._mail.quarantine.held_mail.receiver.address, local_hostname="mx1", timeout=60
        ) as client:
            client.ehlo()
            assert [each[:3] for each in send(client)] == ["451", "451"]
        with pytest.raises(Unavailable, match="no quorum"):
            node.quarantine.release(*node._mail.quarantine.held_mail.store.ids(), 1, deadline=1.0)


def test_store_rejects_messages_when_disk_space_is_low(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, message_id = MessageStore(tmp_path / "quarantine", 100), "a" * 32
    store.put(message_id, b"kept")
    store.remove(message_id, written_before=time.time() - 60)
    with pytest.raises(Rejected, match="embedding program"):
        store.open("../node.json")
    monkeypatch.setattr(quarantine_store, "QUARANTINE_RESERVE_BYTES", 1 << 62)
    with pytest.raises(QuarantineFull, match="free disk space"):
        store.put("b" * 32, b"more")
    assert (store.ids(), store.size) == ([message_id], 4)


_PIECES = [b"=?", b"?=", b"?b?", b"?q?", b"utf-7", b"utf-8", b"hex", b"+2AA-", b"=FF", b"\r\n", b" ", b"\xff", b"A: "]


@given(st.lists(st.sampled_from([*_PIECES, b"=?utf-7?q?", b"=?idna?b?", b"=?\0?q?", b"A"])))
def test_arbitrary_header_bytes_decode_to_valid_text(pieces: list[bytes]) -> None:
    name, value = read_headers(b"Subject: " + b"".join(pieces))[0]
    assert name == "Subject"
    assert value.encode().decode() == value
