"""Decides when a leader sends its log to the members that no commit needs. This module does no input or output.

No commit needs an observer, but each append costs the leader as much as one to a voter. So observers are left out of
the rounds for the voters, and get many entries in one append. Only an observer at which a caller waits is served as
soon as there is something to tell it.

A voter that is far beyond the nearest majority is served in the same way, at the interval of its heartbeat. On a long
line with loss, TCP lets only a few packets through in a round trip, however small they are.

All this delays messages and changes none, so it has no bearing on safety.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

OBSERVER_SECONDS: Final = 0.2
"""An observer without callers gets an append after this long. It needs no heartbeats, since it never campaigns."""
QUIET_SECONDS: Final = 0.005
"""A round waits until nothing has been committed for this long, so that the callers of a commit are answered first."""
OBSERVER_ENTRIES: Final = 16
"""A round comes sooner after this many entries. Even the largest ones then fit a link's queue and the kept log."""


class ObserverPace:
    """Tracks which observers are due for an append. Runs on the tick thread."""

    def __init__(self) -> None:
        self.interval = OBSERVER_SECONDS
        """A round follows the previous one after this many seconds."""
        self._round_at = float("-inf")
        """At this time all observers are due."""
        self._round_index = 0
        """The log ended here when all observers were last due."""
        self._commit_index = 0
        self._committed_at = float("-inf")
        """At this time the commit index was first seen at `_commit_index`."""
        self._awaited: dict[str, int] = {}
        """Maps an observer to the last index for which a caller there waits."""
        self._told: dict[str, int] = {}
        """Maps an observer to the commit index that it was last sent. If that append is lost, the next round has it."""

    def expedite(self, observer: str, index: int) -> None:
        """Make `observer` due at each commit up to `index`."""
        self._awaited[observer] = max(index, self._awaited.get(observer, 0))

    def take_due(self, observers: Set[str], now: float, last_index: int, commit_index: int) -> Set[str]:
        """Return those of the `observers` that are due. The caller must send each of them an append now."""
        if commit_index != self._commit_index:
            self._commit_index = commit_index
            self._committed_at = now
        # A round takes a while. So it waits for a moment in which no caller does, unless that is long in coming.
        is_quiet = commit_index == last_index and now - self._committed_at >= QUIET_SECONDS
        round_at = self._round_at if is_quiet else self._round_at + self.interval / 2
        if now >= round_at or last_index - self._round_index >= OBSERVER_ENTRIES:
            self._round_at = now + self.interval
            self._round_index = last_index
            self._awaited = {each: index for each, index in self._awaited.items() if index > commit_index}
            self._told = dict.fromkeys(observers, commit_index)
            return observers
        due = {each for each, index in self._awaited.items() if min(index, commit_index) > self._told.get(each, 0)}
        self._told.update(dict.fromkeys(due, commit_index))
        return due
