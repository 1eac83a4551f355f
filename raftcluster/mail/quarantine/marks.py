"""Spam marks, the header fields by which filters flag a message, and their renaming on release.

Sieve rules and mail clients file a marked message in Junk. On release, `X-Spam: Yes` is therefore renamed to
`X-Released-Spam: Yes`, which no such rule matches, but which still shows the filter's verdict. No other byte of the
message changes.

A field that a DKIM or ARC signature covers keeps its name, because renaming it would break the signature. A signature
that lists a name n times covers the last n fields of that name in the header (RFC 6376, 5.4.2).

This module is pure: it uses no clock and does no input or output.
"""

import re
from collections import Counter
from typing import Final

_ANY_VALUE: Final = re.compile(b"")
_YES: Final = re.compile(rb"\s*(?:yes|true|spam)", re.IGNORECASE)
_MARKS: Final = {
    b"x-spam": _YES,
    b"x-spam-flag": _YES,
    b"x-spam-status": _YES,
    b"x-bogosity": _YES,
    b"x-dspam-result": _YES,
    b"x-rspamd-action": re.compile(rb"\s*(?:add|rewrite|reject|quarantine)", re.IGNORECASE),
    b"x-spam-level": _ANY_VALUE,
    b"x-spam-score": _ANY_VALUE,
    b"x-spam-bar": _ANY_VALUE,
    b"x-spamd-bar": _ANY_VALUE,
    b"x-spamd-result": _ANY_VALUE,
    b"x-rspamd-score": _ANY_VALUE,
}
"""Field names, each with a pattern for the start of the values that count as marks.

A score is always a mark, since each site's rules have their own threshold.
"""
_INSERTED: Final = b"Released-"
"""The text inserted after the `X-` of a mark's name."""

_FIELD: Final = re.compile(rb"^(%b)[ \t]*:" % b"|".join(_MARKS), re.IGNORECASE | re.MULTILINE)
_SIGNATURE: Final = re.compile(
    rb"^(?:dkim|arc-message)-signature[ \t]*:(.*?)(?:\n(?![ \t])|\Z)", re.IGNORECASE | re.MULTILINE | re.DOTALL
)
_SIGNED_NAMES: Final = re.compile(rb"(?:^|;)\s*+h\s*+=([^;]*)")
_NAME: Final = re.compile(rb"[^:\s]+")


def with_marks_renamed(message: bytes) -> bytes:
    """Return the message with `X-Released-` in place of the `X-` of each mark that no signature covers."""
    header = header_of(message)
    unsigned = Counter(field[1].lower() for field in _FIELD.finditer(header)) - _signed_fields(header)
    renamed = bytearray()
    copied = 0
    for field in _FIELD.finditer(header):
        name = field[1].lower()
        unsigned[name] -= 1
        if unsigned[name] >= 0 and _MARKS[name].match(header, field.end()):
            place = field.start() + len(b"X-")
            renamed += header[copied:place] + _INSERTED
            copied = place
    return b"".join([renamed, memoryview(message)[copied:]]) if renamed else message


def header_of(message: bytes) -> bytes:
    """Return everything before the first empty line, without copying the body."""
    if message.startswith(b"\r\n"):
        return b""
    end = message.find(b"\r\n\r\n")
    return message if end < 0 else message[:end]


def _signed_fields(header: bytes) -> Counter[bytes]:
    """Return, for each mark name, how many fields of that name are covered by some signature."""
    most = Counter[bytes]()
    for signature in _SIGNATURE.finditer(header):
        if listed := _SIGNED_NAMES.search(signature[1]):
            names = (each[0].lower() for each in _NAME.finditer(listed[1]))
            most |= Counter(name for name in names if name in _MARKS)
    return most
