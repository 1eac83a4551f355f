"""Selection of the followers that a busy leader skips in a round of appends. This module does no I/O.

An append costs both ends about the same whether it has one entry or many, and a commit needs only a majority. A leader
that appends continuously therefore sends each entry immediately only to its fastest voters, and to followers with
waiting callers. The other followers are *spared*: they receive many entries in one append, within
`limits.NOTICE_SECONDS`.

The leader finds its fastest voters in a *race*: a few entries that go to all followers. A race starts after each idle
period, at regular intervals, and as soon as a commit is overdue. A voter that slows down, freezes or dies thus delays
the entries in flight by `PATIENCE` times the usual commit latency, and later entries not at all.

A *commit notice* is an append that carries only a new commit index. It costs a follower a third as much as an entry, so
followers without callers are spared frequent notices, too.

This module only delays messages and never changes them, so it does not affect safety.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Set
from statistics import median
from typing import Final, NamedTuple

from raftcluster.internal import limits

PAUSE_SECONDS: Final = 0.005
"""Idle time after which a leader no longer counts as busy, and sends its next entries to all followers."""
RACE_ENTRIES: Final = 8
"""Number of consecutive entries sent to all followers to find the fastest voters (a *race*).

This gives a previously skipped follower enough time to catch up and to compete for the later entries of the race.
"""
CYCLE_ENTRIES: Final = 256
"""Number of entries after which a busy leader measures again which voters are fastest."""
SPARED_ENTRIES: Final = 16
"""Maximum number of consecutive entries withheld from a follower.

That many entries fit in a link's queue and in the retained log, even if they have the maximum size.
"""
PATIENCE: Final = 2.0
"""Multiple of the usual commit latency after which a commit is overdue.

The usual latency is the median over the entries of the last race (see `RACE_ENTRIES`).
"""
SLOW_COMMIT_SECONDS: Final = limits.NOTICE_SECONDS / 4
"""Commit latency above which every entry goes to all followers immediately.

At that latency, withholding entries would combine only a few of them into one append.
"""


class _Sent(NamedTuple):
    """An entry that was sent but is not committed yet."""

    entry_index: int
    sent_at: float


class FollowerPace:
    """Tracks the appends that a leader withholds from its followers during one term. Runs on the tick thread."""

    def __init__(self, match_index: Callable[[str], int | None]) -> None:
        """Start with nothing withheld. `match_index` returns the last index that a voter has acknowledged."""
        self._match_index = match_index
        # For each follower, the last index that a caller on that follower waited for.
        self._awaited: dict[str, int] = {}
        # When all followers must be sent an append. Infinite while nothing has been withheld.
        self._round_at = math.inf
        # Earliest time of the next commit notice to all followers.
        self._notice_at = 0.0
        self._last_index = 0
        # When the last entry was committed. Infinite while an entry is uncommitted.
        self._idle_since = -math.inf
        # Number of entries appended since the last race started.
        self._streak = 0
        # Uncommitted entries of the race.
        self._racing: deque[_Sent] = deque()
        # Commit latencies of the race.
        self._commit_seconds: list[float] = []
        # Median of `_commit_seconds`.
        self._usual_seconds = math.inf
        # For each voter, how many entries of the race it had acknowledged by the time they were committed.
        self._wins: Counter[str] = Counter()
        # Uncommitted entries that have not been sent to all followers.
        self._withheld: deque[_Sent] = deque()
        # Number of entries, committed or not, that have not been sent to all followers.
        self._withheld_count = 0

    def due_at(self) -> float:
        """Return when all followers must be sent an append, or infinity if nothing has been withheld."""
        return min(self._round_at, self._overdue_at())

    def _overdue_at(self) -> float:
        return self._withheld[0].sent_at + PATIENCE * self._usual_seconds if self._withheld else math.inf

    def expedite(self, follower: str, index: int) -> None:
        """Withhold nothing from `follower` until `index` is committed, because one of its callers is waiting."""
        self._awaited[follower] = index

    def hurry(self) -> None:
        """Make a round of appends to all followers due now, if anything has been withheld from one of them."""
        if self._round_at < math.inf:
            self._round_at = -math.inf

    def on_round(self, now: float) -> None:
        """Record that all followers have been sent all entries and the commit index."""
        if now >= self._overdue_at():
            self._streak = 0
        if now >= self._round_at:
            self._notice_at = now + limits.NOTICE_SECONDS  # This round replaces the next notice to all.
        self._round_at = math.inf
        self._withheld.clear()
        self._withheld_count = 0

    def on_commit(self, index: int, now: float, voters: Set[str]) -> None:
        """Record that the entries up to `index` are committed. `voters` are the voting followers."""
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
        """Return the voting followers (`voters`) from which the new entry at `index` is withheld for now.

        The caller must send the entry to all other followers now. `linked` are the peers with a link to the leader.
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
        """Return the linked voters that are not in the fastest majority and have had no recent callers."""
        with_callers = {follower for follower, awaited in self._awaited.items() if awaited > index - RACE_ENTRIES}

        def rank(voter: str) -> tuple[int, str]:
            # A voter with callers receives the entry anyway, so it is preferred unless it is clearly slower.
            head_start = RACE_ENTRIES // 2 if voter in with_callers else 0
            return -self._wins[voter] - head_start, voter

        needed = (len(voters) + 1) // 2  # Followers that form a majority together with the leader.
        return set(sorted(voters & linked, key=rank)[needed:]) - with_callers

    def spare_notice(self, applied: int, now: float, followers: Set[str]) -> Set[str]:
        """Return the `followers` that need not be told yet of the commits after index `applied`.

        The caller must send the commit notice to all other followers now.
        """
        if now >= self._notice_at:
            # Token bucket: after a quiet period, a burst of notices goes to all followers without delay.
            full_bucket_at = now - limits.NOTICE_BURST * limits.NOTICE_SECONDS
            self._notice_at = max(self._notice_at, full_bucket_at) + limits.NOTICE_SECONDS
            return frozenset()
        spared = {follower for follower in followers if self._awaited.get(follower, 0) <= applied}
        if spared:
            self._round_at = min(self._round_at, now + limits.NOTICE_SECONDS)
        return spared
