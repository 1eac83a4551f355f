"""Rate limiting that spreads a sweep evenly over time, because the log and lookups need the same disk.

A sweep (see `runs.py`) must keep up with the checkpoints (*units*), so each unit adds to a *debt* of keys. The debt is
paid off in small slices, spread over the time until the next unit is expected. The sweep's share of the disk thus
follows the rate of changes.
"""

from typing import Final

from raftcluster.internal import limits

MIN_KEYS_PER_SECOND: Final = 500.0
"""Minimum sweep rate. At this rate, sweeping the largest generation of runs takes an hour."""
SLICE_INTERVAL: Final = 0.2
"""Target interval between the slices of a sweep, in seconds. Slices are sized to match it, within their bounds."""
SMALLEST_SLICE_DIVISOR: Final = 16
"""Ratio of the largest slice size to the smallest. Tiny slices are wasteful, as each also writes LMDB's own pages."""
MAX_DEBT_SLICES: Final = 8
"""Backlog of keys to sweep, in maximum-size slices, above which new checkpoints wait (backpressure)."""


class SweepPace:
    """Decides when the next slice of a sweep is due and how large it is. Times are monotonic seconds."""

    def __init__(self, largest_slice: int, now: float) -> None:
        self._largest_slice = largest_slice
        self._debt = 0.0
        self._last_unit_at = now
        # Expected time from the last unit to the next.
        self._unit_interval = limits.QUIET_CHECKPOINT_SECONDS
        # The rate that pays off the debt by the time the next unit is expected.
        self._keys_per_second = 0.0
        self.due_at = now

    @property
    def is_late(self) -> bool:
        """Whether the sweep must catch up before the next checkpoint is written."""
        return self._debt > MAX_DEBT_SLICES * self._largest_slice

    @property
    def slice_keys(self) -> int:
        """The number of keys in the next slice."""
        if self.is_late:
            return self._largest_slice
        smallest = max(1, self._largest_slice // SMALLEST_SLICE_DIVISOR)
        return min(self._largest_slice, max(smallest, int(self._rate() * SLICE_INTERVAL)))

    def on_unit(self, keys: float, now: float) -> None:
        """Record a checkpoint, which adds `keys` keys to the sweep's backlog."""
        interval = min(now - self._last_unit_at, limits.QUIET_CHECKPOINT_SECONDS)
        # Use a moving average, so that one early checkpoint, such as for a backup, does not make the sweep rush.
        self._unit_interval = (self._unit_interval + interval) / 2
        self._last_unit_at = now
        self._debt += keys
        self._keys_per_second = self._debt / self._unit_interval

    def on_slice(self, keys: int, began: float) -> None:
        """Record a slice that moved `keys` keys."""
        self.due_at = began + keys / self._rate()
        self._debt = max(0.0, self._debt - keys)

    def on_no_slice(self, now: float) -> None:
        """Record that nothing was swept, because nothing was due or the disk is full. This clears the backlog."""
        self._debt = 0.0
        self.due_at = now + SLICE_INTERVAL

    def _rate(self) -> float:
        return max(MIN_KEYS_PER_SECOND, self._keys_per_second if self._debt else 0.0)
