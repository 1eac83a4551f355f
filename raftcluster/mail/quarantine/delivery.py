"""Delivery of a released message to an SMTP server, with the captured envelope. RFC 5321, 1652, 1870, 3461, 6531.

Each recipient gets its own transaction, so the server's answer applies to that recipient only. The message is sent byte
for byte, with dot-stuffing (RFC 5321, 4.5.2). A message with a bare CR or LF cannot be sent unchanged, and fails. The
server should not filter the message again. `serve --quarantine` uses `PostfixDelivery`, which also renames the filter's
mark.

    node.quarantine.attach(key, read, SmtpDelivery(lambda: smtplib.SMTP("127.0.0.1", 10026, timeout=30)))

The server cannot have accepted the message before its last line is sent, so an earlier error is `DeliveryFailed`. After
that line, the delivery waits ten minutes for the answer, regardless of the connection's timeout. A lost or garbled
answer is `OutcomeUnknown`.
"""

import re
import smtplib
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.errors import OutcomeUnknown
from raftcluster.mail.quarantine.attachment import Deliver as Deliver
from raftcluster.mail.quarantine.deferral import DeliveryDeferred
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.marks import header_of, with_marks_renamed
from raftcluster.mail.quarantine.rules import DeliveryFailed

QUARANTINE_REPLY_SECONDS: Final = 600.0
"""Timeout for the reply to the final dot (RFC 5321, 4.5.3.2.6). It is long because giving up causes duplicates."""


_UNPRINTABLE: Final = re.compile(r"\+(?:[0189A-F].|7F)")
"""Matches the xtext of a character outside of printable ASCII."""
BARE: Final = re.compile(rb"(?<!\r)\n|\r(?!\n)")
_BLOCK: Final = 256 * 1024


class _Declarations(NamedTuple):
    """The extensions that the MAIL command declares for a message: SMTPUTF8 and BODY=8BITMIME."""

    smtputf8: bool
    eight_bit: bool


class SmtpDelivery:
    """Delivers released messages to an SMTP server. Pass it to `Quarantine.attach`.

        deliver = SmtpDelivery(lambda: smtplib.SMTP("127.0.0.1", 10026, timeout=30))

    Each recipient gets its own connection, and the message is sent byte for byte. The server should not filter it
    again. May be called from any thread.
    """

    def __init__(self, connect: Callable[[], smtplib.SMTP]) -> None:
        """Create a delivery. It connects only when a message is released.

        Args:
            connect: A function that opens a connection, with TLS and authentication if needed. The connection's timeout
                should be at most half the duration of a claim. The function may raise `OSError` and
                `smtplib.SMTPException`.
        """
        self._connect = connect

    def __call__(self, envelope: Envelope, recipient: Recipient, message: bytes, left: Callable[[], float]) -> str:
        """Send a message to one recipient. Called by `Quarantine.release`.

        Args:
            envelope: The captured envelope.
            recipient: The one recipient of the envelope who gets the message.
            message: The message, with CRLF at the end of each line.
            left: A function that returns the seconds left on the claim. If none are left, the message is not completed.

        Returns:
            The server's answer.

        Raises:
            DeliveryFailed: The server definitely did not accept the message.
            OutcomeUnknown: The whole message was sent, but the server's answer was lost or garbled.
        """
        if found := BARE.search(message):
            raise _malformed(f"the message has a line that does not end in CRLF, at byte {found.start()}")
        if not message.endswith(b"\r\n"):
            raise _malformed("the message's last line does not end in CRLF")
        try:
            smtp = self._connect()
        except (OSError, smtplib.SMTPException) as error:
            raise _deferred(f"cannot connect to the server: {error}") from error
        try:
            return _deliver(smtp, envelope, recipient, message, left, self._declarations)
        finally:
            with suppress(OSError, smtplib.SMTPException):
                smtp.putcmd("QUIT")  # The reply does not matter.
            smtp.close()

    def _declarations(
        self, smtp: smtplib.SMTP, envelope: Envelope, recipient: Recipient, message: bytes
    ) -> _Declarations:
        """Return the declarations that the RFCs require for the message.

        Raises `DeliveryFailed` if the server does not offer a required extension.
        """
        needs_utf8 = not (envelope.sender + recipient.address).isascii()
        if envelope.smtputf8:  # Clients also declare it for mail that any server can accept.
            needs_utf8 |= not header_of(message).isascii()
            needs_utf8 |= smtp.has_extn("smtputf8") and not recipient.orcpt.isascii()
        needed = _Declarations(smtputf8=needs_utf8, eight_bit=not message.isascii())
        for is_needed, extension in ((needed.smtputf8, "SMTPUTF8"), (needed.eight_bit, "8BITMIME")):
            if is_needed and not smtp.has_extn(extension):
                raise DeliveryFailed(
                    f"the server does not offer {extension}", subject="smtp", remedy="release it to another server"
                )
        return needed


