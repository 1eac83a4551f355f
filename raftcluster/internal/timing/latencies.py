"""A histogram of durations, cheap enough for the paths of checks and commands if it is updated once per batch."""

import threading
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

BOUNDS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0),
)
"""The default upper bounds of the buckets in seconds, from a write to a fast disk to the longest usual deadline."""


class Latencies:
    """Counts durations in buckets. It reads no clock, so the simulator can use it too. May be used from any thread."""

    def __init__(self, bounds: Sequence[float] = BOUNDS) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self._total = 0.0
        self._lock = threading.RLock()  # Reentrant: a signal handler may make a nested call.

    def observe(self, seconds: float, count: int = 1) -> None:
        """Record `count` events that each took `seconds`."""
        bucket = bisect_left(self._bounds, seconds)
        with self._lock:
            self._counts[bucket] += count
            self._total += seconds * count

    def snapshot(self) -> tuple[Sequence[float], list[int], float]:
        """Return the `bounds`, `counts` and `total` for a `raftcluster.extension.Histogram`."""
        with self._lock:
            return self._bounds, self._counts.copy(), self._total
