"""Transfers of leadership: on request, and whenever another voter would lead better (Raft's dissertation, section 3.10).

A leader that transfers leadership appends nothing meanwhile, lets its successor catch up, and has it campaign at once: a
gap of milliseconds instead of an election time-out. If the transfer fails, it continues to lead.

Heartbeats keep a leader in office that serves no node, or not all. After `STALL_SECONDS`:

* a leader that cannot write or apply what the others have resigns;
* the followers of a leader whose majority answers late ask each other for pre-votes, which only a faster majority grants in time;
* a follower that is linked to all voters asks for the leadership if one of them hears it, but not the leader.
"""

from __future__ import annotations

import logging
from typing import Final

from raftcluster import limits
from raftcluster.consensus.cluster_time import ClusterTime
from raftcluster.consensus.election import NEVER
from raftcluster.consensus.guard import Guard
from raftcluster.consensus.ports import Ports
from raftcluster.consensus.pysyncobj_adapter import Engine

log = logging.getLogger("raftcluster.engine")

CLOCK_CHECK_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 30.0
"""Pause between two attempts to find a leader with a better clock or better links: there may be none."""


class Leadership:
    """Thread: tick thread only."""

    def __init__(self, engine: Engine, guard: Guard, clock: ClusterTime, ports: Ports, election_seconds: float) -> None:
        self._engine, self._guard, self._clock, self._ports = engine, guard, clock, ports
        self._election_seconds = election_seconds
        self._transfer: tuple[str | None, float] | None = None
        """(target, deadline)"""
        self._requested = False
        self.skews: dict[str, float] = {}
        """At the leader: node -> milliseconds between its wall clock and the median."""
        self._check_at = self._clock_transfer_at = self._pre_vote_at = 0.0
        self._progress = (0, 0.0)
        """At the leader: the applied index, and when it last rose or had nothing of this node's to wait for."""
        self._bridged_at = NEVER

    @property
    def is_transferring(self) -> bool:
        """Nothing is appended meanwhile."""
        return self._transfer is not None

    @property
    def is_bridging(self) -> bool:
        """True if this node has lately asked for the leadership because its predecessor did not reach all voters."""
        return self._ports.now() - self._bridged_at < 2 * RETRY_SECONDS

    def transfer(self, target: str | None = None) -> bool:
        """Have `target`, or the other voter with the longest log, elected; a follower asks the leader to. The change of role
        tells of success.

        Returns False when there is no leader, or when `target` is not a linked voter: nothing would be appended while the
        leader waits for it.
        """
        engine = self._engine
        leader = engine.leader
        if not engine.is_leader:
            return leader is not None and self._ports.send(leader, {"type": "transfer", "target": target})
        candidates = [peer for peer in engine.others if engine.is_linked(peer)]
        if not candidates or (target is not None and target not in candidates):
            return False
        self._transfer = (target, self._ports.now() + self._election_seconds)
        self._requested = False
        return True

    def step(self, now: float) -> None:
        """Look whether another voter should lead, and continue a transfer."""
        engine = self._engine
        if engine.is_leader:
            self._check_progress(now)
            self._check_clocks(now)
        else:
            self.skews, self._progress = {}, (engine.applied, now)
            self._check_leader(now)
        if self._transfer is not None:
            target, until = self._transfer
            if not engine.is_leader or self._ports.now() > until:
                self._transfer = None
            elif not self._requested:
                self._requested = engine.request_campaign(target)

    def _check_progress(self, now: float) -> None:
        engine, guard = self._engine, self._guard
        obstacle = ""
        if engine.applied < engine.commit_index and guard.is_on("stalled_apply"):
            obstacle = "apply"
        elif guard.waits_for_own_disk() and guard.is_on("stalled_write"):
            obstacle = "write"
        applied, since = self._progress
        if not obstacle or engine.applied != applied:
            self._progress = (engine.applied, now)
        elif now - since >= limits.STALL_SECONDS and engine.others:
            log.warning("this node gives up the leadership: for %.0f s it could not %s an entry", now - since, obstacle)
            self._progress = (applied, now)
            guard.resign()

    def _check_leader(self, now: float) -> None:
        engine, guard, election = self._engine, self._guard, self._guard.election
        if election.is_leader_slow:
            if engine.leader is not None and now >= self._pre_vote_at and engine.me in engine.journal.voters():
                self._pre_vote_at = now + self._election_seconds
                election.start_pre_vote()
        elif election.is_leader_missed(now) and now - self._bridged_at >= RETRY_SECONDS and guard.is_on("bridge"):
            if engine.others <= guard.linked and self.transfer(engine.me):
                log.warning("this node asks for the leadership: it reaches a voter that does not hear the leader")
                self._bridged_at = now

    def _check_clocks(self, now: float) -> None:
        """Transfer leadership when this leader's wall clock is off, because cluster time is steered with its help. Wall
        clocks decide nothing else."""
        engine = self._engine
        if now >= self._check_at:
            self._check_at = now + CLOCK_CHECK_SECONDS
            self.skews = skews = self._clock.skews(engine.term, engine.journal.voters(), engine.me)
            if abs(skews.get(engine.me, 0.0)) > 1000 * limits.CLOCK_ALARM_SECONDS and now >= self._clock_transfer_at:
                self._clock_transfer_at = now + RETRY_SECONDS
                self.transfer(min(sorted(engine.others), key=lambda peer: abs(skews.get(peer, float("inf")))))
