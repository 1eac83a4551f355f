"""Snapshot iteration: in a command, an iteration yields the rows as they were when it read its first row.

An iteration reads the live table page by page, so that it costs only what it yields. A write to a key that it has
yet to read saves the row that it replaces, and later pages are corrected from the saved rows.

Releases before 0.8 did not correct the pages, and the commands that they stored must keep their results. Every class
therefore announces `SNAPSHOT_ITERATION` along with its commands and tables, and iterates as those releases did until
the catalog enables it. The same entry enables the methods that release 0.8 has added to tables.

This module is pure: it uses no clock and does no input or output.
"""

from bisect import bisect_left
from collections.abc import Iterator
from operator import itemgetter
from typing import Final

from sortedcontainers import SortedList

SNAPSHOT_ITERATION: Final = ".snapshot-iteration"
SNAPSHOT_ITERATION_SIGNATURE: Final = "of raftcluster 0.8"
"""The signature of `SNAPSHOT_ITERATION` in the catalog. It is stored, so it must not change."""
_COMPARED_ITERATIONS: Final = 16
"""Number of unfinished iterations above which saving a row costs less than comparing its key with their ranges."""

Span = tuple[bytes, bytes, list[tuple[bytes, bytes]]]
"""A `start`, a `stop`, and all unexpired (key, row) pairs with start <= key < stop, in the order of the iteration."""


class RowHistory:
    """The rows that commands have replaced while an iteration was unfinished. Used only on the tick thread.

    Iterations are numbered as they begin. A replaced row is saved under the newest number, so an iteration's version of
    a row is the first one that was saved under its own number or a later one.
    """

    def __init__(self) -> None:
        # The range of keys that each iteration has yet to read, by its number. An abandoned iteration stays here until
        # Python collects it. That only saves rows that nobody reads, so no result depends on when it happens.
        self._unread: dict[int, tuple[bytes, bytes]] = {}
        self._newest = 0
        # For each key, the saved (number, row) pairs in ascending order. The row is None if the key had none.
        self._versions: dict[bytes, list[tuple[int, bytes | None]]] = {}
        self._sorted_keys = SortedList()

    def will_read(self, key: bytes) -> bool:
        """Return whether an unfinished iteration may still read `key`."""
        if len(self._unread) > _COMPARED_ITERATIONS:
            return True
        # The garbage collector may end an iteration at any time, so this loops over a copy.
        return any(first <= key < end for first, end in self._unread.copy().values())

    def save(self, key: bytes, row: bytes | None) -> None:
        """Save the row that `key` has just before a write. `row` is None if there is none, or if it has expired."""
        versions = self._versions.get(key)
        if versions is None:
            self._versions[key] = [(self._newest, row)]
            self._sorted_keys.add(key)
        elif versions[-1][0] < self._newest:
            versions.append((self._newest, row))

    def snapshot(self, spans: Iterator[Span], first: bytes, end: bytes, reverse: bool) -> Iterator[Span]:
        """Yield the lazily read `spans` from `first` to `end`, as they were when the first one was read."""
        if not self._unread:
            self._versions.clear()
            self._sorted_keys.clear()
        self._newest = number = self._newest + 1
        try:
            for position, span in enumerate(spans):
                start, stop, _ = span
                self._unread[number] = (first, start) if reverse else (stop, end)
                yield self._restore(span, number, reverse) if position else span
        finally:
            self._unread.pop(number, None)

    def _restore(self, span: Span, number: int, reverse: bool) -> Span:
        """Return the span as it was when the iteration `number` began."""
        start, stop, live_rows = span
        written = list(self._sorted_keys.irange(start, stop, inclusive=(True, False)))
        if not written:
            return span
        rows: dict[bytes, bytes | None] = dict(live_rows)
        for key in written:
            versions = self._versions[key]
            position = bisect_left(versions, number, key=itemgetter(0))
            if position < len(versions):
                _, rows[key] = versions[position]
        return start, stop, sorted(((key, row) for key, row in rows.items() if row is not None), reverse=reverse)
