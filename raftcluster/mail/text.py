"""Helpers that make sender-controlled strings safe to log and display."""

import re
from typing import Final

MAILLOG_TEXT: Final = 1_000
"""Maximum number of characters that are kept of a logged or displayed value."""

_INVISIBLE: Final = re.compile("[\u00ad\u061c\u200b\u200e\u200f\u2060-\u2064\ufeff]")
"""Invisible hints for line breaks and direction, which occur in ordinary mail and which mail clients do not show."""
_HARMFUL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u206f\ud800-\udfff\ufff9-\ufffb]")
"""Characters that control a terminal, end a line, or reorder the text after them."""


def cut(value: object) -> str:
    """Convert a value to a string of at most `MAILLOG_TEXT` characters.

    A falsy value, such as None or 0, becomes the empty string.
    """
    if type(value) is str and len(value) <= MAILLOG_TEXT:
        return value
    if not value:
        return ""
    text = value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
    return text[:MAILLOG_TEXT]


def cut_middle(text: str) -> str:
    """Shorten a text to `MAILLOG_TEXT` characters, and keep both its ends. A From header has its address at one."""
    half = (MAILLOG_TEXT - 3) // 2
    return text if len(text) <= MAILLOG_TEXT else f"{text[:half]} … {text[-half:]}"


def printable(given: str | bytes) -> str:
    """Truncate the text as `cut` does, and escape invalid bytes and unprintable characters."""
    return escape_unprintable(cut(given))


def escape_unprintable(text: str) -> str:
    """Replace each unprintable character with its escape sequence, as Python writes it."""
    return text if text.isprintable() else "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def readable(text: str) -> str:
    """Return a subject or a name as a mail client shows it, but with harmful characters escaped.

    Unlike `printable`, this keeps all kinds of spaces, the joiners used in scripts and emoji, and emoji that are newer
    than this Python version.
    """
    if text.isprintable():  # All the characters that are replaced below are unprintable.
        return text
    seen = _INVISIBLE.sub("", text).replace("\t", " ")
    return _HARMFUL.sub(lambda found: ascii(found[0])[1:-1], seen)
