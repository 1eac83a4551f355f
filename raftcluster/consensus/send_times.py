"""Tells a follower how long ago an append was sent at the most, which the append itself cannot show.

An append may have waited in a socket buffer while the follower was paused, or in the network. The cluster time in it
is no help, because the follower learns the cluster time from the same appends. Only a round trip bounds the delay:

1. The follower asks its leader for a read index, and notes the time by its own clock.
2. A link keeps its messages in order. So the first append after the answer was sent after that time.
3. Cluster time runs at most `_FASTEST_RATE` times as fast as the follower's clock. So the cluster time in each later
   append of the term shows how much later it was sent at the least.

The bound loses 5% of the time since the round trip, which is therefore repeated. Times are in milliseconds, and the
follower's clock is the boot time, which keeps running while its host is suspended.
"""

import math
from typing import Final

from raftcluster.internal import limits

ROUND_TRIP_INTERVAL_MS: Final = 10_000.0
"""Interval at which a follower repeats the round trip. Its bound is therefore up to half a second too high."""
RETRY_MS: Final = 3_000.0
"""Interval at which a follower without a bound drops its request and asks again. It must exceed any round trip."""
_FASTEST_RATE: Final = (1 + limits.CLOCK_SLEW) * 1.001
"""The leader's highest rate of cluster time, with an allowance for the drift between two hosts' clocks."""


class SendTimes:
    """The earliest times at which the appends of the current leader may have been sent. Runs on the tick thread."""

    def __init__(self) -> None:
        self._term = -1
        # The highest cluster time in an append of this term.
        self._latest = -math.inf
        # A new append with the cluster time t was sent no earlier than `_offset + t / _FASTEST_RATE`.
        self._offset = -math.inf
        # When the follower sent the last request that its leader has answered, until the next append arrives.
        self._answered: float | None = None
        self._asked_at = -math.inf

    def is_round_trip_due(self, now: float) -> bool:
        """Return True if the follower should ask for a read index."""
        return now - self._asked_at >= (RETRY_MS if self._offset == -math.inf else ROUND_TRIP_INTERVAL_MS)

    def on_request(self, now: float) -> None:
        """Note that the follower has asked for a read index, for whatever reason."""
        self._asked_at = now

    def on_answer(self, term: int, asked_at: float) -> None:
        """Note that the leader of `term` has answered the request that was sent at `asked_at`."""
        if term == self._term:
            self._answered = asked_at

    def on_append(self, term: int, time: float, now: float) -> float:
        """Return the earliest time at which an append with this cluster `time` was sent. It is -inf if unknown."""
        if term != self._term:
            self._term = term
            self._latest = self._offset = self._asked_at = -math.inf
            self._answered = None
        if time <= self._latest:  # It may be the duplicate of an old append.
            return -math.inf
        self._latest = time
        least_elapsed = time / _FASTEST_RATE
        if self._offset + least_elapsed > now:  # Cluster time has jumped ahead.
            self._offset = self._asked_at = -math.inf
        if self._answered is not None:
            self._offset = max(self._offset, self._answered - least_elapsed)
            self._answered = None
        return self._offset + least_elapsed
