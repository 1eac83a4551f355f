"""Cluster time: the clock by which state machines measure delays and lifetimes. It is not any host's wall clock.

Once the leader knows the cluster time, every append carries it. Each node records it together with its own
CLOCK_BOOTTIME, which no administrator can set and which keeps running while a host is suspended. The leader advances
cluster time by the elapsed boot time, and its successor continues from the last time that it heard. Wall clocks only
steer: the rate is slewed by at most 5% toward the lower median of a quorum's wall clocks, so no single host's wall
clock decides anything.

Stamps in the log never decrease, and a change of leader shifts them by at most one message delay:

1. A leader stamps max(recorded + elapsed, last stamp in its own log).
2. Within a term, a follower records max(heard, recorded + 0.95 x elapsed), since messages may arrive late or twice.
3. A restarted leader stamps nothing until a quorum has answered. It continues from the time of the latest term that the
   quorum knows, and from the median of the wall clocks only if no member of the quorum knows the time.
4. Wall clocks are read when their message is sent, not when it is queued.

A lone voter is a quorum, so a median that is far ahead counts only as far as a second host's clock confirms it. Without
that confirmation, a restarted leader *holds the time back*: it continues from the last stamp, as if the cluster had
never been down. The time then jumps once, when the clock is corrected, or when a second host or the operator confirms
it. `internal.timing.time_jumps` defines how far is far. A single-node cluster with no valuable data to lose always
trusts its clock.

Times here are float milliseconds, whereas a stamp in the log is an integer.
"""

from collections.abc import Callable, Collection
from typing import NamedTuple

from raftcluster.internal import limits
from raftcluster.internal.timing.time_jumps import BELIEVED_MS, unconfirmed_ms

FRESH_MS = 5_000.0
"""How long a peer's wall clock reading counts toward the median."""
CEILING_MS = float(limits.TIME_MS)
"""Upper bound on cluster time.

The bound ensures that a peer's bogus time cannot produce an invalid message or a timestamp too large to store.
"""
STEER_MS = 100.0
"""Minimum interval between a leader's adjustments to the rate of cluster time."""
CORRECTION_MS = 5_000.0
"""Time over which the leader aims to close the gap to the median wall clock, subject to `limits.CLOCK_SLEW`."""
IDLE_STAMP_MS = 3_600_000
"""Interval at which an idle leader stamps an empty entry, so that the last stamp shows when the cluster last ran."""


class Known(NamedTuple):
    """A node's estimate of cluster time, as carried by an acknowledgment."""

    time: float
    term: int
    """Term in which the node learned the time. An estimate from a later term takes precedence."""


class _PeerClocks(NamedTuple):
    """The clock readings that a peer sent with an acknowledgment."""

    wall: float
    received_at: float
    """This host's boot time when the acknowledgment arrived."""
    term: int
    known: Known | None


