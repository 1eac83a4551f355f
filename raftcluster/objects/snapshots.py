"""Snapshot iteration: in a command, an iteration yields the rows as they were when it read its first row.

An iteration reads the live table page by page, so that it costs only what it yields. While one is unfinished, each
write saves the row that it replaces, and later pages are corrected from the saved rows.

Releases before 0.8 do not correct the pages, and all nodes must produce the same result for a command. Every class
therefore announces `SNAPSHOT_ITERATION` along with its commands and tables, and iterates as those releases do until the
catalog enables it. The same entry enables the methods that release 0.8 has added to tables.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from operator import itemgetter
from typing import Final

SNAPSHOT_ITERATION: Final = ".snapshot-iteration"
SNAPSHOT_ITERATION_SIGNATURE: Final = "of raftcluster 0.8"
"""The signature of `SNAPSHOT_ITERATION` in the catalog. An older node refuses to start and prints this string."""

Span = tuple[bytes, bytes, list[tuple[bytes, bytes]]]
"""A `start`, a `stop`, and all unexpired (key, row) pairs with start <= key < stop, in the order of the iteration."""


class RowHistory:
    """The rows that commands have replaced while an iteration was unfinished. Used only on the tick thread.

    Iterations are numbered as they begin. A replaced row is saved under the newest number, so an iteration's version of
    a row is the first one that was saved under its own number or a later one.
    """

    def __init__(self) -> None:
        self.unfinished: set[int] = set()
        """The numbers of the iterations that may read another page.

        An abandoned iteration stays here until Python collects it. That only saves rows that nobody reads, so no result
        depends on when it happens.
        """
        self._newest = 0
        # For each key, the saved (number, row) pairs in ascending order. The row is None if the key had none.
        self._versions: dict[bytes, list[tuple[int, bytes | None]]] = {}
        self._sorted_keys: list[bytes] = []

    def save(self, key: bytes, row: bytes | None) -> None:
        """Save the row that `key` has just before a write. `row` is None if there is none, or if it has expired."""
        versions = self._versions.get(key)
        if versions is None:
            self._versions[key] = [(self._newest, row)]
            insort(self._sorted_keys, key)
        elif versions[-1][0] < self._newest:
            versions.append((self._newest, row))

    def snapshot(self, spans: Iterator[Span], reverse: bool) -> Iterator[Span]:
        """Yield the lazily read `spans` of a live table, with the rows that they had when the first one was read."""
        if not self.unfinished:
            self._versions.clear()
            self._sorted_keys.clear()
        self._newest = number = self._newest + 1
        self.unfinished.add(number)
        try:
            for position, span in enumerate(spans):
                yield self._restore(span, number, reverse) if position else span
        finally:
            self.unfinished.discard(number)

    def _restore(self, span: Span, number: int, reverse: bool) -> Span:
        """Return the span as it was when the iteration `number` began."""
        start, stop, live_rows = span
        written = self._sorted_keys[bisect_left(self._sorted_keys, start) : bisect_left(self._sorted_keys, stop)]
        if not written:
            return span
        rows: dict[bytes, bytes | None] = dict(live_rows)
        for key in written:
            versions = self._versions[key]
            position = bisect_left(versions, number, key=itemgetter(0))
            if position < len(versions):
                _, rows[key] = versions[position]
        return start, stop, sorted(((key, row) for key, row in rows.items() if row is not None), reverse=reverse)
