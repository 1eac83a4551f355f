"""Reads and writes the rows of a replicated object, in the format that `row_format` describes.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from struct import Struct
from typing import Any, ClassVar, Final, NamedTuple

from raftcluster.codec import pack, unpack
from raftcluster.internal import limits
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.backward_scan import scan_back
from raftcluster.internal.machines.key_ranges import GAP_ROWS
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.internal.machines.row_index import RowIndex, row_index
from raftcluster.machine import Tables
from raftcluster.objects.expiries import ExpiryIndex
from raftcluster.objects.gaps import Gaps
from raftcluster.objects.keys import decode_key
from raftcluster.objects.row_format import (
    AFTER_LASTING_ROWS,
    CHANGES,
    DUE_TIME_IN_ROW,
    EXPIRY,
    EXPIRY_IN_ROW,
    FACTS,
    HEAD,
    NEVER,
    ROWS,
)
from raftcluster.objects.snapshots import RowHistory, Span

OBJECT_CHANGES: Final = 10_000
"""Maximum number of changes retained per watched table for lagging readers. Must be the same on all nodes."""
OBJECT_CHANGE_BYTES: Final = 16 * MIB
"""Maximum total size of a watched table's retained changes. Must be the same on all nodes."""
OBJECT_SWEEP_ROWS: Final = 1_000
"""Maximum number of rows that one sweep command examines. Must be the same on all nodes.

The limit keeps the command down to a few milliseconds.
"""
OBJECT_PAGE_BYTES: Final = 1 * MIB
"""Size limit for a page of rows, so that it fits in a worker's frame. The row that crosses the limit is included."""

Page = tuple[list[tuple[bytes, bytes]], bytes | None]
"""A list of (key, row) pairs, and the position at which the scan continues.

The position is the `start` of the next page, or the `stop` of the next page in a backward scan. It is None on the last
page.
"""

_COUNTS: Final = Struct(">QQQQ")
_NO_COUNTS: Final = bytes(_COUNTS.size)


class _Counts(NamedTuple):
    """The counters stored for one table."""

    rows: int
    """The number of rows, including expired ones that have not been removed yet."""
    first_change: int
    """The number of the oldest retained change, or 0 if the table has never been watched."""
    last_change: int
    """The number of the newest change."""
    change_bytes: int
    """The total size of the retained changes."""


def table_prefix(name: str) -> bytes:
    """Return the prefix of the stored keys of the table `name`."""
    return name.encode() + b"\0"


