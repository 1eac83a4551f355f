"""Rules for the names and the text of shared files, and their encoding as configuration keys and values."""

__lazy_modules__ = ["raftcluster.internal.text_files"]

import re
import zlib
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from raftcluster.codec import Value
from raftcluster.config import limits as config_limits
from raftcluster.config.history import SHARED_FILE_NAME
from raftcluster.config.rules import shared_key
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.text_files import not_text, to_text
from raftcluster.mail.files import limits

FILE_PACKED_BYTES: Final = config_limits.CONFIG_VALUE_BYTES - 8
"""Maximum size of a compressed file. It must fit in a configuration value, along with the encoding's header."""


PREFIX: Final = "files/"
PATTERNS: Final = ("cidr", "pcre", "regexp")
"""Extensions of pattern files, which Postfix reads without an index. Each is also the name of the table type."""
_NAME: Final = re.compile(rf"[a-z0-9][a-z0-9_-]{{0,99}}\.(?:table|txt|{'|'.join(PATTERNS)})")
_NOT_UTF8: Final = re.compile(r"^.*[\udc80-\udcff].*", re.MULTILINE)
"""Matches a stored line that is not UTF-8, which is Windows-1252. `put` of 0.2 stored compressed bytes unconverted."""


def is_name(name: str) -> bool:
    """Return whether `name` is a valid name for a shared file.

    Paths are invalid, and so are the names of index files, whose content Postfix would trust.
    """
    return bool(_NAME.fullmatch(name))


def is_file_key(key: str) -> bool:
    """Return whether a key or an override is reserved for a shared file. The file's name may still be invalid."""
    return re.match(PREFIX + SHARED_FILE_NAME, shared_key(key)) is not None


def to_key(name: str) -> str:
    """Return the configuration key of a file. Raises `Rejected` if the name is invalid."""
    if not is_name(name):
        remedy = "use up to 100 of a-z 0-9 _ - and one of the endings .table .cidr .pcre .regexp .txt"
        raise Rejected(f"{name!a:.120} is not a valid name for a shared file", subject="name", remedy=remedy)
    return PREFIX + name


def with_line_feeds(text: str) -> str:
    """Return a text whose lines end with LF, without the end-of-file marker of DOS.

    Stored values may have that marker, or the CR CR LF of a file that was converted twice. Every release must write the
    same file for them.
    """
    # A regular expression would take 200 bytes of memory per match.
    return text.removesuffix("\x1a").replace("\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")


def clean(name: str, text: str) -> str:
    """Return a decoded text as the hosts write it: without byte order marks, and with LF after its last line.

    Raises `Rejected` if it contains U+FFFD. Hosts of earlier releases apply the same rules, and must agree.
    """
    text = text.replace("\ufeff", "")
    if (at := text.find("\ufffd")) >= 0:
        number = text.count("\n", 0, at) + 1
        fault = f"{name}, line {number}: it has U+FFFD, which stands for a character that was lost"
        remedy = r"correct it; to match U+FFFD itself, write \xEF\xBF\xBD in a file that ends in .pcre"
        raise Rejected(fault, subject=name, remedy=remedy)
    return text if not text or text.endswith("\n") else f"{text}\n"


def pack(name: str, text: str) -> bytes:
    """Compress a text into a configuration value. Raises `Rejected` if it is too large."""
    packed = zlib.compress(text.encode())
    if len(packed) > FILE_PACKED_BYTES:
        fault = f"{name} has {len(packed)} bytes when compressed, more than {FILE_PACKED_BYTES}"
        raise Rejected(fault, subject=name, remedy="split it: Postfix accepts a list of tables")
    return packed


def unpack(name: str, value: Value) -> str:
    """Return the text of a value that `pack` created, or that `config set` stored as a string.

    Raises `Rejected` for any other value.
    """
    text = to_text(inflate(name, value), name, "surrogateescape", is_verbatim=True)
    text = with_line_feeds(text).replace("\ufeff", "")
    if "\0" in text:
        raise not_text(name, text.count("\n", 0, text.index("\0")) + 1)
    if not text.isascii():
        text = _NOT_UTF8.sub(lambda line: line[0].encode(errors="surrogateescape").decode("cp1252", "replace"), text)
    return clean(name, text)


def with_text(name: str, version: Mapping[str, Value]) -> dict[str, Value]:
    """Return the fields of a stored version, with its `text` in place of the compressed `value`."""
    fields = {field: value for field, value in version.items() if field != "value"}
    return {**fields, "text": unpack(name, version["value"])}


def inflate(name: str, value: Value) -> bytes:
    """Return the bytes of a string or of a zlib-compressed value.

    Raises `Rejected` for any other value, and for one that decompresses to more than `limits.FILE_BYTES`.
    """
    if isinstance(value, str):
        return value.encode()
    stream = zlib.decompressobj()
    with suppress(zlib.error, TypeError):
        content = stream.decompress(value, limits.FILE_BYTES + 1)
        if stream.eof and len(content) <= limits.FILE_BYTES:
            return content
    fault = f"{name} does not contain text of at most {limits.FILE_BYTES // core_limits.MIB} MiB"
    raise Rejected(fault, subject=name, remedy="store it with `raftcluster files put`")
