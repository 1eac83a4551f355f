"""The header of a held message as text. Its sender wrote it: it may be malformed, and the caller must escape it."""

from __future__ import annotations

import re
from contextlib import suppress
from email.errors import MessageError
from email.header import decode_header
from typing import Final

from raftcluster.internal.limits import KIB

QUARANTINE_HEADER_BYTES: Final = 64 * KIB
"""This much of a message's header is read. It fits a frame when it is decoded."""


_FIELD: Final = re.compile(r"([!-9;-~]+)[ \t]*:(.*)", re.DOTALL)
_FOLD: Final = re.compile(r"\r\n[ \t]+")
_WORD: Final = r"=\?[^?\s]{1,40}\?[BbQq]\?[!->@-~]{0,998}\?="
_WORDS: Final = re.compile(rf"{_WORD}(?: {_WORD})*")


def read_headers(message: bytes) -> list[tuple[str, str]]:
    """The names and values in their order, unfolded, with the encoded words of RFC 2047 decoded."""
    header = (b"\r\n" + message[:QUARANTINE_HEADER_BYTES]).partition(b"\r\n\r\n")[0]
    lines = _FOLD.sub(" ", header.decode("utf-8", "backslashreplace")).split("\r\n")
    return [(found[1], _WORDS.sub(_decoded, found[2].strip())) for found in map(_FIELD.fullmatch, lines) if found]


def _decoded(words: re.Match[str]) -> str:
    with suppress(MessageError, LookupError, ValueError):
        text = "".join(part.decode(charset or "ascii", "replace") for part, charset in decode_header(words[0]))
        return text.encode("utf-8", "backslashreplace").decode()  # UTF-7 can encode lone surrogates.
    return words[0]


def header_end(message: bytes) -> int:
    """Return the position of the empty line that ends the header, or the length of a message that has none."""
    if message.startswith(b"\r\n"):
        return 0
    for empty_line in (b"\r\n\r\n", b"\n\n"):
        if (position := message.find(empty_line)) >= 0:
            return position
    return len(message)
