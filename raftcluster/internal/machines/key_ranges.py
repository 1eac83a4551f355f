"""A set of key ranges, with which scans remember the *gaps* that have no live row.

This module is pure: it uses no clock and does no I/O.
"""

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

GAP_ROWS: Final = 16
"""Number of consecutive dead rows that make a gap. Passing over fewer costs less than another scan after a gap."""


class KeyRanges:
    """Half-open ranges of keys, of which no two overlap or touch. Thread-safe.

    Each change is a single assignment, so the ranges stay valid if the stack or the memory runs out.
    """

    def __init__(self, bounds: Iterable[bytes] = ()) -> None:
        self.bounds = list(bounds)
        """The start and the stop of each range, ascending. A key is in a range if an odd number of them are <= it."""
        self._lock = threading.Lock()

    def first_stretch(self, start: bytes) -> tuple[bytes, bytes | None]:
        """Return the first stretch of keys from `start` on that lies in no range. Its stop is None if it is endless."""
        with self._lock:
            place = bisect_right(self.bounds, start)
            if place % 2:
                start = self.bounds[place]
                place += 1
            return start, self.bounds[place] if place < len(self.bounds) else None

    def last_stretch(self, stop: bytes) -> tuple[bytes, bytes]:
        """Return the last stretch of keys below `stop` that lies in no range."""
        with self._lock:
            place = bisect_left(self.bounds, stop)
            if place % 2:
                place -= 1
                stop = self.bounds[place]
            return self.bounds[place - 1] if place else b"", stop

    def touches(self, start: bytes, stop: bytes) -> bool:
        """Return whether these keys overlap or adjoin a range."""
        with self._lock:
            place = bisect_left(self.bounds, start)
            return place % 2 == 1 or place < bisect_right(self.bounds, stop)

    def add(self, start: bytes, stop: bytes) -> None:
        """Add a range that is not empty, and join it with those that it touches."""
        with self._lock:
            first, end = bisect_left(self.bounds, start), bisect_right(self.bounds, stop)
            self.bounds[first:end] = [bound for bound, place in ((start, first), (stop, end)) if place % 2 == 0]

    def exclude(self, key: bytes) -> bool:
        """Split the range that contains `key`, and return whether there was one."""
        if bisect_right(self.bounds, key) % 2 == 0:  # Most writes end here, without taking the lock.
            return False
        with self._lock:
            place = bisect_right(self.bounds, key)
            if place % 2:
                halves = (self.bounds[place - 1], key), (key + b"\0", self.bounds[place])
                self.bounds[place - 1 : place + 1] = [bound for half in halves if half[0] < half[1] for bound in half]
            return place % 2 == 1
