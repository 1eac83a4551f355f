"""Checker that compares cluster time with true time, which only the simulation knows.

The guarantees under test:

- The timestamps of committed entries never decrease.
- Within one *timeline*, cluster time runs at most 5 % faster or slower than true time, apart from the delay of the
  message from which a new leader took over the time.
- Wall clocks have no influence.

A new timeline starts when a leader has no peer to learn cluster time from: the first leader, or a leader after all
nodes restarted at once. Another starts when such a leader, having held the time back because no second clock confirmed
its own, jumps forward. Across timelines, only the first guarantee is checked.

To compute the tolerance, the checker attaches `TimeMetadata` to messages, and tracks how stale each node's knowledge
of cluster time is. When a new leader starts stamping entries, its knowledge is late by the message delay (`received -
sent`), and has been drifting at the rate of its own clock since. Exactly that much extra error is allowed between
timestamps from before and after the leader change.

Time that was lost because a leader was late is normally never regained. A node can succeed that leader only if it holds
one of its entries, and then it either heard the leader's time along with the entry, or asks peers that did. The
exception is when all those nodes have restarted in the meantime, and the peer that is asked knows only the time of an
older term. Cluster time may then *leap* forward by as much as it was late.
"""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

RATE: Final = 0.05 + 1e-3  # maximum slew, plus the drift between two hosts' clocks
SLACK: Final = 0.004  # rounding: timestamps are whole milliseconds
FRESH_SECONDS: Final = 5.0


class Sample(NamedTuple):
    """The origin of a node's knowledge of cluster time.

    The value came from the leader of `term`, was accurate at true time `sent`, and reached the node at true time
    `received`.
    """

    term: int
    sent: float
    received: float
    timeline: int


class TimeMetadata(NamedTuple):
    """Metadata attached to a message, invisible to the nodes: the true send time and the sender's `Sample`."""

    sent: float
    known: Sample | None


class TimelinePosition(NamedTuple):
    """The timeline that a timestamp belongs to, and the leaps that were allowed before it."""

    timeline: int
    leapt: float
    """The total by which cluster time may have leapt so far, in seconds."""


class _Stamp(NamedTuple):
    first: float
    """The earliest true time at which the entry may have been stamped."""
    last: float
    """The latest true time at which the entry may have been stamped."""
    stamp: float
    who: str
    timeline: int
    late: float
    early: float
    leapt: float


class _Answer(NamedTuple):
    term: int
    received: float
    sent: float
    known: Sample


