"""The clock for local greylisting while the node has no quorum.

Once the node has heard from a leader, this clock is cluster time. A node that starts during an outage knows only the
time of its last applied entry, which does not advance, so no wait would ever end. It therefore guesses the time, and
corrects its records later. For example, on a host whose wall clock is an hour ahead:

    cluster time   this clock
    12:00          13:00        The node starts without a quorum, and bases its guess on the wall clock.
    12:01          13:01        It defers a new sender, and stores 13:01 as the first attempt.
    12:04          12:04        It hears from a leader. Its guess was 13:04, so the `Correction` is minus one hour.
                                The first attempt becomes 12:01: the sender keeps the three minutes that it has waited.

A guess never starts earlier than the last entry or the node's last decision. It advances with the boot clock, which
cannot be set. One row in the node's local store preserves the guess across restarts:

    greylist-clock -> the time of the last decision, and the first guessed time that is not corrected yet, or 0
"""

import time
from collections.abc import Callable
from contextlib import suppress
from struct import Struct, error
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.local.records import Correction, Rows

TOLERANCE_MS: Final = 5_000
"""Largest error in the guessed time that is left uncorrected.

A correction is expensive, because it has to read all of the node's local records.
"""

_KEY: Final = b"greylist-clock"
_ROW: Final = Struct(">QQ")


def wall_ms() -> int:
    """Return this host's wall-clock time in milliseconds."""
    return time.time_ns() // 1_000_000


def boot_ms() -> int:
    """Return the milliseconds since this host booted."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


class ClockReading(NamedTuple):
    """One reading of the clock, in milliseconds."""

    now: int
    certain: int
    """A lower bound on the current time that holds even if the wall clock is wrong.

    Only rows that have expired by this time may be deleted.
    """
    is_guess: bool = False
    correction: Correction | None = None
    """If set, the node's records contain guessed times, and must be corrected before use."""


class LocalClock:
    """The clock for local decisions, from a node's start until it stops."""

    def __init__(self, rows: Rows | None, has_cluster_time: Callable[[], bool]) -> None:
        self._has_cluster_time = has_cluster_time
        last_decision = 0
        # Stored times from this one on are guesses that still need correcting. 0 if there are none.
        self._guessed_since = 0
        if rows is not None and rows.begun:
            with suppress(RaftclusterError, error):  # If unreadable, rely on the wall clock and the last entry.
                last_decision, self._guessed_since = _ROW.unpack(rows.get(_KEY) or b"")
        self._started = boot_ms()
        self._guess_at_start = max(wall_ms(), last_decision + 1)

    def read(self, cluster_time: int) -> ClockReading:
        """Read the clock. Call this inside a `Host.query`, passing the time that the query provides."""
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
        """Store `changes` and the clock's own row in a single write.

        `reading` is the clock reading with which the changed rows were created or corrected.
        """
        guessed_since = (self._guessed_since or reading.now) if reading.is_guess else 0
        rows.write({**changes, _KEY: _ROW.pack(reading.now, guessed_since)})
        self._guessed_since = guessed_since
