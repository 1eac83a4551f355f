"""The SMTP transaction of a released message."""

import smtplib
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import OutcomeUnknown
from raftcluster.mail.quarantine.delivery import PostfixDelivery, SmtpDelivery
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.rules import DeliveryFailed
from tests.support.smtp_server import SmtpServer

MESSAGE = b"To: other@example.com\r\nCc: x@example.com\r\n\r\n.\r\n..two\r\n.three\r\nno dot.\r\n"
LONG = 60.0


@pytest.fixture
def server() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


def envelope(sender: str = "a@example.net") -> Envelope:
    made = Envelope(sender, ret="hdrs", envid="QQ+3D1")
    made.rcpt("first@example.org")
    made.rcpt(b'"odd one"@example.org', orcpt="rfc822;list+40example.org", notify="FAILURE,DELAY")
    return made


def deliver(server: SmtpServer, made: Envelope, number: int, message: bytes = MESSAGE, left: float = LONG) -> str:
    return SmtpDelivery(server.connect)(made, made.recipients[number - 1], message, lambda: left)


def test_message_is_sent_unchanged_to_one_recipient(server: SmtpServer) -> None:
    assert deliver(server, envelope(), 2) == "250 2.0.0 taken"
    (session,) = server.sessions
    assert session.commands[1:3] == [
        b"MAIL FROM:<a@example.net> SIZE=%d RET=HDRS ENVID=QQ+3D1" % len(MESSAGE),
        b'RCPT TO:<"odd one"@example.org> NOTIFY=FAILURE,DELAY ORCPT=rfc822;list+40example.org',
    ]
    assert session.data.replace(b"\r\n..", b"\r\n.") == MESSAGE + b".\r\n"
    assert session.data.count(b"\r\n..") == 3, "dots are doubled"


def test_null_sender_mail_is_delivered_to_a_server_without_smtp_extensions() -> None:
    with SmtpServer("HELP") as server:
        deliver(server, envelope(""), 2)
        assert server.sessions[0].commands[1:3] == [b"MAIL FROM:<>", b'RCPT TO:<"odd one"@example.org>']


def test_non_ascii_mail_is_sent_only_to_servers_that_support_it(server: SmtpServer) -> None:
    made = Envelope("bücher@example.net")
    made.rcpt(b"latin\xe9@example.org", orcpt="utf-8;bücher@example.org")
    deliver(server, made, 1, "Subject: ü\r\n\r\n".encode())
    mail, rcpt = server.sessions[0].commands[1:3]
    assert mail == "MAIL FROM:<bücher@example.net> SIZE=15 SMTPUTF8 BODY=8BITMIME".encode()
    assert rcpt == b"RCPT TO:<latin\xe9@example.org> ORCPT=utf-8;" + "bücher@example.org".encode()
    with SmtpServer("SIZE") as plain:
        with pytest.raises(DeliveryFailed, match="SMTPUTF8"):
            deliver(plain, made, 1)
        with pytest.raises(DeliveryFailed, match="8BITMIME"):
            deliver(plain, envelope(), 1, b"\xff\r\n")
        assert all(each.commands[1:] in ([], [b"QUIT"]) for each in plain.sessions)


@pytest.mark.parametrize("message", [b"", b"no end", b"a\n.\nb\r\n", b"a\rb\r\n", b"a\r\n.\n\r\n"])
def test_messages_with_bare_cr_or_lf_are_not_sent(server: SmtpServer, message: bytes) -> None:
    with pytest.raises(DeliveryFailed, match=r"CRLF|last line"):
        deliver(server, envelope(), 1, message)
    assert server.sessions == []


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        ("MAIL", "550 5.7.1 no"),
        ("RCPT", "450 4.2.0 later"),
        ("RCPT", ""),
        ("DATA", "451 no"),
        (".", "554 5.7.1 spam"),
        (".", "452 4.3.1 full"),
        ("MAIL", "353 what"),
    ],
)
def test_smtp_rejection_raises_delivery_failed(server: SmtpServer, command: str, answer: str) -> None:
    server.answers[command] = answer
    with pytest.raises(DeliveryFailed, match=answer[:3] or "not accept"):
        deliver(server, envelope(), 1)
    assert server.taken == [] or command == "."


def test_lost_reply_to_end_of_data_raises_outcome_unknown(server: SmtpServer) -> None:
    server.answers["."] = ""
    with pytest.raises(OutcomeUnknown, match="did not say"):
        deliver(server, envelope(), 1)