class ClusterTimeChecker:
    """Tracks what each node knows about cluster time, and checks the timestamps of committed entries.

    The simulation reports restarts, messages, leader changes and stamped entries as they happen, then calls `check`.
    Nodes are identified by `name`, and `now` is always true time. `violate(rule, details)` is called for each
    violation. The module docstring explains the rules.
    """

    def __init__(self, violate: Callable[[str, str], None]) -> None:
        self._violate = violate
        self._samples: dict[str, Sample] = {}
        self._answers: dict[tuple[str, str], _Answer] = {}
        self._leader_terms: dict[str, int] = {}
        # The true time at which each term's leader started stamping, by term.
        self._begun: dict[int, float] = {}
        self._late = self._early = self._leapt = 0.0
        self.timelines = 0
        self.timeline_beginnings: list[float] = []
        """The true time at which each timeline began."""
        self._stamps: dict[tuple[int, int], _Stamp] = {}

    def on_restart(self, name: str) -> None:
        """Record that node `name` restarted, and so lost its knowledge of cluster time."""
        self._samples.pop(name, None)
        self._leader_terms.pop(name, None)
        self._answers = {k: a for k, a in self._answers.items() if k[0] != name}

    def metadata(self, name: str, now: float) -> TimeMetadata:
        """Return the `TimeMetadata` to attach to a message in which node `name` sends its cluster time."""
        return TimeMetadata(now, self._samples.get(name))

    def on_append(self, name: str, term: int, note: TimeMetadata, now: float) -> None:
        """Record that node `name` accepted an append from the leader of `term`. The newest sample is kept."""
        if note.known is None:
            return
        sample = Sample(term, note.sent, now, note.known.timeline)
        held = self._samples.get(name)
        if held is None or (sample.term, sample.sent) > (held.term, held.sent):
            self._samples[name] = sample

    def on_time_reply(self, name: str, peer: str, term: int, note: TimeMetadata, now: float) -> None:
        """Record that `peer` told node `name`, the leader of `term`, what it knows about cluster time."""
        if note.known is not None:
            self._answers[name, peer] = _Answer(term, now, note.sent, note.known)

    def refresh_leader(self, name: str, term: int, now: float) -> bool:
        """Return whether `on_leader_start` was already called for leader `name` in `term`.

        If so, also refresh the leader's sample, since a leader is the source of cluster time and cannot be stale.
        """
        if self._leader_terms.get(name) != term:
            return False
        self._samples[name] = Sample(term, now, now, self._samples[name].timeline)
        return True

    def on_leader_start(self, name: str, term: int, now: float, voters: Collection[str], stamped: int) -> None:
        """Record that node `name`, elected by `voters`, starts stamping entries in `term`, and widen the tolerances.

        The leader continues from its own sample, or else from a voter's recent answer. With neither, it starts a new
        timeline.

        `stamped` is the latest term that has a stamped entry which is committed, or which is in the new leader's log
        and so will be.
        """
        self._leader_terms[name] = term
        sample = self._samples.get(name)
        asked = sample is None
        if sample is None:
            sample = self._asked(name, term, now, voters)
        if sample is None:
            self.timelines += 1
            self.timeline_beginnings.append(now)
            sample = Sample(term, now, now, self.timelines)
        since = sample.sent
        if sample.term < stamped:
            self._leapt += self._late
            # The sample predates the last stamped term. The leaders since then drifted independently of it, so count
            # the drift from when the first of them took over.
            since = min([since, *(at for later, at in self._begun.items() if later > sample.term)])
        self._begun[term] = now
        running = RATE * (now - since)
        if asked:
            self._leapt += running  # the peer that was asked may have missed the last leader's corrections
        self._late += sample.received - sample.sent + running
        self._early += running
        self._samples[name] = Sample(term, now, now, sample.timeline)

    def allow_jump(self, name: str, now: float) -> bool:
        """Start a new timeline, because leader `name` is about to stop holding the time back. Always returns True."""
        self.timelines += 1
        self.timeline_beginnings.append(now)
        self._samples[name] = self._samples[name]._replace(timeline=self.timelines)
        return True

    def _asked(self, name: str, term: int, now: float, voters: Collection[str]) -> Sample | None:
        known = [
            a
            for (asker, peer), a in self._answers.items()
            if asker == name and peer in voters and a.term == term and now - a.received < FRESH_SECONDS
        ]
        if not known:
            return None
        latest = max(a.known.term for a in known)
        worst = max((a for a in known if a.known.term == latest), key=lambda a: a.received - a.sent - a.known.sent)
        sample = worst.known
        return Sample(latest, sample.sent, sample.received + worst.received - worst.sent, sample.timeline)

    def on_stamp(self, name: str, index: int, term: int, stamp: int, began: float, now: float) -> None:
        """Record that leader `name` wrote an entry with timestamp `stamp` (ms) between true times `began` and `now`."""
        sample = self._samples.get(name)
        if sample is not None:
            self._stamps[index, term] = _Stamp(
                began, now, stamp / 1000, name, sample.timeline, self._late, self._early, self._leapt
            )

    def timeline_position(self, place: tuple[int, int]) -> TimelinePosition | None:
        """Return the position of the entry at `place`, an (index, term) pair, or None if no timestamp was recorded."""
        stamp = self._stamps.get(place)
        return None if stamp is None else TimelinePosition(stamp.timeline, stamp.leapt)

    def check(self, committed: list[tuple[int, int]]) -> None:
        """Check each timestamp against the previous one. `committed` has each entry's (index, term), in log order."""
        before: _Stamp | None = None
        for place in committed:
            stamp = self._stamps.get(place)
            if stamp is None:
                continue
            if before is not None:
                gone = stamp.stamp - before.stamp
                least, most = stamp.first - before.last, stamp.last - before.first
                if gone < 0:
                    self._violate("time decreases", f"entry {place}: by {-gone:.3f} s, {before.who} then {stamp.who}")
                elif stamp.timeline == before.timeline:
                    leapt = stamp.leapt - before.leapt
                    if gone > most + RATE * most + stamp.early - before.early + leapt + SLACK:
                        self._violate("time too fast", f"entry {place}: {gone:.3f} s in {most:.3f} s of true time")
                    if gone < least - RATE * least - (stamp.late - before.late) - SLACK:
                        self._violate("time too slow", f"entry {place}: {gone:.3f} s in {least:.3f} s of true time")
            before = stamp
