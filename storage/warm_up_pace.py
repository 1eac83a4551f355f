"""Leaves most of the disk to the look-ups while a store reads its file and fills its filters.

A share of the time alone would not do that. A cloud volume answers quickly until its quota is used up, and then lets
every reader wait. So the reads and their bytes are limited, too, to a third of what a usual volume allows.
"""

from __future__ import annotations

import resource
import time
from typing import Final, NamedTuple

from raftcluster.internal.duty_cycle import rest_after

TIME_SHARE: Final = 1 / 3
READS_PER_SECOND: Final = 1_000
BYTES_PER_SECOND: Final = 40_000_000
IDLE_SECONDS: Final = 1.0
"""A node is idle while its log has not grown for this long."""
IDLE_TIME_SHARE: Final = 5 / 6
"""An idle node takes this share of the time, and has no limit on reads and bytes."""
_BLOCK_BYTES: Final = 512


class ThreadUsage(NamedTuple):
    """Says what a thread has read from disks up to a monotonic time."""

    time: float
    reads: int
    bytes: int

    @classmethod
    def now(cls) -> ThreadUsage:
        usage = resource.getrusage(resource.RUSAGE_THREAD)
        return cls(time.monotonic(), usage.ru_majflt, usage.ru_inblock * _BLOCK_BYTES)


class WarmUpPace:
    """Says when the next slice of the warm-up is due."""

    def __init__(self) -> None:
        self.due_at = 0.0
        self._log_frames = 0
        self._idle_at = 0.0

    def on_slice(self, before: ThreadUsage, after: ThreadUsage, log_frames: int) -> None:
        """Note a slice, after which the node's log has this many frames."""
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
