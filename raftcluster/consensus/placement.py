"""Leader placement: keeps the leadership close to a majority of the voters, or on a host that the operator prefers.

Once a second, every voter sends the leader its *prospect*: whether it is fit to lead, and its distance to each voter
that it is linked to. The leader transfers its leadership to a voter that has continuously been a better location for
`STEADY_SECONDS`.

These rules keep the leadership from flapping:

* A *distance* is the minimum round-trip time that the kernel has seen on a link in the last few minutes, at either end.
  Jitter and queuing only add to a round trip, and the kernel measures it even while the process is busy.
* A voter counts as closer only if it is closer by both `leadership.NEARER_FACTOR` and `leadership.NEARER_SECONDS`.
* A voter is not chosen if `leadership` would depose it again because of its clock, its disk, or a missing link.
* A voter that lost the leadership, or failed to take it, is skipped for a backoff period that grows with each loss. A
  planned stop, in which the leader hands over and then closes its links, does not count as a loss.
* Nothing moves while a manual transfer by the operator is in force.
"""

import math
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.leadership import is_clearly_nearer
from raftcluster.consensus.messages import Prospect
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits
from raftcluster.internal.reporting.loggers import get_queued_logger

log = get_queued_logger("raftcluster.engine")

CHECK_SECONDS: Final = 1.0
"""Interval at which followers report their fitness to lead, and the leader compares those reports."""
FRESH_SECONDS: Final = 3.0
"""How long a voter's report of its fitness to lead stays valid after it arrives."""
STEADY_SECONDS: Final = 10.0
"""Minimum uptime before a node is fit to lead.

Also how long a voter must remain a better location than the leader before the leadership moves there.
"""
PASS_OVER_SECONDS: Final = (60.0, 600.0, 3600.0, 6 * 3600.0)
"""Backoff periods during which a voter that lost the leadership is not chosen again.

The first three values apply to its first three losses, and the last value to every later loss.
"""
FORGET_SECONDS: Final = 24 * 3600.0
"""How long a voter must go without losing the leadership before its backoff is reset."""


class Wishes(NamedTuple):
    """The operator's decisions about where the leader should be."""

    preferred: Collection[str] = ()
    """Ids of the preferred members."""
    named_at: int = 0
    """Cluster time at which the preferred members were last set."""
    is_held: bool = False
    """Whether a manual transfer by the operator is in force."""


class PlacementPorts(NamedTuple):
    """Callbacks that give `Placement` information that the replica lacks. None of them may block."""

    distances: Callable[[], dict[str, float]]
    """Return the minimum round-trip time in seconds on this node's link to each peer, where known."""
    wishes: Callable[[], Wishes]
    """Return the operator's decisions, as of this node's applied index."""
    label: Callable[[str], str]
    """Return a member's name for log messages."""


class _Prospect(NamedTuple):
    """A voter's suitability as leader."""

    is_fit: bool
    """Whether the voter knows of no local reason why it should not lead."""
    distances: dict[str, float]
    """Distance in seconds to each voter that this one is linked to. Infinite if unknown."""
    heard_at: float


class _Loss(NamedTuple):
    """One loss of the leadership by a voter."""

    lost_at: float
    is_handed_over: bool
    """Whether the voter handed the leadership over, by asking its successor to campaign."""