class ObjectRows:
    """Access to the stored rows of one replicated object at a fixed cluster time. Not thread-safe."""

    __slots__ = ("_history", "_unwatched", "tables", "time")

    _is_command: ClassVar[bool] = False

    def __init__(self, tables: Any, time: int) -> None:
        self.tables: Tables = tables
        """The stored tables. In a read they are only `ReadTables`, and the methods that write must not be called."""
        self.time = time
        # Prefixes of tables known to be unwatched, where replacing a row does not affect the counts.
        self._unwatched: set[bytes] = set()
        # None until the first `snapshot`, because most commands do not iterate.
        self._history: RowHistory | None = None

    # ---- reading

    def get(self, key: bytes) -> bytes | None:
        """Return the row of `key`, or None if there is none or it has expired."""
        row = self.tables.get(ROWS, key)
        return None if row is None or (row >= AFTER_LASTING_ROWS and self.has_expired(row)) else row

    def has_expired(self, row: bytes) -> bool:
        """Return whether the stored row has expired."""
        expiry: int = HEAD.unpack_from(row)[0]
        return 0 < expiry <= self.time

    def page(self, start: bytes, stop: bytes, limit: int) -> Page:
        """Return one page of the rows with start <= key < stop.

        Scans up to `limit` rows, or fewer if they are large, and omits expired ones. A page may therefore be empty even
        though it is not the last.
        """
        return self._page(start, stop, limit, reverse=False)

    def page_back(self, start: bytes, stop: bytes, limit: int) -> Page:
        """Like `page`, but scan backward from the end of the range, so that the last row comes first."""
        return self._page(start, stop, limit, reverse=True)

    def _page(self, start: bytes, stop: bytes, limit: int, *, reverse: bool) -> Page:
        """Fill a page from the stretches between the gaps. A gap counts as `GAP_ROWS` rows toward the limit.

        A page does not end at a gap, because each page may cost a handle a round trip to the leader.
        """
        limit = min(limit, limits.OBJECT_PAGE_ROWS)
        room = OBJECT_PAGE_BYTES
        gaps = self._gaps()
        page: list[tuple[bytes, bytes]] = []
        while True:
            first, end = start, stop
            if gaps:
                first, gap = gaps.last_stretch(stop) if reverse else gaps.first_stretch(start)
                first, end = max(first, start), stop if gap is None else min(gap, stop)
            if first >= end:
                return page, None
            if reverse:
                found = scan_back(self.tables, ROWS, first, end, limit)
            else:
                found = self.tables.scan(ROWS, first, end, limit)
            examined = _cut_to_page(found, room)
            is_complete = len(examined) == len(found) < limit
            if reverse:
                stop = first if is_complete else examined[-1][0]
                page += reversed(self._live_rows(stop, end, examined[::-1]))
            else:
                start = end if is_complete else examined[-1][0] + b"\0"
                page += self._live_rows(first, start, examined)
            if is_complete and start == stop:
                return page, None
            limit -= len(examined) + GAP_ROWS
            if is_complete:
                room -= sum(len(key) + len(row) for key, row in examined)
            if not is_complete or limit <= 0 or room <= 0:
                return page, stop if reverse else start

    def snapshot(self, spans: Iterator[Span], first: bytes, end: bytes, reverse: bool) -> Iterator[Span]:
        """Return the lazily read `spans` of a table, without the effect of writes that follow the first read."""
        if self._history is None:
            self._history = RowHistory()
        return self._history.snapshot(spans, first, end, reverse)

    def _live_rows(self, start: bytes, stop: bytes, stored: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Return the unexpired ones of all `stored` rows with start <= key < stop, and learn the gaps among them."""
        alive = []
        for key, row in stored:
            expiry, _, _ = HEAD.unpack_from(row)
            if not 0 < expiry <= self.time:
                alive.append((key, row))
        has_expired_rows = len(alive) < len(stored)
        if (has_expired_rows or not stored) and (gaps := self._gaps(create=has_expired_rows)):
            gaps.learn(start, stop, stored, self.time)
        return alive

    def _gaps(self, *, create: bool = False) -> Gaps | None:
        """Return the gaps that a scan may skip now, or None if there are none."""
        index = row_index(self.tables, ROWS, ExpiryIndex)
        if index is None or not (index.gaps or create) or self._has_fixed_pages():
            return None
        gaps = index.gaps.setdefault(self._is_command, Gaps()) if create else index.gaps.get(self._is_command)
        return gaps if gaps is not None and gaps.since <= self.time else None

    def _has_fixed_pages(self) -> bool:
        """Return whether a result may depend on where a page ends, which must then be the same on all nodes."""
        return False

    def count(self, prefix: bytes) -> int:
        """Return the number of a table's unexpired rows."""
        kept = row_index(self.tables, ROWS, ExpiryIndex)
        index = kept or ExpiryIndex()
        with index.counting:
            expired = index.count_expired(self.tables, prefix, self.time)
            if kept is not None:
                index.read_ahead(self.tables, prefix, self.time)
        return self._counts(prefix).rows - expired

    def due(self, limit: int) -> list[bytes]:
        """Return up to `limit` keys of the `expiry` table whose rows are due for a sweep."""
        return [key for key, _ in self.tables.scan(EXPIRY, b"", NUMBER.pack(self.time + 1), limit)]

    def changes(self, prefix: bytes, after: int, limit: int) -> list[tuple[int, bytes, bytes | None]] | None:
        """Return up to `limit` changes of a table whose sequence numbers are greater than `after`.

        Returns:
            The sequence number, the key and the row of each change; the row is None for a deletion. The whole result is
            None if some of these changes are no longer kept.
        """
        counts = self._counts(prefix)
        if after + 1 < counts.first_change:
            return None
        start = prefix + NUMBER.pack(after + 1)
        stop = prefix + NUMBER.pack(counts.last_change + 1)
        found = _cut_to_page(self.tables.scan(CHANGES, start, stop, limit), OBJECT_PAGE_BYTES) if start < stop else []
        changes = (unpack(packed) for _, packed in found)
        return [(number, key, row) for number, (key, row) in enumerate(changes, after + 1)]

    def _counts(self, prefix: bytes) -> _Counts:
        return _Counts(*_COUNTS.unpack(self.tables.get(FACTS, prefix) or _NO_COUNTS))

    # ---- writing

    def write(self, prefix: bytes, key: bytes, row: bytes | None) -> None:
        """Store the row under `key`, which starts with `prefix`, or delete the key if `row` is None.

        Also updates the table's due times, counts and changes.
        """
        if self._history is not None and self._history.will_read(key):
            self._history.save(key, self.get(key))
        tables = self.tables
        old_row = tables.get(ROWS, key)
        if old_row and row and old_row < AFTER_LASTING_ROWS and row < AFTER_LASTING_ROWS and prefix in self._unwatched:
            tables.put(ROWS, key, row)  # Neither row has a due time, so nothing else changes.
            return
        old_due = old_row[DUE_TIME_IN_ROW] if old_row else NEVER
        new_due = row[DUE_TIME_IN_ROW] if row else NEVER
        if row is not None:
            if NEVER < old_due < new_due:  # The expiry is extended, so the due time can stay.
                row = _with_due_time(row, old_due)
                new_due = old_due
            tables.put(ROWS, key, row)
        elif old_row is not None:
            tables.delete(ROWS, key)
        else:
            return
        if old_due != new_due:
            self._move_due_time(key, old_due, new_due)
        if old_row and row and prefix in self._unwatched:
            return
        # Hot path: unpack the counts without creating a `_Counts`.
        rows, first_change, last_change, change_bytes = _COUNTS.unpack(tables.get(FACTS, prefix) or _NO_COUNTS)
        if first_change:  # The table is watched.
            last_change += 1
            change = pack([key[len(prefix) :], row])
            first_change, change_bytes = self._keep_change(prefix, change, first_change, last_change, change_bytes)
        else:
            self._unwatched.add(prefix)
        if first_change or old_row is None or row is None:
            rows += (old_row is None) - (row is None)
            tables.put(FACTS, prefix, _COUNTS.pack(rows, first_change, last_change, change_bytes))

    def _move_due_time(self, key: bytes, old_due: bytes, new_due: bytes) -> None:
        """Move the entry for `key` in the `expiry` table from its old due time to its new one."""
        if old_due != NEVER:
            self.tables.delete(EXPIRY, old_due + key)
        if new_due != NEVER:
            self.tables.put(EXPIRY, new_due + key, b"")

    def _keep_change(self, prefix: bytes, change: bytes, first: int, last: int, size: int) -> tuple[int, int]:
        """Store a change under the sequence number `last`, and drop the oldest changes that exceed the limits.

        `first` is the sequence number of the oldest change, and `size` is the total size of all changes. Returns the
        new values of `first` and `size`.
        """
        self.tables.put(CHANGES, prefix + NUMBER.pack(last), change)
        size += len(change)
        while last - first >= OBJECT_CHANGES or size > OBJECT_CHANGE_BYTES:
            oldest = prefix + NUMBER.pack(first)
            size -= len(self.tables.get(CHANGES, oldest) or b"")
            self.tables.delete(CHANGES, oldest)
            first += 1
        return first, size

    def watch(self, prefix: bytes) -> int:
        """Start recording the table's changes unless they are already recorded, and return the latest change number."""
        self._unwatched.discard(prefix)
        counts = self._counts(prefix)
        self.tables.put(FACTS, prefix, _COUNTS.pack(*counts._replace(first_change=counts.first_change or 1)))
        return counts.last_change

    def sweep(self) -> bool:
        """Remove some of the rows that have expired, and return whether there may be more."""
        due = self.due(OBJECT_SWEEP_ROWS)
        for each in due:
            key = each[NUMBER.size :]
            if row := self.get(key):  # The row's expiry has been extended, so it becomes the new due time.
                expiry = row[EXPIRY_IN_ROW]
                self.tables.put(ROWS, key, _with_due_time(row, expiry))
                self._move_due_time(key, row[DUE_TIME_IN_ROW], expiry)
            else:
                prefix = key[: key.index(0) + 1]
                self.write(prefix, key, None)
        has_more = len(due) == OBJECT_SWEEP_ROWS
        if not has_more and (index := row_index(self.tables, ROWS, ExpiryIndex)):
            index.gaps.clear()  # They are empty now, and each later write into one would split it.
        return has_more

    def stored_page(self, table: str, start: bytes, stop: bytes) -> list[tuple[bytes, bytes]]:
        """Return as many rows of a stored table as one sweep may handle, including expired ones."""
        return _cut_to_page(self.tables.scan(table, start, stop, OBJECT_SWEEP_ROWS), OBJECT_PAGE_BYTES)

    def erase(self, table: str, prefix: bytes, key: bytes) -> None:
        """Delete a row or a retained change of a dropped table, which is no longer watched."""
        self.tables.put(FACTS, prefix, _COUNTS.pack(self._counts(prefix).rows, 0, 0, 0))
        if table == ROWS:
            self.write(prefix, key, None)
        else:
            self.tables.delete(table, key)

    def replace_change(self, prefix: bytes, key: bytes, change: bytes) -> None:
        """Replace the retained change under `key`."""
        counts = self._counts(prefix)
        size = counts.change_bytes + len(change) - len(self.tables.get(CHANGES, key) or b"")
        self.tables.put(CHANGES, key, change)
        self.tables.put(FACTS, prefix, _COUNTS.pack(*counts._replace(change_bytes=size)))

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Undo the writes of the `with` block if it raises.

        Nested savepoints share one list of writes, so each write is recorded once, and undone at most once.
        """
        outer = self.tables
        inner = outer if isinstance(outer, _UndoableTables) else _UndoableTables(outer)
        earlier_writes = inner.writes
        self.tables = inner
        try:
            yield
        except Exception:
            # An iteration that began in the block can outlive it, and to that iteration the undo is another write.
            if self._history is not None:
                for key in filter(self._history.will_read, inner.keys_written(ROWS, earlier_writes)):
                    self._history.save(key, self.get(key))
            inner.undo(earlier_writes)
            raise
        finally:
            self.tables = outer


def inspect_row(table: str, key: bytes, value: bytes) -> None:
    """Raise an exception if a stored row is not in this module's format, as `Inspectable` requires."""
    if table == ROWS:
        decode_key(key[key.index(0) + 1 :])
        unpack(value[HEAD.size :])
    elif table == EXPIRY:
        if value or 0 not in key[NUMBER.size :]:
            raise ValueError("malformed expiry row")
    elif table == CHANGES:
        changed_key, _ = unpack(value)
        decode_key(changed_key)
    elif key.endswith(b"\0"):
        _COUNTS.unpack(value)


class _UndoableTables:
    """Wrapper around `Tables` that keeps an undo log of its writes."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._replaced: list[tuple[str, bytes, bytes | None]] = []

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._tables.get(table, key)

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = limits.SCAN_ROWS
    ) -> list[tuple[bytes, bytes]]:
        return self._tables.scan(table, start, stop, limit)

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return scan_back(self._tables, table, start, stop, limit)

    def row_index[Index: RowIndex](self, table: str, make: Callable[[], Index]) -> Index | None:
        return row_index(self._tables, table, make)

    def put(self, table: str, key: bytes, value: bytes) -> None:
        self._replaced.append((table, key, self._tables.get(table, key)))
        self._tables.put(table, key, value)

    def delete(self, table: str, key: bytes) -> None:
        self._replaced.append((table, key, self._tables.get(table, key)))
        self._tables.delete(table, key)

    @property
    def writes(self) -> int:
        """The number of writes that can be undone."""
        return len(self._replaced)

    def keys_written(self, table: str, skipped: int) -> list[bytes]:
        """Return the keys of `table` in all writes but the first `skipped`."""
        return [key for name, key, _ in self._replaced[skipped:] if name == table]

    def undo(self, kept: int) -> None:
        """Undo all writes but the first `kept`."""
        while len(self._replaced) > kept:
            table, key, value = self._replaced.pop()
            if value is None:
                self._tables.delete(table, key)
            else:
                self._tables.put(table, key, value)


def _with_due_time(row: bytes, due: bytes) -> bytes:
    return row[: DUE_TIME_IN_ROW.start] + due + row[DUE_TIME_IN_ROW.stop :]


def _cut_to_page(rows: list[tuple[bytes, bytes]], room: int) -> list[tuple[bytes, bytes]]:
    """Return the leading rows, up to and including the one that reaches `room` bytes."""
    size = 0
    for number, (key, row) in enumerate(rows, 1):
        size += len(key) + len(row)
        if size >= room:
            return rows[:number]
    return rows
