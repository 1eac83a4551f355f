"""Cluster time: the clock by which state machines measure delays and lifetimes. It is no host's wall clock.

Every append carries the leader's cluster time. Each node notes it with its own CLOCK_BOOTTIME, which no administrator sets
and which runs on while a machine is suspended. The leader advances the time by elapsed boot time; its successor continues
from the last time it heard. Wall clocks only steer: the rate follows the lower median of a quorum's wall clocks by at most
5 %, so the wall clock of one host decides nothing.

Stamps in the log never decrease, and a change of leader shifts them by at most one message delay:

1. A leader stamps max(noted + elapsed, last stamp in its own log).
2. Within a term a follower notes max(heard, noted + 0.95 x elapsed), since messages may arrive late or twice.
3. A restarted leader stamps nothing until a quorum has answered. It continues from the time of the latest term that the
   quorum knows, and from the median of wall clocks only if none of them knows the time.
4. Wall clocks are read when their message leaves, not when it is queued.

Times are milliseconds as floats here; a stamp in the log is an integer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from raftcluster import limits

FRESH_MS = 5_000.0
"""A peer's wall clock counts towards the median for this long."""
CEILING_MS = float(limits.TIME_MS)
"""Time stops here, so that messages stay valid, and stamps can be stored, whatever time a peer sends."""
STEER_MS = 100.0
"""A leader chooses the rate so often, however many entries it stamps."""
CORRECTION_MS = 5_000.0
"""The rate is chosen to close the gap to the median in this time, within the slew."""


class Known(NamedTuple):
    """A node's estimate of cluster time, as an acknowledgement carries it."""

    time: float
    term: int
    """The term in which it was heard. The estimate of the latest term is the best."""


class _Answer(NamedTuple):
    wall: float
    at: float
    term: int
    known: Known | None


class ClusterTime:
    """One node's estimate. `boot` and `wall` return milliseconds. Thread: tick thread only."""

    def __init__(self, boot: Callable[[], float], wall: Callable[[], float], disabled: Collection[str] = ()) -> None:
        self._boot, self.wall = boot, wall
        self._disabled = frozenset(disabled)
        self._time: float | None = None
        self._noted_at = 0.0
        self._term = -1
        """The term that `_time` comes from."""
        self._leading = -1
        """The last term in which this node stamped."""
        self._rate = 1.0
        """Milliseconds of cluster time per millisecond since `_noted_at`; 1 for a time that was heard."""
        self._answers: dict[str, _Answer] = {}

    def _elapsed(self) -> float:
        return self._boot() - self._noted_at

    def _here(self) -> float:
        """The noted time plus what has passed since. The rate holds only for the time that closing the gap takes: a leader
        that was cut off for an hour is not three minutes off when it returns."""
        assert self._time is not None
        elapsed = self._elapsed()
        return self._time + elapsed + (self._rate - 1.0) * min(elapsed, CORRECTION_MS)

    def _note(self, time: float, term: int) -> None:
        self._time, self._noted_at, self._term = min(time, CEILING_MS), self._boot(), term

    def now(self) -> float | None:
        """The best estimate; None if this node has not heard the time yet.

        Invariant: the next stamp is not below it, in any term.
        """
        return None if self._time is None else min(self._here(), CEILING_MS)

    # ---- follower

    def follow(self, term: int, time: float) -> None:
        """Note the `time` in an append of `term`."""
        if self._time is not None and term == self._term and "late_time" not in self._disabled:
            time = max(time, self._time + self._elapsed() * (1 - limits.CLOCK_SLEW))
        self._note(time, term)
        self._rate = 1.0

    def known(self) -> Known | None:
        """The estimate to acknowledge an append with."""
        now = self.now()
        return None if now is None else Known(now, self._term)

    # ---- leader

    def note_clocks(self, peer: str, term: int, wall: float, known: Known | None) -> None:
        """Note the clocks in `peer`'s acknowledgement of an append of `term`."""
        self._answers[peer] = _Answer(wall, self._boot(), term, known)

    def stamp(self, term: int, last: float, voters: Collection[str], me: str) -> float | None:
        """The stamp for an entry of `term`; None while the time is unknown. `last` is the greatest stamp in this node's log and
        tables."""
        if self._time is None and not self._learn(term, last, voters, me):
            return None
        if self._leading == term and self._elapsed() < STEER_MS:
            return self.now()
        time = self._here()
        if self._leading != term:  # first use in this term
            self._leading, self._rate = term, 1.0
            if "time_floor" not in self._disabled:
                time = max(time, last)
        median = self._median(term, voters, me)
        if median is not None:
            slew = limits.CLOCK_SLEW
            self._rate = 1.0 + max(-slew, min(slew, (median - time) / CORRECTION_MS))
        self._note(time, term)
        return self._time

    def skews(self, term: int, voters: Collection[str], me: str) -> dict[str, float]:
        """At the leader: node -> milliseconds between its wall clock and the quorum's median. Empty without a fresh quorum."""
        median = self._median(term, voters, me)
        if median is None:
            return {}
        walls = {me: self.wall()} | {peer: a.wall + self._boot() - a.at for peer, a in self._fresh(term).items()}
        return {peer: wall - median for peer, wall in walls.items()}

    def _fresh(self, term: int) -> dict[str, _Answer]:
        now = self._boot()
        return {peer: a for peer, a in self._answers.items() if a.term == term and now - a.at < FRESH_MS}

    def _fresh_voters(self, term: int, voters: Collection[str], me: str) -> list[_Answer]:
        return [a for peer, a in self._fresh(term).items() if peer in voters and peer != me]

    def _median(self, term: int, voters: Collection[str], me: str) -> float | None:
        """The lower median of a quorum's wall clocks, this host's included."""
        now = self._boot()
        walls = [self.wall()] + [a.wall + (now - a.at) for a in self._fresh_voters(term, voters, me)]
        if 2 * len(walls) <= len(voters):
            return None
        return sorted(walls)[(len(walls) - 1) // 2]

    def _learn(self, term: int, last: float, voters: Collection[str], me: str) -> bool:
        """Set the time from a quorum's answers; False without a quorum."""
        median = self._median(term, voters, me)
        if median is None:
            return False
        now = self._boot()
        answers = self._fresh_voters(term, voters, me)
        known = [(a.known.term, a.known.time + (now - a.at)) for a in answers if a.known is not None]
        heard, time = max(known, default=(term, max(last, median)))
        self._note(time, heard)
        return True