class ClusterTime:
    """One node's estimate of cluster time. Runs on the tick thread."""

    def __init__(self, boot: Callable[[], float], wall: Callable[[], float], disabled: Collection[str] = ()) -> None:
        """Start without an estimate of cluster time.

        `boot` and `wall` return this host's clocks in milliseconds. Tests turn guards off with `disabled`.
        """
        self.boot = boot
        self.wall = wall
        self._disabled = frozenset(disabled)
        # Cluster time at `_recorded_at`, or None until this node learns the time.
        self._time: float | None = None
        # Boot time at which `_time` was recorded.
        self._recorded_at = 0.0
        # Term that `_time` comes from.
        self._term = -1
        # Last term in which this node issued a stamp as leader.
        self._stamped_term = -1
        # Speed of cluster time relative to boot time since `_recorded_at`. Always 1 on a follower.
        self._rate = 1.0
        # Each peer's latest clock readings.
        self._peer_clocks: dict[str, _PeerClocks] = {}
        # True while this leader's time omits the cluster's downtime.
        self._is_held_back = False
        self.set_back = 0.0
        """Total milliseconds by which new leaders have set this node's estimate back.

        A change of leader usually costs at most the delay of a message. A leader that only restarted nodes have elected
        takes the time from their wall clocks, which may be far behind. To compare cluster times of different terms, add
        to each the value that this attribute had then.
        """
        self.awaits_log = False
        """True while this leader must apply its log before it can decide whether to trust its clock."""
        self.can_jump: Callable[[], bool] = lambda: True
        """Returns whether cluster time may now jump forward over downtime that it has omitted so far."""
        self.believed_ms: Callable[[], float] = lambda: BELIEVED_MS
        """Returns the maximum milliseconds by which one unconfirmed clock may advance cluster time.

        The limit depends on the number of members, and on the lifetime of any irreplaceable data.
        """
        self.has_applied_all: Callable[[], bool] = lambda: True
        """Returns True if every entry in the log has been applied."""
        self.on_held_back: Callable[[float], None] = lambda lag: None
        """Called with the downtime in milliseconds when a restarted leader leaves that downtime out of cluster time."""

    def _elapsed(self) -> float:
        return self.boot() - self._recorded_at

    def _extrapolate(self) -> float:
        """Return the last recorded cluster time plus the time elapsed since then.

        The adjusted rate applies only for `CORRECTION_MS`, the time allowed for closing the gap to the median wall
        clock. Otherwise a leader that was partitioned for an hour could be three minutes off when it reconnects.
        """
        assert self._time is not None
        elapsed = self._elapsed()
        correction = (self._rate - 1.0) * min(elapsed, CORRECTION_MS)
        return self._time + elapsed + correction

    def _set_time(self, time: float, term: int) -> None:
        self._time = min(time, CEILING_MS)
        self._recorded_at = self.boot()
        self._term = term
        self.awaits_log = False

    def now(self) -> float | None:
        """Return the best estimate of cluster time, or None if this node has not learned the time yet.

        The next stamp is not below this estimate, in any term.
        """
        return None if self._time is None else min(self._extrapolate(), CEILING_MS)

    # Follower side.

    def follow(self, term: int, time: float) -> None:
        """Update this follower's estimate from the cluster `time` in an append by the leader of `term`."""
        if self._time is not None and term != self._term:
            self.set_back += max(0.0, self._extrapolate() - time)
        elif self._time is not None and "late_time" not in self._disabled:
            lower_bound = self._time + self._elapsed() * (1 - limits.CLOCK_SLEW)
            time = max(time, lower_bound)
        self._set_time(time, term)
        self._rate = 1.0
        self._is_held_back = False

    def known(self) -> Known | None:
        """Return the estimate to send with an acknowledgment, or None if this node has none."""
        now = self.now()
        return None if now is None else Known(now, self._term)

    # Leader side.

    def note_clocks(self, peer: str, term: int, wall: float, known: Known | None) -> None:
        """Record the wall clock and the estimate that `peer` sent when it acknowledged an append of `term`."""
        self._peer_clocks[peer] = _PeerClocks(wall, self.boot(), term, known)

    def stamp(self, term: int, last: float, voters: Collection[str], me: str) -> float | None:
        """Return the stamp for an entry of `term`, or None while the time is unknown. Also adjusts the rate.

        `last` is the highest stamp in this node's log and tables, and `me` is this node's id among the `voters`.
        """
        if self._time is None and not self._learn(term, last, voters, me):
            return None
        if self._stamped_term == term and self._elapsed() < STEER_MS:
            return self.now()
        time = self._extrapolate()
        if self._stamped_term != term:  # First stamp of the term.
            self._stamped_term = term
            self._rate = 1.0
            if "time_floor" not in self._disabled:
                time = max(time, last)
        median = self._median(term, voters, me)
        goal = None if median is None else self._confirmed(median, time, term)
        if goal is not None:
            if self._is_held_back and goal > time - BELIEVED_MS and self.can_jump():
                self._is_held_back = False
                time = max(time, goal)
            wanted_slew = (goal - time) / CORRECTION_MS
            self._rate = 1.0 + max(-limits.CLOCK_SLEW, min(limits.CLOCK_SLEW, wanted_slew))
        elif median is not None:
            self._rate = 1.0
        self._set_time(time, term)
        return self._time

    def jump(self, time: float) -> None:
        """Jump forward to `time`, which the operator has confirmed."""
        self._is_held_back = False
        self._set_time(max(time, self._extrapolate()), self._term)

    def lag(self, term: int, voters: Collection[str], me: str) -> float:
        """Return the milliseconds by which cluster time is behind the quorum's median, or 0 if either is unknown."""
        median = self._median(term, voters, me)
        now = self.now()
        return 0.0 if median is None or now is None else median - now

    def skews(self, term: int, voters: Collection[str], me: str) -> dict[str, float]:
        """Return, for each node, the milliseconds by which its wall clock is ahead of the quorum's median.

        The result is empty unless a quorum of the `voters` has recently answered in `term`.
        """
        median = self._median(term, voters, me)
        if median is None:
            return {}
        walls = {me: self.wall(), **self._peer_walls(term)}
        return {node: wall - median for node, wall in walls.items()}

    def _peer_walls(self, term: int) -> dict[str, float]:
        """Return the peers' wall clocks extrapolated to now, including those of non-voters."""
        return {peer: clocks.wall + self.boot() - clocks.received_at for peer, clocks in self._fresh(term).items()}

    def _confirmed(self, median: float, time: float, term: int) -> float | None:
        """Return the target time for steering, given the current cluster `time`. The target is at most `median`.

        Returns None if the median is so far ahead that it needs confirmation from a second clock, and no other clock
        confirms it.
        """
        if not unconfirmed_ms(time, median) or median - time <= self.believed_ms():
            return median
        walls = sorted([self.wall(), *self._peer_walls(term).values()])
        if len(walls) < 2 or walls[-2] < time - BELIEVED_MS:
            return None
        return min(median, walls[-2])

    def _fresh(self, term: int) -> dict[str, _PeerClocks]:
        """Return the clock readings of the peers that have recently answered in `term`."""
        now = self.boot()
        return {
            peer: clocks
            for peer, clocks in self._peer_clocks.items()
            if clocks.term == term and now - clocks.received_at < FRESH_MS
        }

    def _fresh_voters(self, term: int, voters: Collection[str], me: str) -> list[_PeerClocks]:
        return [clocks for peer, clocks in self._fresh(term).items() if peer in voters and peer != me]

    def _median(self, term: int, voters: Collection[str], me: str) -> float | None:
        """Return the lower median of a quorum's wall clocks, this host's included, or None without a quorum."""
        now = self.boot()
        walls = [self.wall()]
        for clocks in self._fresh_voters(term, voters, me):
            walls.append(clocks.wall + (now - clocks.received_at))
        if 2 * len(walls) <= len(voters):
            return None
        return sorted(walls)[(len(walls) - 1) // 2]

    def _learn(self, term: int, last: float, voters: Collection[str], me: str) -> bool:
        """Initialize the time from the answers of a quorum. Returns False if that is not possible yet."""
        median = self._median(term, voters, me)
        if median is None:
            return False
        now = self.boot()
        estimates = [
            (clocks.known.term, clocks.known.time + (now - clocks.received_at))
            for clocks in self._fresh_voters(term, voters, me)
            if clocks.known is not None
        ]
        if estimates:
            latest_term, time = max(estimates)
            self._set_time(time, latest_term)
        else:
            is_new_cluster = last <= 0
            is_only_clock = not self._peer_walls(term)
            if not is_new_cluster and is_only_clock and unconfirmed_ms(last, median) and not self.has_applied_all():
                self.awaits_log = True  # After a crash, the log's tail may hold data that a wrong clock would delete.
                return False
            goal = median if is_new_cluster else self._confirmed(median, last, term)
            self._is_held_back = goal is None
            if self._is_held_back:
                self.on_held_back(median - last)
            self._set_time(last if goal is None else max(last, goal), term)
        return True
