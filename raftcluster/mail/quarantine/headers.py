"""Decodes a held message's header as a mail client would. The sender controls the result, so callers must escape it.

The standard library's `email` module trusts charset labels, and therefore garbles a lot of mail that clients display
correctly. It also fails to decode a character that is split across two encoded words.
"""

import binascii
import codecs
import re
from collections.abc import Iterator
from contextlib import suppress
from encodings.aliases import aliases
from functools import cache
from itertools import groupby
from typing import Final

from raftcluster.internal.limits import KIB

QUARANTINE_HEADER_BYTES: Final = 64 * KIB
"""Maximum number of header bytes that are decoded, so that the result fits in a frame."""


_ANY_NAME: Final = rb"[!-9;-~]+"
_FOLD: Final = re.compile(rb"\r?\n[ \t]+")
_WORD: Final = re.compile(r"=\?([^?\s]{1,40})\?([BbQq])\?([ ->@-~\udc80-\udcff]{0,4000})\?=")
"""Matches an encoded word. Some clients leave raw bytes in it, which appear here as escaped surrogates."""
_WORDS: Final = re.compile(rf"{_WORD.pattern}(?:[ \t]*{_WORD.pattern})*")
_CHARSET: Final = re.compile(rb'^content-type[ \t]*:.*?charset="?([\w.:-]{1,40})', re.IGNORECASE | re.MULTILINE)
_NOT_BASE64: Final = re.compile(r"[^A-Za-z0-9+/]")

_WESTERN: Final = "cp1252"
_CODECS: Final = {*aliases.values(), "cp874", "koi8_u"}
"""The only codec names that are looked up, because Python caches every failed lookup forever."""
_LABELS: Final = {
    "iso_8859_8_i": "iso8859_8",
    "iso_8859_8_e": "iso8859_8",
    "iso_8859_6_i": "iso8859_6",
    "iso_8859_6_e": "iso8859_6",
    "windows_874": "cp874",
    "windows_31j": "cp932",
    "windows_949": "cp949",
    "unicode_1_1_utf_8": "utf_8",
}
"""Labels that browsers know and Python does not."""
_SUPERSETS: Final = {
    "ascii": _WESTERN,
    "latin_1": _WESTERN,
    "iso8859_9": "cp1254",
    "iso8859_11": "cp874",
    "tis_620": "cp874",
    "gb2312": "gb18030",
    "gbk": "gb18030",
    "euc_kr": "cp949",
    "shift_jis": "cp932",
    "big5": "cp950",
    "iso2022_jp": "iso2022_jp_ext",
}
"""Charsets that senders declare, mapped to the supersets that they really use and that mail clients decode with."""
_WINDOWS_JIS: Final = "raftcluster.windows-jis"
_ERROR_HANDLERS: Final = {"iso2022_jp_ext": _WINDOWS_JIS, "euc_jp": _WINDOWS_JIS}
"""Error handlers for the codecs whose supersets Python lacks."""


def read_headers(message: bytes, *names: str) -> list[tuple[str, str]]:
    """Return the header's fields in order, as (name, value) pairs. Values are unfolded and decoded (RFC 2047).

    If `names` are given, only those fields are returned. The names must be lowercase.
    """
    beginning = message[:QUARANTINE_HEADER_BYTES]
    header = _FOLD.sub(b" ", beginning[: header_end(beginning)])
    charset = None if header.isascii() else _CHARSET.search(header)  # Only raw bytes are read in it.
    label = charset[1].decode() if charset else ""
    return [(name.decode(), _text(value.strip(), label)) for name, value in _fields(names).findall(b"\n" + header)]


@cache
def _fields(names: tuple[str, ...]) -> re.Pattern[bytes]:
    """Return the pattern of the fields with these names, or of all. A literal line feed is found faster than `^`."""
    name = b"|".join(re.escape(each.encode()) for each in names) or _ANY_NAME
    return re.compile(rb"\n(%b)[ \t]*:(.*)" % name, re.IGNORECASE)