class Placement:
    """Reports this node's fitness to lead or, on the leader, picks a better leader. Runs on the tick thread."""

    def __init__(self, replica: Replica, dispatcher: Dispatcher, ports: PlacementPorts, *, is_arbiter: bool) -> None:
        """Attach to the messages of `dispatcher` and the upkeep of `replica`. An arbiter is never fit to lead."""
        self._replica = replica
        self._dispatcher = dispatcher
        self._ports = ports
        self._is_arbiter = is_arbiter
        self._started_at = replica.ports.now()
        self._next_check_at = 0.0
        # Commit index at the previous check. A voter that has reached it counts as caught up.
        self._earlier_commit = 0
        self._prospects: dict[str, _Prospect] = {}
        # On the leader: the voters that are better locations, and since when.
        self._better_since: dict[str, float] = {}
        # The voter that last had the leadership, or that this node last offered it to.
        self._holder: str | None = None
        # Every node counts the losses, since any node may lead next.
        self._losses: dict[str, list[_Loss]] = {}
        # Until this time, the last change of leader may still turn out to be part of a planned stop.
        self._stop_expected_until = -math.inf
        self._named_at = 0
        dispatcher.register(Prospect, self._on_prospect)
        replica.on_upkeep.append(self._step)

    def _step(self) -> None:
        replica = self._replica
        engine = replica.engine
        if replica.leadership.is_transferring:
            return
        now = replica.ports.now()
        if engine.leader is not None and engine.leader != self._holder:
            self._change_holder(engine.leader, now, is_handed_over=replica.guard.election.is_handed_over)
        if now < self._stop_expected_until:
            self._forgive_planned_stops(now)
        if now < self._next_check_at:
            return
        self._next_check_at = now + CHECK_SECONDS
        wishes = self._ports.wishes()
        if wishes.named_at != self._named_at:
            # An operator who has repaired a host can prefer it again, instead of waiting for its backoff to end.
            self._named_at = wishes.named_at
            self._losses.clear()
        if engine.is_leader:
            self._choose_leader(wishes, now)
        else:
            self._better_since = {}
            self._send_prospect(now)
        self._earlier_commit = engine.commit_index

    # Tracking of lost leaderships.

    def _change_holder(self, holder: str, now: float, *, is_handed_over: bool = False) -> None:
        """Record `holder` as the new leader, or as the voter that was just offered the leadership.

        This counts as a loss for the previous holder, unless a manual transfer is in force.
        """
        former = self._holder
        self._holder = holder
        self._better_since = {}
        self._losses = {voter: each for voter, each in self._losses.items() if now - each[-1].lost_at < FORGET_SECONDS}
        if former is not None and not self._ports.wishes().is_held:
            earlier = self._losses.get(former, [])[-len(PASS_OVER_SECONDS) :]
            self._losses[former] = [*earlier, _Loss(now, is_handed_over)]
            self._stop_expected_until = now + STEADY_SECONDS

    def _forgive_planned_stops(self, now: float) -> None:
        """Cancel the backoff for a loss if the voter handed over the leadership and then promptly disconnected."""
        replica = self._replica
        for voter in self._losses.keys() - replica.guard.linked - {replica.me}:
            losses = self._losses[voter]
            if losses[-1].is_handed_over and now - losses[-1].lost_at < STEADY_SECONDS:
                losses.pop()
            if not losses:
                del self._losses[voter]

    def _is_in_backoff(self, voter: str, now: float) -> bool:
        losses = self._losses.get(voter)
        if losses is None:
            return False
        return now - losses[-1].lost_at < PASS_OVER_SECONDS[min(len(losses), len(PASS_OVER_SECONDS)) - 1]

    # Exchange of prospects.

    def _own_prospect(self, now: float) -> _Prospect:
        replica = self._replica
        is_fit = (
            not self._is_arbiter
            and now - self._started_at >= STEADY_SECONDS
            and replica.health == "ok"
            and not replica.is_fetching
            and replica.engine.applied >= self._earlier_commit
        )
        known = self._ports.distances()
        linked = sorted(replica.engine.others & replica.guard.linked)
        return _Prospect(is_fit, {voter: known.get(voter, math.inf) for voter in linked}, now)

    def _send_prospect(self, now: float) -> None:
        replica = self._replica
        leader = replica.engine.leader
        if leader is None or replica.me not in replica.journal.voters():
            return
        if self._dispatcher.can_send(leader, "prospect"):
            own = self._own_prospect(now)
            rows = [(voter, None if math.isinf(seconds) else seconds) for voter, seconds in own.distances.items()]
            replica.ports.send(leader, {"type": "prospect", "fit": own.is_fit, "distances": rows})

    def _on_prospect(self, peer: str, message: Prospect) -> None:
        distances = {voter: math.inf if seconds is None else seconds for voter, seconds in message["distances"]}
        self._prospects[peer] = _Prospect(message["fit"], distances, self._replica.ports.now())

    # Leader side.

    def _choose_leader(self, wishes: Wishes, now: float) -> None:
        """Transfer the leadership to the best voter that has been a better location for `STEADY_SECONDS`."""
        replica = self._replica
        me = replica.me
        if wishes.is_held or replica.leadership.is_bridging:
            self._better_since = {}
            return
        self._prospects = {
            voter: prospect
            for voter, prospect in self._prospects.items()
            if voter in replica.engine.others and now - prospect.heard_at < FRESH_SECONDS
        }
        self._prospects[me] = self._own_prospect(now)
        able = [voter for voter in sorted(replica.engine.others) if self._can_lead(voter, now)]
        preferred = [voter for voter in able if voter in wishes.preferred]
        if me in wishes.preferred:
            better = [voter for voter in preferred if self._is_clearly_nearer(voter)]
        else:
            better = preferred or [voter for voter in able if self._is_clearly_nearer(voter)]
        self._better_since = {voter: self._better_since.get(voter, now) for voter in better}
        steady = [voter for voter in better if now - self._better_since[voter] >= STEADY_SECONDS]
        if not steady:
            return
        successor = min(steady, key=self._majority_distance)
        if replica.leadership.transfer(successor):
            log.info(
                "transferring the leadership to %s%s: a majority is %.1f ms from there, and %.1f ms from here",
                self._ports.label(successor),
                ", which is preferred" if successor in preferred else "",
                1000 * self._majority_distance(successor),
                1000 * self._majority_distance(me),
            )
            # If the successor does not take the leadership, the next step sees that as its loss.
            self._change_holder(successor, now)

    def _can_lead(self, voter: str, now: float) -> bool:
        """Return True if `voter` could take the leadership immediately, and keep it."""
        replica = self._replica
        prospect = self._prospects.get(voter)
        if prospect is None or not prospect.is_fit or self._is_in_backoff(voter, now):
            return False
        linked_here = {replica.me, *self._prospects[replica.me].distances}
        linked_there = {voter, *prospect.distances}
        has_all_links = voter in linked_here and linked_here <= linked_there
        has_caught_up = (replica.engine.match_index(voter) or 0) >= self._earlier_commit
        # Allow half of the skew at which a leader steps aside, to leave a margin for measurement error.
        skew_ms = replica.leadership.skews.get(voter, math.inf)
        has_good_clock = abs(skew_ms) <= 1000 * limits.CLOCK_ALARM_SECONDS / 2
        return has_all_links and has_caught_up and has_good_clock

    def _is_clearly_nearer(self, voter: str) -> bool:
        here = self._majority_distance(self._replica.me)
        there = self._majority_distance(voter)
        return math.isfinite(here) and is_clearly_nearer(there, here)

    def _majority_distance(self, voter: str) -> float:
        """Return the round-trip time in seconds from `voter` to its nearest majority, which includes itself."""
        voters = self._replica.journal.voters()
        distances = sorted(self._distance(voter, other) for other in voters)
        return distances[len(voters) // 2]

    def _distance(self, one: str, other: str) -> float:
        """Return the minimum round-trip time between two voters, or infinity if it is unknown.

        Of the measurements at the two ends of the link, the smaller one counts, since a busy peer answers late.
        """
        if one == other:
            return 0.0
        measured = [
            self._prospects[end].distances.get(peer, math.inf)
            for end, peer in ((one, other), (other, one))
            if end in self._prospects
        ]
        return min(measured, default=math.inf)
