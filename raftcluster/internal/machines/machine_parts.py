"""Pure helpers shared by state machines: counters in the `state` table, field validation, and rejections."""

import re
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.error_classes import with_code
from raftcluster.internal.utf8 import truncate
from raftcluster.machine import ReadTables, Tables

STATE: Final = "state"
NUMBER: Final = Struct(">Q")
"""Encoding of a number in a key or value. It is big-endian, so that rows sort in numerical order."""
FIRST_BATCH_ROWS: Final = 4
LARGEST_BATCH_ROWS: Final = 128

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_./@-]*", re.ASCII)


def read_number(tables: ReadTables, name: bytes) -> int:
    """Return a counter from the `state` table, or 0 if it was never written."""
    row = tables.get(STATE, name)
    return 0 if row is None else int(NUMBER.unpack(row)[0])


def put_number(tables: Tables, name: bytes, number: int) -> None:
    """Write a counter to the `state` table."""
    tables.put(STATE, name, NUMBER.pack(number))


def milliseconds(seconds: float) -> int:
    """Convert seconds to the milliseconds used in commands. NaN and out-of-range values give -1, which is invalid."""
    return int(seconds * 1000) if abs(seconds) < limits.TIME_MS else -1


def is_name(name: Value, most: int) -> bool:
    """Return True if `name` is a valid name of at most `most` characters.

    It may contain ASCII letters, digits and `_ . / @ -`, and must start with a letter or digit.
    """
    return type(name) is str and len(name) <= most and _NAME.fullmatch(name) is not None


def check_text(what: str, text: Value, most: int, *, empty: bool = True) -> None:
    """Raise `Rejected` unless `text` is a string of at most `most` bytes in UTF-8.

    With `empty=False`, an empty string is rejected too.
    """
    try:
        fits = type(text) is str and (empty or bool(text)) and len(text.encode()) <= most
    except UnicodeEncodeError:
        fits = False
    if not fits:
        raise Rejected(f"{what} takes text of at most {most} bytes, not {text!a:.80}", subject=what)


def check_row(fields: Iterable[object], *types: type) -> None:
    """Raise `ValueError` unless the fields of a row have exactly these types."""
    if tuple(map(type, fields)) != types:
        raise ValueError("the row's fields are of other types")


def check_counter(name: bytes, value: bytes, *known: bytes) -> None:
    """Raise `ValueError` unless `name` is one of the `known` counters, and `value` is an encoded number."""
    if name not in known or len(value) != NUMBER.size:
        raise ValueError("there is no such counter")


def check_marker(value: bytes) -> None:
    """Raise `ValueError` unless `value` is empty, as it must be in a row that only consists of its key."""
    if value:
        raise ValueError("the row has a value")


def rejected(code: str, message: str, *, subject: str = "", remedy: str = "") -> Rejected:
    """Return a `Rejected` error with the given stable `code`."""
    return with_code(Rejected, code, message, subject=subject, remedy=remedy)


TEXT_BYTES = (100, 1_200, 400, 800)
"""Maximum lengths of a stored rejection's code, message, subject and remedy, in bytes of UTF-8."""


def stored_texts(error: RaftclusterError) -> list[str]:
    """Return the code, message, subject and remedy of a rejection as the cluster stores them.

    They may quote a whole command, so they are truncated to `TEXT_BYTES` and made encodable.
    """
    texts = (error.code, error.message, error.subject, error.remedy)
    return [truncate(str(text), most) for text, most in zip(texts, TEXT_BYTES, strict=True)]


def scan_lazily(
    tables: ReadTables, table: str, start: bytes, stop: bytes | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """Yield a range of rows in order, fetching few more than the caller takes. A row can have hundreds of kilobytes."""
    batch = FIRST_BATCH_ROWS
    while True:
        rows = tables.scan(table, start, stop, limit=batch)
        yield from rows
        if len(rows) < batch:
            return
        start = rows[-1][0] + b"\0"
        batch = min(2 * batch, LARGEST_BATCH_ROWS)
