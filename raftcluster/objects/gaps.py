"""Remembers the ranges of keys in which a scan has found only expired rows, so that later scans skip them.

Expired rows stay until their sweep. If each command that looks for a table's first row passed over them again, a
backlog would slow the commands down, and with them the sweeps that are to end it. The commands cannot delete those rows
themselves, because a rejection would undo that, as when `Set.pop` finds no item.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Final

from sortedcontainers import SortedList

from raftcluster.objects.row_format import HEAD

GAP_ROWS: Final = 16
"""Number of consecutive expired rows that make a gap. Passing over fewer costs less than another scan after a gap."""


class Gaps:
    """The ranges of one object's keys that have no live row. Thread-safe, as a command may read in several threads.

    Gaps are taken out before they change. If the stack or the memory then runs out, they are lost rather than wrong.
    """

    def __init__(self) -> None:
        self.since = 0
        """The latest expiry of a row in a gap. The gaps do not hold at an earlier cluster time."""
        # The (start, stop) of each gap. No two of them overlap or touch.
        self._gaps = SortedList()
        self._lock = threading.Lock()

    def first_stretch(self, start: bytes, stop: bytes) -> tuple[bytes, bytes]:
        """Return the first part of a range that lies in no gap. If there is none, its start is not below its stop."""
        with self._lock:
            for gap_start, gap_stop in self._gaps.islice(self._place_of(start)):
                if gap_start > start:
                    return start, min(stop, gap_start)
                start = gap_stop
        return start, stop

    def last_stretch(self, start: bytes, stop: bytes) -> tuple[bytes, bytes]:
        """Like `first_stretch`, but return the last such part."""
        with self._lock:
            for gap_start, gap_stop in self._gaps.irange(maximum=(stop,), reverse=True):
                if gap_stop < stop:
                    return max(start, gap_stop), stop
                stop = gap_start
        return start, stop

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

    def exclude(self, key: bytes) -> None:
        """Split the gap that contains `key`, under which a row is being stored."""
        with self._lock:
            gaps = self._gaps
            place = self._place_of(key)
            if place < len(gaps) and gaps[place][0] <= key:
                start, stop = gaps.pop(place)
                for half in ((start, key), (key + b"\0", stop)):
                    if half[0] < half[1]:
                        gaps.add(half)

    def _add(self, start: bytes, stop: bytes, expiries: list[int]) -> None:
        """Join a range that has only rows with these expiries to the gaps that it touches, or make it a new gap."""
        with self._lock:
            gaps = self._gaps
            first = gaps.bisect_left((start,))
            if first and gaps[first - 1][1] >= start:
                first -= 1
            touched = gaps[first : gaps.bisect_left((stop + b"\0",))]
            if touched:
                start = min(start, touched[0][0])
                stop = max(stop, touched[-1][1])
            elif len(expiries) < GAP_ROWS:
                return
            self.since = max([self.since, *expiries])
            del gaps[first : first + len(touched)]
            gaps.add((start, stop))

    def _place_of(self, key: bytes) -> int:
        """Return the position of the first gap that ends after `key`."""
        place: int = self._gaps.bisect_left((key + b"\0",))
        return place - 1 if place and self._gaps[place - 1][1] > key else place
