"""Keeps the leadership near a majority of the voters, or at a host that the operator prefers.

Every voter tells the leader its *prospect* once a second: whether it is fit to lead, and its distance to each voter
that it is linked to. The leader transfers its leadership to a voter that has been the better place for
`STEADY_SECONDS` without a break. A node of an earlier release tells nothing, and so is never chosen.

These rules keep the leadership from going to and fro:

* A *distance* is the least round trip that the kernel has seen on a link in the last minutes, at either end. Jitter and
  queues only add to a round trip, and a kernel takes the time even while its process is busy.
* A voter is nearer only if it is so both by `leadership.NEARER_FACTOR` and by `leadership.NEARER_SECONDS`.
* A voter is not chosen if `leadership` would take the lead from it again: for its clock, its disk, or a missing link.
* A voter that has lost the leadership, or has failed to take it, is passed over for a time that grows with each loss.
  A planned stop is no loss: the leader hands over, and then closes its links.
* Nothing moves while an operator's own transfer is in force.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.leadership import is_clearly_nearer
from raftcluster.consensus.messages import Message
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits

log = logging.getLogger("raftcluster.engine")

CHECK_SECONDS: Final = 1.0
"""A follower tells its prospect this often, and a leader compares the prospects."""
FRESH_SECONDS: Final = 3.0
"""A prospect counts for this long after it has arrived."""
STEADY_SECONDS: Final = 10.0
"""A node is fit once it has run for this long, and gets the leadership once it has been the better place as long."""
PASS_OVER_SECONDS: Final = (60.0, 600.0, 3600.0, 6 * 3600.0)
"""A voter is passed over for this long after its first, its second, its third, and each further loss of the lead."""
FORGET_SECONDS: Final = 24 * 3600.0
"""A voter's losses of the leadership are forgotten when it has had none for this long."""


class Wishes(NamedTuple):
    """Says what the operator has decided about the place of the leadership."""

    preferred: Collection[str] = ()
    """These are the ids of the preferred members."""
    named_at: int = 0
    """At this cluster time the preferred members were last named."""
    is_held: bool = False
    """This is true while an operator's transfer is in force."""


class PlacementPorts(NamedTuple):
    """The placement learns through these functions what the replica does not know. None of them may block."""

    distances: Callable[[], dict[str, float]]
    """Return the seconds of the least round trip on this node's link to each peer, as far as they are known."""
    wishes: Callable[[], Wishes]
    """Return the operator's wishes, as this node has applied them."""
    label: Callable[[str], str]
    """Return a member's name for the log."""


class _Prospect(NamedTuple):
    """Describes a voter as a place for the leadership."""

    is_fit: bool
    """This is true if the voter knows of no reason in itself why it should not lead."""
    distances: dict[str, float]
    """Maps each voter that it is linked to to the distance in seconds, which is infinite if it is not known."""
    heard_at: float


class _Loss(NamedTuple):
    """Describes one loss of the leadership by a voter."""

    lost_at: float
    is_handed_over: bool
    """This is true if the voter has asked its successor to take over."""


