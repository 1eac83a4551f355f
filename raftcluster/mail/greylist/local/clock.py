"""The clock by which this node greylists alone.

It shows cluster time once the node has heard that from a leader. Until then, the time that reads get stands at the last
applied entry, and no wait would end by it. So the node guesses. The guess begins with the wall clock at the node's
start, but not before the last entry or the node's last decision, and runs on with the boot clock, which is never set.

A guess is as wrong as that wall clock. When the cluster's time becomes known, the difference is a `Correction` of all
guessed times in the node's own records. So each sender keeps the time that it has waited.

    greylist-clock -> the time of the last decision, and the first guessed time that is not corrected yet, or 0
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from struct import Struct, error
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.local.records import Correction, Rows

TOLERANCE_MS: Final = 5_000
"""A guess that was off by no more than this needs no correction, which would have to read all of the node's records."""

_KEY: Final = b"greylist-clock"
_ROW: Final = Struct(">QQ")


def wall_ms() -> int:
    """Return this host's wall clock."""
    return time.time_ns() // 1_000_000


def boot_ms() -> int:
    """Return the time since this host has booted."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


class ClockReading(NamedTuple):
    """The clock at one moment, in milliseconds."""

    now: int
    certain: int
    """This time has come even if the wall clock is wrong. Only what has expired by then may be deleted."""
    is_guess: bool = False
    correction: Correction | None = None
    """If this is set, the node's records have guessed times, and must be corrected before they are used."""


class LocalClock:
    """The clock of one run of a node."""

    def __init__(self, rows: Rows | None = None, has_cluster_time: Callable[[], bool] = lambda: True) -> None:
        self._has_cluster_time = has_cluster_time
        last_decision = 0
        self._guessed_since = 0
        if rows is not None and rows.begun:
            with suppress(RaftclusterError, error):  # Without a sound row, the wall clock and the last entry remain.
                last_decision, self._guessed_since = _ROW.unpack(rows.get(_KEY) or b"")
        self._started = boot_ms()
        self._guess_at_start = max(wall_ms(), last_decision + 1)

    def read(self, cluster_time: int) -> ClockReading:
        """Read the clock. Call this inside a `Host.query`, with the time that the query gives."""
        running = boot_ms() - self._started
        if not self._has_cluster_time():
            self._guess_at_start = max(self._guess_at_start, cluster_time + 1)
            return ClockReading(self._guess_at_start + running, cluster_time + running, is_guess=True)
        if not self._guessed_since:
            return ClockReading(cluster_time, cluster_time)
        shift = cluster_time - (self._guess_at_start + running)
        correction = Correction(self._guessed_since, shift if abs(shift) > TOLERANCE_MS else 0)
        return ClockReading(cluster_time, cluster_time, correction=correction)

    def write(self, rows: Rows, reading: ClockReading, changes: dict[bytes, bytes]) -> None:
        """Store rows that were made or corrected at this reading, in one write with the clock's own row."""
        guessed_since = (self._guessed_since or reading.now) if reading.is_guess else 0
        rows.write({**changes, _KEY: _ROW.pack(reading.now, guessed_since)})
        self._guessed_since = guessed_since