class PostfixDelivery(SmtpDelivery):
    """Delivery that hands a message back to Postfix, which then treats it as if it had never been marked as spam."""

    def __call__(self, envelope: Envelope, recipient: Recipient, message: bytes, left: Callable[[], float]) -> str:
        """Send the message as `SmtpDelivery` does, but with the filter's marks renamed."""
        return super().__call__(envelope, recipient, with_marks_renamed(message), left)

    def _declarations(
        self, smtp: smtplib.SMTP, envelope: Envelope, recipient: Recipient, message: bytes
    ) -> _Declarations:
        """Declare SMTPUTF8 only if the client did, and require no extension from the server.

        Postfix accepts any bytes without a declaration. If SMTPUTF8 were declared although the client never did so,
        Postfix would bounce the message at a next hop that lacks SMTPUTF8, such as Dovecot.
        """
        return _Declarations(
            smtputf8=envelope.smtputf8 and smtp.has_extn("smtputf8"),
            eight_bit=not message.isascii() and smtp.has_extn("8bitmime"),
        )


def _deliver(
    smtp: smtplib.SMTP,
    envelope: Envelope,
    recipient: Recipient,
    message: bytes,
    left: Callable[[], float],
    declare: Callable[[smtplib.SMTP, Envelope, Recipient, bytes], _Declarations],
) -> str:
    try:
        smtp.ehlo_or_helo_if_needed()
        smtp.command_encoding = "latin-1"  # Latin-1 passes the bytes of addresses through unchanged.
        declared = declare(smtp, envelope, recipient, message)
        mail, rcpt = _parameters(smtp, envelope, recipient, len(message), declared)
        _check_reply(250, *smtp.docmd(" ".join([f"MAIL FROM:<{envelope.sender.decode('latin-1')}>", *mail])))
        _check_reply(250, *smtp.docmd(" ".join([f"RCPT TO:<{recipient.address.decode('latin-1')}>", *rcpt])))
        _check_reply(354, *smtp.docmd("DATA"))
        for block in _stuffed_blocks(message):
            smtp.send(block)
    except (OSError, smtplib.SMTPException) as error:
        raise _deferred(f"the server did not accept the message: {error}") from error
    if left() <= 0:
        raise _deferred("the delivery took too long and was aborted")
    try:
        smtp.send(b".\r\n")
        if smtp.sock is not None:
            smtp.sock.settimeout(QUARANTINE_REPLY_SECONDS)
        code, text = smtp.getreply()
        if code // 100 not in (2, 4, 5):
            raise smtplib.SMTPResponseException(code, text)
    except (OSError, smtplib.SMTPException) as error:
        raise OutcomeUnknown(
            f"the server did not say whether it accepted the message: {error}",
            subject="smtp",
            remedy="check its log before you release it again",
        ) from error
    return _check_reply(250, code, text)


def _stuffed_blocks(message: bytes) -> Iterator[bytes]:
    """Yield the message in dot-stuffed blocks. Avoids `re.sub`, which would allocate an object per line."""
    for begin in range(0, len(message), _BLOCK):
        before = message[begin - 1 : begin] if begin else b"\n"
        yield (before + message[begin : begin + _BLOCK]).replace(b"\n.", b"\n..")[1:]


def _parameters(
    smtp: smtplib.SMTP, envelope: Envelope, recipient: Recipient, size: int, declared: _Declarations
) -> tuple[list[str], list[str]]:
    """Return the parameters of MAIL and of RCPT that the server supports."""
    mail = [f"SIZE={size}"] if smtp.has_extn("size") else []
    mail += ["SMTPUTF8"] if declared.smtputf8 else []
    mail += ["BODY=8BITMIME"] if declared.eight_bit else []
    rcpt: list[str] = []
    if smtp.has_extn("dsn"):
        mail += [f"RET={envelope.ret}"] if envelope.ret else []
        # RFC 3461 (4.4) allows only printable characters, and Postfix would refuse the mail because of any other.
        mail += [f"ENVID={envelope.envid}"] if envelope.envid and not _UNPRINTABLE.search(envelope.envid) else []
        rcpt += [f"NOTIFY={recipient.notify}"] if recipient.notify else []
        if recipient.orcpt and (declared.smtputf8 or recipient.orcpt.isascii()):
            rcpt.append(f"ORCPT={recipient.orcpt.encode().decode('latin-1')}")
    return mail, rcpt


def _check_reply(wanted: int, code: int, text: bytes) -> str:
    """Return the server's reply as a string.

    Raises `DeliveryFailed` unless `code` has the same first digit as `wanted` (RFC 5321, 4.2).
    """
    reply = f"{code} {text.decode('utf-8', 'backslashreplace')}"
    if code // 100 != wanted // 100:
        kind = DeliveryDeferred if code // 100 == 4 else DeliveryFailed
        raise kind(f"the server did not accept the message: {reply}", subject="smtp", remedy="see the server's answer")
    return reply


def _deferred(problem: str) -> DeliveryDeferred:
    return DeliveryDeferred(problem, subject="smtp", remedy="release it again")


def _malformed(problem: str) -> DeliveryFailed:
    return DeliveryFailed(problem, subject="message", remedy="store messages exactly as SMTP transmitted them")
