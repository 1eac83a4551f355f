"""Spreads a sweep evenly over time, because the log and the look-ups need the same disk.

A sweep must keep pace with the units, so each unit adds to a *debt* of keys. That debt is paid in small slices, which
are spread over the time until the next unit is expected. The share of the disk thus follows the rate of changes.
"""

from __future__ import annotations

from typing import Final

from raftcluster.internal import limits

MIN_KEYS_PER_SECOND: Final = 500.0
"""A sweep is at least this fast. It then needs an hour for the largest generation."""
SLICE_INTERVAL: Final = 0.2
"""Slices get the size with which they follow each other at this interval, as far as their bounds allow."""
SMALLEST_SLICE_DIVISOR: Final = 16
"""The smallest slice is this fraction of the largest. Each slice also writes some pages for LMDB itself."""
MAX_DEBT_SLICES: Final = 8
"""When the debt exceeds this many of the largest slices, new units wait for the sweep."""


class SweepPace:
    """Says when the next slice is due, and how large it is. Times are monotonic seconds."""

    def __init__(self, largest_slice: int, now: float) -> None:
        self._largest_slice = largest_slice
        self._debt = 0.0
        self._last_unit_at = now
        self._unit_interval = limits.QUIET_CHECKPOINT_SECONDS
        """The next unit is expected this long after the last one."""
        self._keys_per_second = 0.0
        """At this rate the debt is paid when the next unit is expected."""
        self.due_at = now

    @property
    def is_late(self) -> bool:
        """True if the sweep must go on before the next unit is written."""
        return self._debt > MAX_DEBT_SLICES * self._largest_slice

    @property
    def slice_keys(self) -> int:
        """The number of keys in the next slice."""
        if self.is_late:
            return self._largest_slice
        smallest = max(1, self._largest_slice // SMALLEST_SLICE_DIVISOR)
        return min(self._largest_slice, max(smallest, int(self._rate() * SLICE_INTERVAL)))

    def on_unit(self, keys: float, now: float) -> None:
        """Note a unit, for which `keys` keys must be swept."""
        interval = min(now - self._last_unit_at, limits.QUIET_CHECKPOINT_SECONDS)
        # With an average, one early checkpoint, as for a backup, does not make the sweep rush.
        self._unit_interval = (self._unit_interval + interval) / 2
        self._last_unit_at = now
        self._debt += keys
        self._keys_per_second = self._debt / self._unit_interval

    def on_slice(self, keys: int, began: float) -> None:
        """Note a slice that has moved `keys` keys."""
        self.due_at = began + keys / self._rate()
        self._debt = max(0.0, self._debt - keys)

    def on_no_slice(self, now: float) -> None:
        """Note that no generation is due, or that the disk has no room for a slice."""
        self._debt = 0.0
        self.due_at = now + SLICE_INTERVAL

    def _rate(self) -> float:
        return max(MIN_KEYS_PER_SECOND, self._keys_per_second if self._debt else 0.0)