class Placement:
    """Tells the leader this node's prospect, or at the leader chooses a better place. Runs on the tick thread."""

    def __init__(self, replica: Replica, dispatcher: Dispatcher, ports: PlacementPorts, *, is_arbiter: bool) -> None:
        """Attach to `dispatcher`, which passes on messages and steps. An arbiter is never fit to lead."""
        self._replica = replica
        self._dispatcher = dispatcher
        self._ports = ports
        self._is_arbiter = is_arbiter
        self._started_at = replica.ports.now()
        self._next_check_at = 0.0
        self._earlier_commit = 0
        """This was the commit index at the previous check. A voter that has reached it counts as caught up."""
        self._prospects: dict[str, _Prospect] = {}
        self._better_since: dict[str, float] = {}
        """At the leader, this maps each voter that is a better place to the time since which it has been one."""
        self._holder: str | None = None
        """This voter has last had the leadership, or was last offered it by this node."""
        self._losses: dict[str, list[_Loss]] = {}
        """Every node counts the losses, since any of them may lead next."""
        self._stop_expected_until = -math.inf
        """Until this time, the last change of the leader may turn out to be part of a planned stop."""
        self._named_at = 0
        dispatcher.handlers["prospect"] = self._on_prospect
        dispatcher.on_step.append(self._step)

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
            # An operator who has mended a host names it again, and need not wait until its losses are forgotten.
            self._named_at = wishes.named_at
            self._losses.clear()
        if engine.is_leader:
            self._place(wishes, now)
        else:
            self._better_since = {}
            self._tell_prospect(now)
        self._earlier_commit = engine.commit_index

    # The following methods keep count of who has lost the leadership.

    def _change_holder(self, holder: str, now: float, *, is_handed_over: bool = False) -> None:
        """Count a loss for the former holder of the leadership, unless an operator has moved it."""
        former = self._holder
        self._holder = holder
        self._better_since = {}
        self._losses = {voter: each for voter, each in self._losses.items() if now - each[-1].lost_at < FORGET_SECONDS}
        if former is not None and not self._ports.wishes().is_held:
            earlier = self._losses.get(former, [])[-len(PASS_OVER_SECONDS) :]
            self._losses[former] = [*earlier, _Loss(now, is_handed_over)]
            self._stop_expected_until = now + STEADY_SECONDS

    def _forgive_planned_stops(self, now: float) -> None:
        """Take back the loss of each voter that has just handed over the leadership, and has stopped since."""
        replica = self._replica
        for voter in self._losses.keys() - replica.guard.linked - {replica.me}:
            losses = self._losses[voter]
            if losses[-1].is_handed_over and now - losses[-1].lost_at < STEADY_SECONDS:
                losses.pop()
            if not losses:
                del self._losses[voter]

    def _is_passed_over(self, voter: str, now: float) -> bool:
        losses = self._losses.get(voter)
        if losses is None:
            return False
        return now - losses[-1].lost_at < PASS_OVER_SECONDS[min(len(losses), len(PASS_OVER_SECONDS)) - 1]

    # The following methods exchange the prospects.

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

    def _tell_prospect(self, now: float) -> None:
        replica = self._replica
        leader = replica.engine.leader
        if leader is None or replica.me not in replica.journal.voters():
            return
        if self._dispatcher.can_send(leader, "prospect"):
            own = self._own_prospect(now)
            rows = [[voter, None if math.isinf(seconds) else seconds] for voter, seconds in own.distances.items()]
            replica.ports.send(leader, {"type": "prospect", "fit": own.is_fit, "distances": rows})

    def _on_prospect(self, peer: str, message: Message) -> None:
        distances = {voter: math.inf if seconds is None else seconds for voter, seconds in message["distances"]}
        self._prospects[peer] = _Prospect(message["fit"], distances, self._replica.ports.now())

    # The following methods run at the leader.

    def _place(self, wishes: Wishes, now: float) -> None:
        """Transfer the leadership to the best of the better places, once it has been one for long enough."""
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
                "this node hands the leadership to %s%s: a majority is %.1f ms from there, and %.1f ms from here",
                self._ports.label(successor),
                ", which is preferred" if successor in preferred else "",
                1000 * self._majority_distance(successor),
                1000 * self._majority_distance(me),
            )
            # If the successor does not take the leadership, the next step sees that as its loss.
            self._change_holder(successor, now)

    def _can_lead(self, voter: str, now: float) -> bool:
        """Return True if `voter` would take the leadership at once, and keep it."""
        replica = self._replica
        prospect = self._prospects.get(voter)
        if prospect is None or not prospect.is_fit or self._is_passed_over(voter, now):
            return False
        linked_here = {replica.me, *self._prospects[replica.me].distances}
        linked_there = {voter, *prospect.distances}
        has_all_links = voter in linked_here and linked_here <= linked_there
        has_caught_up = (replica.engine.match_index(voter) or 0) >= self._earlier_commit
        # Half of the skew at which a leader gives way leaves room for the error of the measurement.
        skew_ms = replica.leadership.skews.get(voter, math.inf)
        has_good_clock = abs(skew_ms) <= 1000 * limits.CLOCK_ALARM_SECONDS / 2
        return has_all_links and has_caught_up and has_good_clock

    def _is_clearly_nearer(self, voter: str) -> bool:
        here = self._majority_distance(self._replica.me)
        there = self._majority_distance(voter)
        return math.isfinite(here) and is_clearly_nearer(there, here)

    def _majority_distance(self, voter: str) -> float:
        """Return the seconds in which `voter` could hear from a majority, of which it is one itself."""
        voters = self._replica.journal.voters()
        distances = sorted(self._distance(voter, other) for other in voters)
        return distances[len(voters) // 2]

    def _distance(self, one: str, other: str) -> float:
        """Return the lesser of what the two ends of a link have measured, since a busy peer answers late."""
        if one == other:
            return 0.0
        measured = [
            self._prospects[end].distances.get(peer, math.inf)
            for end, peer in ((one, other), (other, one))
            if end in self._prospects
        ]
        return min(measured, default=math.inf)