def header_end(message: bytes) -> int:
    """Return the header's length without its last line break, or the message's length if it has no empty line."""
    if message.startswith(b"\r\n"):
        return 0
    for empty_line in (b"\r\n\r\n", b"\n\n"):
        if (position := message.find(empty_line)) >= 0:
            return position
    return len(message)


def _text(value: bytes, body_label: str) -> str:
    """Decode a field. Raw bytes that are not UTF-8 are read in the body's character set, or else as cp1252."""
    field = value.decode("ascii", "surrogateescape")
    if field.isascii() and "=?" not in field:
        return field
    text, end = "", 0
    for words in _WORDS.finditer(field):
        text += _unencoded(value[end : words.start()], body_label) + "".join(_decoded(words[0]))
        end = words.end()
    text += _unencoded(value[end:], body_label)
    return text.encode("utf-8", "backslashreplace").decode()  # UTF-7 can encode lone surrogates.


def _unencoded(data: bytes, body_label: str) -> str:
    """Decode a part of a field that has no encoded words."""
    text = data.decode() if data.isascii() else _decode_strict(data, "utf_8", _codec(body_label))
    return data.decode(_WESTERN, "replace") if text is None else text


def _decoded(words: str) -> Iterator[str]:
    """Decode adjacent encoded words.

    Consecutive words in the same character set are joined first, because a character may be split across two words.
    """
    for codec, run in groupby(_WORD.finditer(words), key=lambda word: _codec(word[1])):
        data = b"".join(_bytes(word[2], word[3]) for word in run)
        text = _decode_strict(data, codec or "utf_8")
        if text is None:
            text = data.decode(codec or _WESTERN, _ERROR_HANDLERS.get(codec or "", "replace"))
        yield text


def _decode_windows_jis(error: UnicodeError) -> tuple[str, int]:
    """Decode a character that Windows has added to JIS X 0208, such as ①. Python has these only in cp932."""
    assert isinstance(error, UnicodeDecodeError)
    first = 0xA1 if error.encoding == "euc_jp" else 0x21
    place = [byte - first for byte in error.object[error.start : error.start + 2]]
    if len(place) < 2 or not all(0 <= each < 94 for each in place):
        return "\ufffd", error.end
    # Shift JIS has two rows of 94 characters for each lead byte, and a gap in the range of either byte.
    lead, trail = divmod(94 * place[0] + place[1], 2 * 94)
    shifted = bytes([lead + (0x81 if lead < 0x1F else 0xC1), trail + (0x40 if trail < 0x3F else 0x41)])
    return _decode_strict(shifted, "cp932") or "\ufffd", error.start + 2


codecs.register_error(_WINDOWS_JIS, _decode_windows_jis)


def _bytes(encoding: str, text: str) -> bytes:
    if encoding in "Qq":
        return binascii.a2b_qp(text.encode("ascii", "surrogateescape"), header=True)
    digits = _NOT_BASE64.sub("", text)
    return binascii.a2b_base64((digits[:-1] if len(digits) % 4 == 1 else digits) + "==")


def _decode_strict(data: bytes, *candidates: str | None) -> str | None:
    """Decode `data` with the first of the codecs in which it is valid, or return None."""
    for codec in filter(None, candidates):
        with suppress(UnicodeError):
            return data.decode(codec)
    return None


def _codec(label: str) -> str | None:
    """Return Python's codec for a charset label, or None if there is none. A language suffix after `*` is ignored."""
    name = re.sub(r"[-:.]", "_", label.partition("*")[0].lower()).removeprefix("x_")
    name = _LABELS.get(name) or aliases.get(name, name)
    if name not in _CODECS:
        return None
    try:
        b"\0\0\0\0".decode(name, "replace")  # Rejects codecs that do not produce text, such as zlib.
    except LookupError:
        return None
    return _SUPERSETS.get(name, name)
