"""Checks and prepares a message that a program passes to `Quarantine.hold`. This module is pure."""

from __future__ import annotations

# Only `to_stored` uses it, which runs in the node.
__lazy_modules__ = ["raftcluster.mail.quarantine.verdict"]

from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import invalid
from raftcluster.internal.utf8 import truncate
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.rules import check_envelope
from raftcluster.mail.quarantine.verdict import read_verdict
from raftcluster.mail.text import cut

_CRLF: Final = b"\r\n"
_MALWARE_FIELD: Final = b"X-Virus-Status: Infected\r\n"


def check_arguments(envelope: object, message: object) -> None:
    """Raise `Rejected` unless the message can be held. This comes first, so that no file is written in vain."""
    if not isinstance(envelope, Envelope):
        raise invalid("envelope", envelope, "give a raftcluster.Envelope")
    check_envelope(envelope.values())
    if not isinstance(message, bytes | bytearray):
        # The error does not quote the message, which is confidential.
        raise Rejected(f"a message is bytes, not {type(message).__name__}", subject="message", remedy="give its bytes")
    check_message_size(len(message))


def to_text(remark: object) -> str:
    """Return any value that is only for people to read, such as a reason, as text that a record or a log accepts.

    A remark must not fail the work, because the caller of `hold` answers `Rejected` by bouncing the mail.
    """
    return truncate(remark if type(remark) is str else cut(remark), limits.QUARANTINE_REASON_BYTES)


def check_message_size(size: int) -> None:
    """Raise `Rejected` if a message of `size` bytes is too large."""
    if size > limits.QUARANTINE_MESSAGE_BYTES:
        text = f"the message has {size} bytes, but the limit is {limits.QUARANTINE_MESSAGE_BYTES}"
        raise Rejected(text, subject="message")


def to_stored(message: bytes | bytearray, *, malware: bool) -> bytes | bytearray:
    """Return the message as it would arrive by LMTP, so that SMTP can carry it at its release.

    Each line ends with CRLF, and a bare CR becomes a space, as in Postfix. Malware is marked in the header, where every
    release looks for it. Raises `Rejected` if the result is too large.
    """
    if not message.count(_CRLF) == message.count(b"\r") == message.count(b"\n"):
        message = message.replace(_CRLF, b"\n").replace(b"\r", b" ").replace(b"\n", _CRLF)
    if not message.endswith(_CRLF):
        message = message + _CRLF  # The caller's bytearray must not change.
    if malware and not read_verdict(bytes(message)).malware:
        message = _MALWARE_FIELD + message
    check_message_size(len(message))
    return message
