"""Remembers the ranges of keys in which a scan has found only expired rows, so that later scans skip them.

Expired rows stay until their sweep. If each command that looks for a table's first row passed over them again, a
backlog would slow the commands down, and with them the sweeps that are to end it. The commands cannot delete those rows
themselves, because a rejection would undo that, as when `Set.pop` finds no item.

This module is pure: it uses no clock and does no input or output.
"""

import threading
from collections.abc import Iterable

from raftcluster.internal.machines.key_ranges import GAP_ROWS, KeyRanges
from raftcluster.objects.row_format import HEAD


class Gaps(KeyRanges):
    """The ranges of one object's keys that have no live row. Thread-safe, as a command may read in several threads."""

    def __init__(self) -> None:
        super().__init__()
        self.since = 0
        """The latest expiry of a row in a gap. The gaps do not hold at an earlier cluster time."""
        self._adding = threading.Lock()

    def learn(self, start: bytes, stop: bytes, rows: Iterable[tuple[bytes, bytes]], time: int) -> None:
        """Find the gaps among `rows`, which are all stored rows with start <= key < stop, in ascending order."""
        expiries: list[int] = []
        for key, row in rows:
            expiry = HEAD.unpack_from(row)[0]
            if 0 < expiry <= time:
                expiries.append(expiry)
                continue
            if expiries:
                self._add(start, key, expiries)
                expiries = []
            start = key + b"\0"
        if start < stop:
            self._add(start, stop, expiries)

    def _add(self, start: bytes, stop: bytes, expiries: list[int]) -> None:
        """Join a range that has only rows with these expiries to the gaps that it touches, or make it a new gap."""
        with self._adding:
            if len(expiries) >= GAP_ROWS or self.touches(start, stop):
                self.since = max([self.since, *expiries])
                self.add(start, stop)
