"""Batching delay: how long a busy leader gathers operations for its next entry. This module does no I/O.

An entry costs every node several messages, a disk write and many thread switches, whether it holds one operation or
fifty. With many concurrent callers, that cost limits throughput. A leader whose entries hold several operations
therefore appends one entry at a time, and waits briefly after applying each. During that wait, the callers that just
received their answers send their next operations, which then share the next entry with those already queued.

The wait ends as soon as most of those callers are back. They may never be, so it also has a limit, which is short
compared with the time that an entry takes anyway. Only if applying the entry took long is the limit higher: processor
time is then scarce, the callers need longer as well, and a larger entry saves the most. That only pays if the callers
do come back. Independent requests would merely be delayed, so the leader gives up the higher limit if it often reaches
it. The wait never delays a full entry, and a lone caller does not make a leader busy.

On a high-latency link an entry spends most of its time in transit, and new operations must not wait for that. The
leader then keeps a *pipeline* of entries in flight, and spreads them evenly over the round trip.

This module only delays entries and never changes them, so it does not affect safety.
"""

import math
from collections.abc import Callable
from typing import Final

from raftcluster.internal import limits

BUSY_OPERATIONS: Final = 3
"""Average number of operations per entry at which a leader counts as busy."""
GATHER_SHARE: Final = 0.5
"""How long a busy leader waits between entries, as a fraction of the time from appending an entry to applying it."""
GATHER_SECONDS: Final = 0.002
"""Upper limit of that wait."""
LOADED_GATHER_FACTOR: Final = 8
"""How long a busy leader waits if that is longer, as a multiple of the time that it spent applying the last entry.

A request takes several times as much processor time on its way to the leader as it does in `apply`.
"""
LOADED_GATHER_SHARE: Final = 2.0
"""Upper limit of that longer wait, as a multiple of the time from appending an entry to applying it.

The wait never exceeds `SLOW_ENTRY_SECONDS` either.
"""
RETURNED_SHARE: Final = 0.8
"""Size of the operations that end the wait by arriving during it, as a fraction of the size of the last entry."""
SUCCESSFUL_SHARE: Final = 0.55
"""Fraction of the recent longer waits that must have ended before their limit. Below it, the leader waits as usual.

Under load, about two thirds of them do with blocking workers, and just under half with requests at random times.
"""
GATHER_BYTES: Final = 64 * limits.KIB
"""Size of the queue that ends the wait in any case. The fixed cost of so large an entry hardly matters."""
SLOW_ENTRY_SECONDS: Final = 0.02
"""Entry latency above which a leader stops waiting between entries.

Disks or network latency then limit the throughput, and waiting would only lower it.
"""
PIPELINE_ENTRIES: Final = 16
"""Maximum number of entries in flight on a high-latency link.

At this depth, waiting for a free slot in the pipeline adds a few percent to a round trip.
"""
PIPELINE_SECONDS: Final = 0.004
"""Round-trip time per entry in flight: the pipeline's depth is the round-trip time divided by this value.

A deeper pipeline would cost more in work than it saves in latency.
"""
PIPELINE_SPREAD: Final = 1.25
"""Number of round trips over which a pipeline's entries are spread.

It is greater than 1 because committing an entry takes a disk write in addition to the round trip.
"""
_WEIGHT: Final = 1 / 8
"""Weight of the newest entry in the moving averages."""
_OUTCOME_WEIGHT: Final = 1 / 16
"""Weight of the newest longer wait in the share of the successful ones."""
_FORGOTTEN_WEIGHT: Final = 1 / 256
"""Fraction of the failures that is forgotten for each wait that they shorten, so that the leader tries again."""


def pipeline_depth(round_trip: float) -> int:
    """Return how many entries may be in flight with this round trip, or 0 if it is too short for a pipeline."""
    depth = min(int(round_trip / PIPELINE_SECONDS), PIPELINE_ENTRIES)
    return depth if depth > limits.ENTRIES_IN_FLIGHT else 0


class EntryPace:
    """Moving averages of entry size and latency during one term as leader. Runs on the tick thread."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._mean_operations = 0.0
        self._mean_seconds = 0.0
        # Index of the last entry that held operations.
        self._last_index = 0
        self._appended_at = 0.0
        # Size of the queue at which the wait is over. Infinite unless the leader is waiting for its callers.
        self._enough_bytes = math.inf
        self._is_wait_longer = False
        self._successful_share = 1.0
        self.due_at = -math.inf
        """Time at which the next entry is due, however few operations are queued.

        Infinite while a busy leader waits for its previous entry to be applied.
        """

    def is_due(self, now: float, queued_bytes: int) -> bool:
        """Return True if the next entry may be appended, given the total size of the queued operations."""
        return now >= self.due_at or queued_bytes >= self._enough_bytes

    def on_appended(self, index: int, operations: int, now: float, round_trip: float) -> None:
        """Record that the leader appended an entry at `index`. `operations` is the number of operations in it.

        `round_trip` is the round-trip time from the leader to its nearest majority.
        """
        self._mean_operations += (operations - self._mean_operations) * _WEIGHT
        self._last_index = index
        self._appended_at = now
        self._enough_bytes = math.inf
        if self._is_wait_longer:
            self._is_wait_longer = False
            self._successful_share += ((now < self.due_at) - self._successful_share) * _OUTCOME_WEIGHT
        if depth := pipeline_depth(round_trip):
            self.due_at = now + PIPELINE_SPREAD * round_trip / depth
            return
        is_busy = self._mean_operations >= BUSY_OPERATIONS and self._mean_seconds <= SLOW_ENTRY_SECONDS
        self.due_at = math.inf if is_busy else -math.inf

    def on_applied(self, index: int, size: int, began: float, queued_bytes: int) -> None:
        """Record that the entry at `index`, of `size` bytes, was applied between the time `began` and now.

        `queued_bytes` is the total size of the operations that have missed this entry.
        """
        if index != self._last_index:
            return
        now = self._now()
        self._mean_seconds += (now - self._appended_at - self._mean_seconds) * _WEIGHT
        if self.due_at == math.inf:
            self.due_at = now + self._begin_wait(now - began)
            self._enough_bytes = min(queued_bytes + RETURNED_SHARE * size, GATHER_BYTES)

    def _begin_wait(self, apply_seconds: float) -> float:
        """Choose the limit of the wait that begins now, and return it."""
        usual = min(GATHER_SHARE * self._mean_seconds, GATHER_SECONDS)
        loaded = min(LOADED_GATHER_FACTOR * apply_seconds, LOADED_GATHER_SHARE * self._mean_seconds, SLOW_ENTRY_SECONDS)
        if loaded <= usual:
            return usual
        if self._successful_share < SUCCESSFUL_SHARE:
            self._successful_share += (1 - self._successful_share) * _FORGOTTEN_WEIGHT
            return usual
        self._is_wait_longer = True
        return loaded
