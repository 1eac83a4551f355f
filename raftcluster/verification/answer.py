"""A member's answer to a verification: its frames on the wire, and the result assembled from them.

{"armed": true}
    The member is waiting for the mark's entry.
{"index"}
    The member has applied that entry and taken an image of its tables.
{"table", "ranges": [[last key or nil, rows, SHA-256], ...]}
    First round: the digests of each table, in order.
{"range", "rows": [[key, first half of the value's SHA-256], ...]}
    Second round: the rows of each requested range, which is identified by its number.
{"entries", "troubles": [[where, key or nil, text], ...], "more"}
    The last frame: the number of intact log entries, and any damage that was found.
{"error"}
    May be sent instead of any other frame, and explains why there is no answer.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import FrameError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.limits import MIB
from raftcluster.storage.digest import Range, Ranges

VERIFY_BYTES: Final = 64 * MIB
"""Maximum total size of one member's answer. The digests of ten million rows take 3 MB."""


TABLES: Final = "tables"
"""The value of `Trouble.where` if the tables could not be read to the end."""
LOG: Final = "log"
DIGEST_BYTES: Final = 32
ROW_DIGEST_BYTES: Final = 16
_ITEM_BYTES: Final = 16
"""Approximate overhead per list item in bytes, which counts toward `VERIFY_BYTES`."""


class KeyRange(NamedTuple):
    """The keys of `table` with after < key <= last. If `last` is None, the range extends to the end of the table."""

    table: str
    after: bytes
    last: bytes | None

    def holds(self, key: bytes) -> bool:
        """Return True if the range contains the key."""
        return self.after < key and (self.last is None or key <= self.last)


class Trouble(NamedTuple):
    """A problem found in a member's stored data: its location, the row's key if known, and a description."""

    where: str
    """A table's name, `TABLES` or `LOG`."""
    key: bytes | None
    text: str


@dataclass
class Answer:
    """One member's answer in one round of a verification."""

    index: int = 0
    tables: dict[str, list[Range]] = field(default_factory=dict)
    rows: dict[int, dict[bytes, bytes]] = field(default_factory=dict)
    """Digests of the rows' values, by the number of the requested range and then by key."""
    entries: int = 0
    problems: list[Trouble] = field(default_factory=list)
    more: int = 0
    """Number of further problems that are not listed in `problems`."""
    is_complete: bool = False
    _bytes: int = 0

    @property
    def count(self) -> int:
        """The total number of rows reported so far, in all tables."""
        return sum(each.rows for ranges in self.tables.values() for each in ranges)

    def ranges(self, table: str) -> list[Range]:
        """Return the ranges of a table. A table without rows has one empty range, or none if it could not be read."""
        is_unread = any(each.where == TABLES for each in self.problems)
        return self.tables.get(table, [] if is_unread else [Ranges().end()])

    def add(self, frame: Value) -> None:
        """Add one frame to the answer.

        Raises:
            FrameError: The frame is malformed, or the answer is too large.
            Unavailable: The frame reports an error on the member.
        """
        match frame:
            case {"error": str(text)}:
                raise Unavailable(text[: limits.KIB])
            case {"armed": True}:
                pass
            case {"index": int(index)}:
                self.index = index
            case {"table": str(table), "ranges": [*ranges]}:
                self.tables.setdefault(table, []).extend(map(self._parse_range, ranges))
            case {"range": int(number), "rows": [*rows]}:
                self.rows.setdefault(number, {}).update(map(self._parse_row, rows))
            case {"entries": int(entries), "troubles": [*problems], "more": int(more)}:
                self.entries = entries
                self.more = more
                self.is_complete = True
                self.problems = [self._parse_problem(each) for each in problems]
            case _:
                raise _malformed("answer")

    def _parse_range(self, value: Value) -> Range:
        match value:
            case [bytes() | None as last, int(rows), bytes(digest)] if rows >= 0 and len(digest) == DIGEST_BYTES:
                self._count_bytes(len(last or b"") + DIGEST_BYTES)
                return Range(last, rows, digest)
        raise _malformed("range")

    def _parse_row(self, value: Value) -> tuple[bytes, bytes]:
        match value:
            case [bytes(key), bytes(digest)] if len(digest) == ROW_DIGEST_BYTES:
                self._count_bytes(len(key) + ROW_DIGEST_BYTES)
                return key, digest
        raise _malformed("row")

    def _parse_problem(self, value: Value) -> Trouble:
        match value:
            case [str(where), bytes() | None as key, str(text)]:
                self._count_bytes(len(where) + len(key or b"") + len(text))
                return Trouble(where, key, text)
        raise _malformed("problem report")

    def _count_bytes(self, size: int) -> None:
        self._bytes += size + _ITEM_BYTES
        if self._bytes > VERIFY_BYTES:
            raise FrameError(f"more than {VERIFY_BYTES} bytes of digests", subject="verify")


def _malformed(what: str) -> FrameError:
    return FrameError(f"a malformed {what}", subject="verify")
