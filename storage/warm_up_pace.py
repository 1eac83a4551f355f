"""Throttles a store's warm-up (preloading and building filters), so that most of the disk is left for lookups.

Limiting the share of time is not enough. A cloud volume responds quickly until its quota is used up, and then makes
every reader wait. Unless the node is idle, reads and bytes per second are therefore limited too, to a third of what a
typical volume allows.
"""

import resource
import time
from typing import Final, NamedTuple

from raftcluster.internal.throttling.duty_cycle import rest_after

TIME_SHARE: Final = 1 / 3
READS_PER_SECOND: Final = 1_000
BYTES_PER_SECOND: Final = 40_000_000
IDLE_SECONDS: Final = 1.0
"""Time without log growth after which a node counts as idle."""
IDLE_TIME_SHARE: Final = 5 / 6
"""Fraction of the time that the warm-up may use on an idle node. The read and byte rates are then unlimited."""
_BLOCK_BYTES: Final = 512


class ThreadUsage(NamedTuple):
    """A thread's cumulative disk reads as of a monotonic time."""

    time: float
    reads: int
    bytes: int

    @classmethod
    def now(cls) -> ThreadUsage:
        usage = resource.getrusage(resource.RUSAGE_THREAD)
        return cls(time.monotonic(), usage.ru_majflt, usage.ru_inblock * _BLOCK_BYTES)


class WarmUpPace:
    """Decides when the next slice of the warm-up is due."""

    def __init__(self) -> None:
        self.due_at = 0.0
        self._log_frames = 0
        self._idle_at = 0.0

    def on_slice(self, before: ThreadUsage, after: ThreadUsage, log_frames: int) -> None:
        """Record a slice and schedule the next. `log_frames` is the current number of frames in the node's log."""
        if log_frames != self._log_frames:
            self._log_frames = log_frames
            self._idle_at = after.time + IDLE_SECONDS
        elapsed = after.time - before.time
        seconds = elapsed + rest_after(elapsed, IDLE_TIME_SHARE)
        if after.time < self._idle_at:
            for_reads = (after.reads - before.reads) / READS_PER_SECOND
            for_bytes = (after.bytes - before.bytes) / BYTES_PER_SECOND
            seconds = max(elapsed + rest_after(elapsed, TIME_SHARE), for_reads, for_bytes)
        self.due_at = before.time + seconds
