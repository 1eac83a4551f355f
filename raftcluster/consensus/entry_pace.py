"""Decides how long a busy leader gathers operations for its next entry. This module does no input or output.

An entry costs every node several messages, a disk write and many changes of thread, whether it holds one operation or
fifty. When many callers ask at once, that cost limits the rate. So a leader whose entries hold several operations
appends one entry at a time, and waits a moment after it has applied one. In that moment the callers that have just got
their answers send their next operations, which then share the next entry with those that were waiting.

The wait is short beside the time that an entry takes anyway. A lone caller never waits, and neither does a full entry.

At a distance an entry spends most of its time on the line, and an operation must not wait for that. The leader then has
a *pipeline* of entries in flight, and spreads them evenly over the round trip.

All this delays entries and changes none, so it has no bearing on safety.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from raftcluster.internal import limits

BUSY_OPERATIONS: Final = 3
"""A leader is busy while its entries hold at least this many operations on average."""
GATHER_SHARE: Final = 0.5
"""A busy leader waits for this share of the time that an entry takes from being appended to being applied."""
GATHER_SECONDS: Final = 0.002
"""A busy leader waits at most this long."""
SLOW_ENTRY_SECONDS: Final = 0.02
"""Where an entry takes longer than this, disks or distances limit the rate, and waiting would only lower it."""
PIPELINE_ENTRIES: Final = 16
"""A pipeline has at most this many entries. Waiting for a place in it then adds a few per cent to a round trip."""
PIPELINE_SECONDS: Final = 0.004
"""A pipeline has one entry for this much of the round trip. More would cost more in work than they save in waiting."""
PIPELINE_SPREAD: Final = 1.25
"""The entries of a pipeline are spread over this many round trips, because the disks take some time, too."""
_WEIGHT: Final = 1 / 8
"""The newest entry has this weight in the averages."""


def pipeline_depth(round_trip: float) -> int:
    """Return how many entries may be on a line with this round trip, or 0 if it is too short for a pipeline."""
    depth = min(int(round_trip / PIPELINE_SECONDS), PIPELINE_ENTRIES)
    return depth if depth > limits.ENTRIES_IN_FLIGHT else 0


class EntryPace:
    """Tracks the size and the duration of the entries of one leadership. Runs on the tick thread."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._mean_operations = 0.0
        self._mean_seconds = 0.0
        self._last_index = 0
        """The last entry with operations has this index."""
        self._appended_at = 0.0
        self.due_at = -math.inf
        """No entry is appended before this time, unless it is full. It is infinite while the last one is awaited."""

    def on_appended(self, index: int, operations: int, now: float, round_trip: float) -> None:
        """Note that the leader has appended an entry with this many operations. Its majority is `round_trip` away."""
        self._mean_operations += (operations - self._mean_operations) * _WEIGHT
        self._last_index = index
        self._appended_at = now
        if depth := pipeline_depth(round_trip):
            self.due_at = now + PIPELINE_SPREAD * round_trip / depth
            return
        is_busy = self._mean_operations >= BUSY_OPERATIONS and self._mean_seconds <= SLOW_ENTRY_SECONDS
        self.due_at = math.inf if is_busy else -math.inf

    def on_applied(self, index: int) -> None:
        """Note that the entry at `index` is applied."""
        if index != self._last_index:
            return
        now = self._now()
        self._mean_seconds += (now - self._appended_at - self._mean_seconds) * _WEIGHT
        if self.due_at == math.inf:
            self.due_at = now + min(GATHER_SECONDS, GATHER_SHARE * self._mean_seconds)
