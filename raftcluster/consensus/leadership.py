"""Leadership transfer, on request and whenever another voter would lead better (Raft dissertation, section 3.10).

During a transfer the leader appends nothing, lets its successor catch up, and tells it to campaign immediately. That
leaves a gap of milliseconds instead of an election timeout. If the transfer fails, the leader continues to lead.

Heartbeats keep a leader in office even if it fails to serve some or all nodes. Therefore, after `limits.STALL_SECONDS`:

* A leader resigns if it cannot write or apply entries that the other voters have.
* If the leader gets only late answers from its majority, the followers request pre-votes from each other. Such a
  pre-vote succeeds only if a faster majority exists.
* If some voter hears a follower but not the leader, that follower asks for the leadership, provided that it is linked
  to all voters. As the new leader, it *bridges* the broken link.

`placement` uses the same transfer to move the leadership from a healthy leader to a closer or preferred voter.
"""

from typing import Final, NamedTuple

from raftcluster.consensus.cluster_time import ClusterTime
from raftcluster.consensus.election import NEVER
from raftcluster.consensus.guard import Guard
from raftcluster.consensus.ports import Ports
from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.internal import limits
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.timing import round_trips

log = get_queued_logger("raftcluster.engine")

CLOCK_CHECK_SECONDS: Final = 1.0
"""Interval at which a leader compares its wall clock with those of its peers."""
RETRY_SECONDS: Final = 30.0
"""Interval between attempts to find a leader with a better clock or better links.

It is long because there may be no such voter.
"""
NEARER_FACTOR: Final = 2.0
"""Minimum ratio between two round-trip times for one voter to count as clearly closer than another."""
NEARER_SECONDS: Final = 0.010
"""Minimum difference between two round-trip times for one voter to count as clearly closer than another."""


def is_clearly_nearer(one: float, other: float) -> bool:
    """Return True if the round-trip time `one` beats `other` by enough to matter in choosing a leader."""
    return other >= NEARER_FACTOR * one and other - one >= NEARER_SECONDS


class _Transfer(NamedTuple):
    """A leadership transfer in progress."""

    target: str | None
    """The voter that should lead next. If None, `_successor` chooses one."""
    began_at: float
    deadline: float
    """Time after which the transfer has failed if this node is still the leader."""