def test_delivery_is_aborted_after_its_deadline(server: SmtpServer) -> None:
    with pytest.raises(DeliveryFailed, match="took too long"):
        deliver(server, envelope(), 1, left=0.0)
    assert server.taken == []


def test_refused_connection_raises_delivery_failed() -> None:
    def refuse() -> smtplib.SMTP:
        raise ConnectionRefusedError("nobody there")

    made = envelope()
    with pytest.raises(DeliveryFailed, match="nobody there"):
        SmtpDelivery(refuse)(made, made.recipients[0], MESSAGE, lambda: LONG)


LINES = st.lists(st.binary(max_size=30).map(lambda line: line.replace(b"\r", b".").replace(b"\n", b".")), min_size=1)


@pytest.mark.slow
@settings(max_examples=30)
@given(LINES)
def test_arbitrary_message_content_is_sent_unchanged(lines: list[bytes]) -> None:
    message = b"".join(line + b"\r\n" for line in lines)
    with SmtpServer() as server:
        deliver(server, envelope(), 1, message)
        stuffed = server.sessions[0].data.removesuffix(b".\r\n")
        received = [line.removeprefix(b".") for line in stuffed.split(b"\r\n")]
        assert b"\r\n".join(received) == message


@pytest.mark.parametrize("command", ["MAIL", "RCPT", "."])
def test_any_2xx_reply_counts_as_success(server: SmtpServer, command: str) -> None:
    server.answers[command] = "252 fine"
    assert deliver(server, envelope(), 1).startswith("2")
    assert len(server.taken) == 1


def test_garbled_reply_to_end_of_data_raises_outcome_unknown(server: SmtpServer) -> None:
    server.answers["."] = "queued"
    with pytest.raises(OutcomeUnknown):
        deliver(server, envelope(), 1)


def test_smtp_end_of_data_timeout_is_ten_minutes(server: SmtpServer) -> None:
    smtp, made = server.connect(), envelope()
    connection = smtp.sock
    SmtpDelivery(lambda: smtp)(made, made.recipients[0], MESSAGE, lambda: LONG)
    assert connection is not None
    assert connection.gettimeout() == 600


def test_smtputf8_is_requested_only_if_an_address_or_header_needs_it() -> None:
    made = Envelope("a@example.net", smtputf8=True)
    made.rcpt("b@example.org")
    made.rcpt("ü@example.org")
    with SmtpServer("8BITMIME") as server:
        deliver(server, made, 1, "Subject: u\r\n\r\nü\r\n".encode())
        assert server.taken[0].commands[1] == b"MAIL FROM:<a@example.net> BODY=8BITMIME"
        for number, message in ((1, "Subject: ü\r\n\r\n".encode()), (2, MESSAGE)):
            with pytest.raises(DeliveryFailed, match="SMTPUTF8"):
                deliver(server, made, number, message)


def test_spam_header_is_renamed_only_when_delivering_to_postfix(server: SmtpServer) -> None:
    made = envelope()
    for delivery in (SmtpDelivery, PostfixDelivery):
        delivery(server.connect)(made, made.recipients[0], b"X-Spam: Yes\r\n", lambda: LONG)
    assert [each.data for each in server.sessions] == [b"X-Spam: Yes\r\n.\r\n", b"X-Released-Spam: Yes\r\n.\r\n"]


@pytest.mark.parametrize(
    ("sender", "was_declared", "offered", "parameters"),
    [
        ("jörg@example.net", False, "SMTPUTF8", ""),
        ("jörg@example.net", False, "HELP", ""),
        ("jörg@example.net", True, "SMTPUTF8", " SMTPUTF8"),
        ("jörg@example.net", True, "HELP", ""),
        ("a@example.net", True, "SMTPUTF8", " SMTPUTF8"),
    ],
)
def test_smtputf8_flag_is_forwarded_to_postfix(sender: str, was_declared: bool, offered: str, parameters: str) -> None:
    made = Envelope(sender, smtputf8=was_declared)
    made.rcpt("b@example.org")
    with SmtpServer(offered) as server:
        PostfixDelivery(server.connect)(made, made.recipients[0], "\r\nü\r\n".encode(), lambda: LONG)
        assert server.taken[0].commands[1].decode() == f"MAIL FROM:<{sender}>{parameters}"
