"""Decides which followers a leader leaves out of a round of appends. This module does no input or output.

An append costs both ends about the same whether it has one entry or many, and a commit needs only a majority. So a
leader that appends without a pause sends each entry at once only to its quickest voters, and to followers with callers.
The others are *spared*: they get many entries in one append, within `limits.NOTICE_SECONDS`.

The leader finds its quickest voters in a *race*, which is a few entries that go to all followers. A race begins after
each pause, at regular intervals, and as soon as a commit is overdue. So a voter that becomes slow, freezes or dies
delays the entries that are under way by `PATIENCE` times the usual time of a commit, and later ones not at all.

A *commit notice* is an append that carries only a new commit index. It costs a follower a third of what an entry does,
so followers without callers are spared frequent notices, too.

All this delays messages and changes none, so it has no bearing on safety.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Set
from statistics import median
from typing import Final, NamedTuple

from raftcluster.internal import limits

PAUSE_SECONDS: Final = 0.005
"""A leader that has had nothing to commit for this long is not busy, and spares no follower its next entries."""
RACE_ENTRIES: Final = 8
"""A race has this many entries. That gives a follower that was spared the time to catch up, and then to win some."""
CYCLE_ENTRIES: Final = 256
"""A busy leader begins a new race after this many entries."""
SPARED_ENTRIES: Final = 16
"""No follower is spared more entries in a row. Even the largest ones then fit a link's queue and the kept log."""
PATIENCE: Final = 2.0
"""A commit is overdue when it takes this many times as long as it did in the median of the last race."""
SLOW_COMMIT_SECONDS: Final = limits.NOTICE_SECONDS / 4
"""Where commits take longer than this, no follower is spared entries: few would share an append."""


class _Sent(NamedTuple):
    """Stands for an entry that is sent, and not committed yet."""

    entry_index: int
    sent_at: float


class FollowerPace:
    """Tracks what the followers of one leadership were spared. Runs on the tick thread."""

    def __init__(self, match_index: Callable[[str], int | None]) -> None:
        """`match_index` returns the last index that a voter has acknowledged."""
        self._match_index = match_index
        self._awaited: dict[str, int] = {}
        """Maps a follower to the last index for which a caller there has waited."""
        self._round_at = math.inf
        """At this time all followers must get an append. It is infinite while none has been spared anything."""
        self._notice_at = 0.0
        """This is the earliest time at which all followers get another commit notice."""
        self._last_index = 0
        self._idle_since = -math.inf
        """At this time the last entry was committed. It is infinite while an entry is not."""
        self._streak = 0
        """This many entries have been appended since the last race began."""
        self._racing: deque[_Sent] = deque()
        """These entries belong to the race."""
        self._commit_seconds: list[float] = []
        """The commits of the race have taken this long."""
        self._usual_seconds = math.inf
        """This is the median of `_commit_seconds`."""
        self._wins: Counter[str] = Counter()
        """Counts for each voter the entries of the race that it had acknowledged when they were committed."""
        self._withheld: deque[_Sent] = deque()
        """These entries have not been sent to all followers."""
        self._withheld_count = 0
        """This many entries, committed or not, have not been sent to all followers."""

    def due_at(self) -> float:
        """Return the time at which all followers must get an append. It is infinite if they lack nothing."""
        return min(self._round_at, self._overdue_at())

    def _overdue_at(self) -> float:
        return self._withheld[0].sent_at + PATIENCE * self._usual_seconds if self._withheld else math.inf

    def expedite(self, follower: str, index: int) -> None:
        """Spare `follower` nothing up to the commit of `index`, because a caller waits there."""
        self._awaited[follower] = index

    def hurry(self) -> None:
        """Make a round to all followers due now, if one of them has been spared anything."""
        if self._round_at < math.inf:
            self._round_at = -math.inf

    def on_round(self, now: float) -> None:
        """Note that all followers have been sent all entries, and the commit index."""
        if now >= self._overdue_at():
            self._streak = 0
        if now >= self._round_at:
            self._notice_at = now + limits.NOTICE_SECONDS  # This round stands in for the next notice to all.
        self._round_at = math.inf
        self._withheld.clear()
        self._withheld_count = 0

    def on_commit(self, index: int, now: float, voters: Set[str]) -> None:
        """Note that the entries up to `index` are committed. `voters` are the followers that vote."""
        if index >= self._last_index:
            self._idle_since = min(self._idle_since, now)
        while self._withheld and self._withheld[0].entry_index <= index:
            self._withheld.popleft()
        while self._racing and self._racing[0].entry_index <= index:
            entry_index, sent_at = self._racing.popleft()
            self._commit_seconds.append(now - sent_at)
            self._usual_seconds = median(self._commit_seconds)
            self._wins.update(voter for voter in voters if (self._match_index(voter) or 0) >= entry_index)

    def spare_entry(self, index: int, now: float, voters: Set[str], linked: Set[str]) -> Set[str]:
        """Return those of the following `voters` that are spared the new entry at `index`.

        The caller must send it to all other followers now. `linked` are the peers that have a link to the leader.
        """
        if now - self._idle_since >= PAUSE_SECONDS or self._streak >= CYCLE_ENTRIES:
            self._streak = 0
        if self._streak == 0:
            self._begin_race()
        self._streak += 1
        self._last_index = index
        self._idle_since = math.inf
        if self._streak <= RACE_ENTRIES:
            self._racing.append(_Sent(index, now))
            return frozenset()
        if self._usual_seconds > SLOW_COMMIT_SECONDS or self._withheld_count >= SPARED_ENTRIES:
            return frozenset()
        spared = self._unneeded(index, voters, linked)
        if spared:
            self._withheld.append(_Sent(index, now))
            self._withheld_count += 1
            self._round_at = min(self._round_at, now + limits.NOTICE_SECONDS)
        return spared

    def _begin_race(self) -> None:
        self._racing.clear()
        self._commit_seconds.clear()
        self._usual_seconds = math.inf
        self._wins.clear()

    def _unneeded(self, index: int, voters: Set[str], linked: Set[str]) -> Set[str]:
        """Return the linked voters that are not among the quickest majority, and have had no callers lately."""
        with_callers = {follower for follower, awaited in self._awaited.items() if awaited > index - RACE_ENTRIES}

        def rank(voter: str) -> tuple[int, str]:
            # A voter with callers gets the entry anyway. So it stands in for another unless it is clearly slower.
            head_start = RACE_ENTRIES // 2 if voter in with_callers else 0
            return -self._wins[voter] - head_start, voter

        needed = (len(voters) + 1) // 2  # This many followers are a majority together with the leader.
        return set(sorted(voters & linked, key=rank)[needed:]) - with_callers

    def spare_notice(self, applied: int, now: float, followers: Set[str]) -> Set[str]:
        """Return those of the `followers` that are spared the notice of the commits after the index `applied`.

        The caller must send it to all others now.
        """
        if now >= self._notice_at:
            # This is a token bucket: after a quiet time, a burst of notices goes to all followers without a pause.
            full_bucket_at = now - limits.NOTICE_BURST * limits.NOTICE_SECONDS
            self._notice_at = max(self._notice_at, full_bucket_at) + limits.NOTICE_SECONDS
            return frozenset()
        spared = {follower for follower in followers if self._awaited.get(follower, 0) <= applied}
        if spared:
            self._round_at = min(self._round_at, now + limits.NOTICE_SECONDS)
        return spared
