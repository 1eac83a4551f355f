"""Gives the time by which this node greylists alone, while it has no quorum.

That is cluster time once the node has heard it from a leader. A node that starts during an outage has not heard it. It
knows only the time of its last applied entry, by which no wait would ever end. So it guesses the time, and corrects its
records later. Take a host whose wall clock is an hour ahead:

    cluster time   this clock
    12:00          13:00        The node starts without a quorum, and begins its guess with the wall clock.
    12:01          13:01        It defers a new sender, and stores 13:01 as the first attempt.
    12:04          12:04        It hears a leader. Its guess was 13:04, so the `Correction` is minus one hour.
                                The first attempt becomes 12:01: the sender keeps the three minutes that it has waited.

A guess never begins before the last entry or the node's last decision. It runs on with the boot clock, which is never
set. One row among the node's own records carries the guess over a restart:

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
    """Holds what the clock shows at one moment, in milliseconds."""

    now: int
    certain: int
    """This time has come even if the wall clock is wrong. Only what has expired by then may be deleted."""
    is_guess: bool = False
    correction: Correction | None = None
    """If this is set, the node's records have guessed times, and must be corrected before they are used."""


class LocalClock:
    """Keeps the time for one run of a node."""

    def __init__(self, rows: Rows | None = None, has_cluster_time: Callable[[], bool] = lambda: True) -> None:
        self._has_cluster_time = has_cluster_time
        last_decision = 0
        self._guessed_since = 0
        """The stored times from this one on are guesses that await their correction. It is 0 if there are none."""
        if rows is not None and rows.begun:
            with suppress(RaftclusterError, error):  # Without a sound row, the wall clock and the last entry remain.
                last_decision, self._guessed_since = _ROW.unpack(rows.get(_KEY) or b"")
        self._started = boot_ms()
        self._guess_at_start = max(wall_ms(), last_decision + 1)

    def read(self, cluster_time: int) -> ClockReading:
        """Read the clock. Call this inside a `Host.query`, with the time that the query gives."""
        since_start = boot_ms() - self._started
        if not self._has_cluster_time():
            self._guess_at_start = max(self._guess_at_start, cluster_time + 1)
            return ClockReading(
                now=self._guess_at_start + since_start, certain=cluster_time + since_start, is_guess=True
            )
        if not self._guessed_since:
            return ClockReading(now=cluster_time, certain=cluster_time)
        shift = cluster_time - (self._guess_at_start + since_start)
        correction = Correction(self._guessed_since, shift if abs(shift) > TOLERANCE_MS else 0)
        return ClockReading(now=cluster_time, certain=cluster_time, correction=correction)

    def write(self, rows: Rows, reading: ClockReading, changes: dict[bytes, bytes]) -> None:
        """Store rows that were made or corrected at this reading, in one write with the clock's own row."""
        guessed_since = (self._guessed_since or reading.now) if reading.is_guess else 0
        rows.write({**changes, _KEY: _ROW.pack(reading.now, guessed_since)})
        self._guessed_since = guessed_since
