"""Elections and leadership transfers (Raft's dissertation, sections 3.10, 4.2.3 and 9.6).

A node raises the term only after a majority has said that it would get their votes (pre-vote), and nodes give no vote
while they hear a leader. So a node that was cut off, or removed, does not depose a healthy leader.

A leader that transfers leadership appends nothing meanwhile, lets its successor catch up, and has it campaign at once: a
gap of milliseconds instead of an election time-out. If the transfer fails, it continues to lead.
"""

from __future__ import annotations

from collections.abc import Callable

from raftcluster import limits
from raftcluster.consensus.cluster_time import ClusterTime
from raftcluster.consensus.messages import Message
from raftcluster.consensus.ports import Ports
from raftcluster.consensus.pysyncobj_adapter import Engine

NEVER = float("-inf")
CLOCK_CHECK_SECONDS = 1.0
CLOCK_TRANSFER_SECONDS = 30.0
"""Pause between two attempts of a leader with a wrong wall clock to transfer leadership: no other node may be able to lead."""


class Election:
    """One node's pre-votes and votes. Thread: tick thread only."""

    def __init__(
        self,
        engine: Engine,
        ports: Ports,
        linked: set[str],
        tell_term: Callable[[str], None],
        sticky_seconds: float,
        *,
        sticky: bool,
    ) -> None:
        self._engine, self._send, self._now = engine, ports.send, ports.now
        self._linked, self._tell_term = linked, tell_term
        self._sticky_seconds, self._sticky = sticky_seconds, sticky
        self.leader_heard = NEVER
        """When the last append of the current term arrived."""
        self.transfer_term = -1
        """The term whose leader has asked this node to campaign at once."""
        self._round = 0
        self._grants: set[str] = set()

    def _hears_leader(self) -> bool:
        return self._now() - self.leader_heard < self._sticky_seconds

    def _refuses_votes(self) -> bool:
        return self._sticky and (self._engine.is_leader or self._hears_leader())

    def on_vote_request(self, peer: str, message: Message) -> None:
        """Pass a candidate's request to the engine, which decides on the vote, unless a leader is heard."""
        if not message.get("transfer") and self._refuses_votes():
            return
        if message["term"] < self._engine.term:
            self._tell_term(peer)
            return
        self._engine.receive(peer, message)

    def start_pre_vote(self) -> bool:
        """Ask the linked voters for pre-votes. True when this node needs none."""
        engine = self._engine
        self._round += 1
        self._grants = set()
        _, index, term = engine.journal.last
        request = {"type": "pre_vote", "term": engine.term + 1, "index": index, "last_term": term, "round": self._round}
        for peer in sorted(engine.others & self._linked):
            self._send(peer, request)
        return self._has_majority()

    def _has_majority(self) -> bool:
        return (len(self._grants) + 1) * 2 > len(self._engine.others) + 1

    def on_pre_vote(self, peer: str, message: Message) -> None:
        """Grant the request if `peer` would get this node's vote."""
        engine = self._engine
        if message["term"] <= engine.term:
            self._tell_term(peer)
            return
        _, index, term = engine.journal.last
        if (message["last_term"], message["index"]) >= (term, index) and not self._refuses_votes():
            self._send(peer, {"type": "pre_vote_grant", "round": message["round"], "term": message["term"]})

    def on_pre_vote_grant(self, peer: str, message: Message) -> None:
        """Count the grant, and campaign once a majority has given one."""
        engine = self._engine
        if message["round"] != self._round or message["term"] != engine.term + 1 or engine.is_leader:
            return
        if peer not in engine.others or self._hears_leader():
            return
        self._grants.add(peer)
        if self._has_majority():
            engine.campaign()


class Leadership:
    """Transfers leadership: on request, and when this leader's wall clock is off. Thread: tick thread only."""

    def __init__(self, engine: Engine, clock: ClusterTime, ports: Ports, transfer_seconds: float) -> None:
        self._engine, self._clock, self._ports, self._transfer_seconds = engine, clock, ports, transfer_seconds
        self._transfer: tuple[str | None, float] | None = None
        """(target, deadline)"""
        self._requested = False
        self.skews: dict[str, float] = {}
        """At the leader: node -> milliseconds between its wall clock and the median."""
        self._check_at = self._clock_transfer_at = 0.0

    @property
    def is_transferring(self) -> bool:
        """Nothing is appended meanwhile."""
        return self._transfer is not None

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
        self._transfer = (target, self._ports.now() + self._transfer_seconds)
        self._requested = False
        return True

    def step(self, now: float) -> None:
        """Continue a transfer, and compare the wall clocks when it is time."""
        self._check_clocks(now)
        if self._transfer is not None:
            target, until = self._transfer
            if not self._engine.is_leader or self._ports.now() > until:
                self._transfer = None
            elif not self._requested:
                self._requested = self._engine.request_campaign(target)

    def _check_clocks(self, now: float) -> None:
        """Transfer leadership when this leader's wall clock is off, because cluster time is steered with its help. Wall
        clocks decide nothing else."""
        engine = self._engine
        if not engine.is_leader:
            self.skews = {}
        elif now >= self._check_at:
            self._check_at = now + CLOCK_CHECK_SECONDS
            self.skews = skews = self._clock.skews(engine.term, engine.journal.voters(), engine.me)
            if abs(skews.get(engine.me, 0.0)) > 1000 * limits.CLOCK_ALARM_SECONDS and now >= self._clock_transfer_at:
                self._clock_transfer_at = now + CLOCK_TRANSFER_SECONDS
                self.transfer(min(sorted(engine.others), key=lambda peer: abs(skews.get(peer, float("inf")))))