class Leadership:
    """Monitors the leader's health and performs leadership transfers. Runs on the tick thread."""

    def __init__(self, engine: Engine, guard: Guard, clock: ClusterTime, ports: Ports, election_seconds: float) -> None:
        """`election_seconds` is the time that a transfer, or a round of pre-votes, is given to succeed on a LAN."""
        self._engine = engine
        self._guard = guard
        self._clock = clock
        self._ports = ports
        self._election_seconds = election_seconds
        self._transfer: _Transfer | None = None
        # Whether the target of the transfer has caught up and been told to campaign.
        self._is_campaign_requested = False
        self.time_lag = 0.0
        """Milliseconds by which cluster time was behind the median wall clock when `skews` was measured."""
        self.skews: dict[str, float] = {}
        """On the leader, the milliseconds by which each node's wall clock is ahead of the median."""
        self._next_clock_check_at = 0.0
        self._next_clock_transfer_at = 0.0
        self._next_pre_vote_at = 0.0
        # Applied index at `_progress_at`.
        self._progress_index = 0
        # When the applied index last advanced, or this node was last seen not to be blocking progress.
        self._progress_at = 0.0
        # When this node last asked for the leadership in order to bridge a broken link.
        self._bridged_at = NEVER

    @property
    def is_transferring(self) -> bool:
        """Whether this leader is transferring its leadership. Nothing is appended in the meantime."""
        return self._transfer is not None

    @property
    def is_bridging(self) -> bool:
        """Whether this node recently asked for the leadership because the leader did not reach all voters."""
        return self._ports.now() - self._bridged_at < 2 * RETRY_SECONDS

    def transfer(self, target: str | None = None) -> bool:
        """Start transferring the leadership to `target`, or by default to a nearby voter that has caught up.

        A follower forwards the request to its leader. Success becomes visible later, as a change of role.

        Returns False on a follower that cannot reach a leader. Returns False on the leader if `target` is not a linked
        voter, or if no voter is linked, because nothing would be appended while the leader waits for a successor.
        """
        engine = self._engine
        leader = engine.leader
        if not engine.is_leader:
            return leader is not None and self._ports.send(leader, {"type": "transfer", "target": target})
        candidates = [peer for peer in engine.others if engine.is_linked(peer)]
        if not candidates or (target is not None and target not in candidates):
            return False
        now = self._ports.now()
        self._transfer = _Transfer(target, now, deadline=now + self.transfer_seconds(target))
        self._is_campaign_requested = False
        return True

    def transfer_seconds(self, target: str | None = None) -> float:
        """Return the timeout of a transfer, within which the successor must catch up and then campaign."""
        successors = self._engine.others if target in (None, self._engine.me) else [target]
        round_trip = max(map(self._ports.round_trip, successors), default=0.0)
        return round_trips.stretched(self._election_seconds, 2 * round_trips.ANSWER, round_trip)

    def _successor(self, transfer: _Transfer, now: float) -> str | None:
        """Return the voter that should lead next, or None to pick the one with the longest log.

        If the transfer has no target, the nearest voters get half of its timeout to catch up before others qualify.
        """
        if transfer.target is not None or now - transfer.began_at > transfer.deadline - now:
            return transfer.target
        engine = self._engine
        round_trip_of = {voter: self._ports.round_trip(voter) for voter in sorted(engine.others & self._guard.linked)}
        nearest = min(round_trip_of.values(), default=0.0)
        near = [voter for voter, round_trip in round_trip_of.items() if not is_clearly_nearer(nearest, round_trip)]
        return None if len(near) == len(round_trip_of) else max(near, key=lambda voter: engine.match_index(voter) or 0)

    def step(self, now: float) -> None:
        """Check whether another voter should lead, and continue any transfer in progress."""
        engine = self._engine
        if engine.is_leader:
            self._check_progress(now)
            self._check_clocks(now)
        else:
            self.skews = {}
            self._record_progress(now)
            self._check_leader(now)
        if self._transfer is not None:
            if not engine.is_leader or self._ports.now() > self._transfer.deadline:
                self._transfer = None
            elif not self._is_campaign_requested:
                self._is_campaign_requested = engine.request_campaign(self._successor(self._transfer, now))

    def _record_progress(self, now: float) -> None:
        self._progress_index = self._engine.applied
        self._progress_at = now

    def _check_progress(self, now: float) -> None:
        """Resign if this leader has been unable to apply or write an entry for `limits.STALL_SECONDS`."""
        engine = self._engine
        guard = self._guard
        blocked_action = ""
        if engine.applied < engine.commit_index and guard.is_on("stalled_apply"):
            blocked_action = "apply"
        elif guard.is_waiting_for_own_disk() and guard.is_on("stalled_write"):
            blocked_action = "write"
        stalled = now - self._progress_at
        if not blocked_action or engine.applied != self._progress_index:
            self._record_progress(now)
        elif stalled >= limits.STALL_SECONDS and engine.others:
            log.warning("stepping down as leader: for %.0f s this node could not %s an entry", stalled, blocked_action)
            self._record_progress(now)
            guard.resign()

    def _check_leader(self, now: float) -> None:
        """On a follower, try to replace a leader that is slow, or that another voter does not hear."""
        engine = self._engine
        guard = self._guard
        election = guard.election
        if election.is_leader_slow:
            if engine.leader is not None and now >= self._next_pre_vote_at and engine.me in engine.journal.voters():
                self._next_pre_vote_at = now + self._election_seconds
                election.start_pre_vote()
        elif election.is_leader_missed(now) and now - self._bridged_at >= RETRY_SECONDS and guard.is_on("bridge"):
            is_linked_to_all = engine.others <= guard.linked
            if is_linked_to_all and self.transfer(engine.me):
                log.warning("requesting the leadership: this node can reach a voter that does not hear the leader")
                self._bridged_at = now

    def _check_clocks(self, now: float) -> None:
        """If this leader's wall clock is off, transfer the leadership to the voter with the best clock.

        The leader's wall clock matters only because it helps to steer cluster time.
        """
        if now < self._next_clock_check_at:
            return
        engine = self._engine
        self._next_clock_check_at = now + CLOCK_CHECK_SECONDS
        self.skews = self._clock.skews(engine.term, engine.journal.voters(), engine.me)
        self.time_lag = self._clock.lag(engine.term, engine.journal.voters(), engine.me)
        own_skew = abs(self.skews.get(engine.me, 0.0))
        if own_skew > 1000 * limits.CLOCK_ALARM_SECONDS and now >= self._next_clock_transfer_at:
            self._next_clock_transfer_at = now + RETRY_SECONDS
            distances = {peer: abs(self.skews.get(peer, float("inf"))) for peer in sorted(engine.others)}
            self.transfer(min(distances, key=lambda peer: distances[peer]))
