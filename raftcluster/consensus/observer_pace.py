"""Scheduling of a leader's appends to members that no commit depends on. This module does no I/O.

No commit needs an observer, yet an append to one costs the leader as much as an append to a voter. Observers are
therefore left out of the voters' rounds, and receive many entries in one append. Only an observer with a waiting caller
is served as soon as there is something to send.

A voter that is much farther away than the nearest majority is served in the same way, at its heartbeat interval. Fewer
appends help there, because on a lossy high-latency link TCP lets only a few packets through per round trip, however
small the packets are.

This module only delays messages and never changes them, so it does not affect safety.
"""

from collections.abc import Set
from typing import Final

OBSERVER_SECONDS: Final = 0.2
"""Interval between appends to an observer without callers. Observers never campaign, so they need no heartbeats."""
QUIET_SECONDS: Final = 0.005
"""Delay between the last commit and a round of appends, so that the commit's callers are answered first.

This delay postpones a round by at most half an interval.
"""
OBSERVER_ENTRIES: Final = 16
"""Number of new entries after which observers are sent an append before the interval is over.

That many entries fit in a link's queue and in the retained log, even if they have the maximum size.
"""


class ObserverPace:
    """The schedule of appends to one group of members: the observers, or the far voters. Runs on the tick thread."""

    def __init__(self) -> None:
        self.interval = OBSERVER_SECONDS
        """Seconds between two rounds of appends."""
        # When all observers are next due.
        self._round_at = float("-inf")
        # Last log index at the time of the previous round.
        self._round_index = 0
        self._commit_index = 0
        # When the commit index was first seen at `_commit_index`.
        self._committed_at = float("-inf")
        # For each observer, the last index that a caller on that observer waits for.
        self._awaited: dict[str, int] = {}
        # Commit index last sent to each observer. If that append is lost, the next round makes up for it.
        self._sent_commit_index: dict[str, int] = {}

    def expedite(self, observer: str, index: int) -> None:
        """Make `observer` due for an append at each commit up to `index`, instead of at the next round."""
        self._awaited[observer] = max(index, self._awaited.get(observer, 0))

    def take_due(self, observers: Set[str], now: float, last_index: int, commit_index: int) -> Set[str]:
        """Return the `observers` that are due. The caller must send each of them an append now."""
        if commit_index != self._commit_index:
            self._commit_index = commit_index
            self._committed_at = now
        # A round takes a while, so defer it until no caller is waiting, but by at most half an interval.
        is_quiet = commit_index == last_index and now - self._committed_at >= QUIET_SECONDS
        round_at = self._round_at if is_quiet else self._round_at + self.interval / 2
        if now >= round_at or last_index - self._round_index >= OBSERVER_ENTRIES:
            self._round_at = now + self.interval
            self._round_index = last_index
            self._awaited = {each: index for each, index in self._awaited.items() if index > commit_index}
            self._sent_commit_index = dict.fromkeys(observers, commit_index)
            return observers
        due = {
            each
            for each, index in self._awaited.items()
            if min(index, commit_index) > self._sent_commit_index.get(each, 0)
        }
        self._sent_commit_index.update(dict.fromkeys(due, commit_index))
        return due
