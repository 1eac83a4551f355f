"""Election rules: when a node campaigns and when it votes (Raft dissertation, sections 4.2.3 and 9.6).

A node starts an election only after a majority has confirmed that it would get their votes. This is the *pre-vote*. In
addition, a node grants no vote while it hears from a leader (leader stickiness). A node that was partitioned or removed
therefore does not depose a healthy leader. Neither rule applies to an election that the leader has asked for, to hand
over the leadership.

A leader whose majority has been answering late does not count as heard. All followers detect such a leader from the
same append, and request pre-votes simultaneously. To avoid a split vote, only the one with the longest log continues,
and the greatest id breaks a tie.

On a high-latency link, a follower waits a long time for a silent leader, because packets may have been lost. That wait
ends early once the leader's links to a majority of the voters have closed, as they do when its process dies. A single
closed link proves nothing, because it may reconnect.
"""

from collections.abc import Callable

from raftcluster.consensus.messages import PreVote, PreVoteGrant, RequestVote
from raftcluster.consensus.ports import Ports
from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.internal import limits

NEVER = float("-inf")
"""Timestamp of an event that has not happened yet: infinitely far in the past."""
PROBE = 0
"""Round number that marks a pre-vote as a *probe*, whose grants do not count toward starting an election.

By granting a probe, a voter shows that it hears the sender but no leader. A probe is sent in two cases: by a voter that
still hears the leader, in reply to a pre-vote; and unsolicited, by a distant follower whose link to the leader has
closed.
"""


class Election:
    """One node's handling of pre-votes and votes. Runs on the tick thread."""

    def __init__(
        self,
        engine: Engine,
        ports: Ports,
        linked: set[str],
        tell_term: Callable[[str], None],
        sticky_seconds: float,
        *,
        is_sticky: bool,
        has_tie_break: bool,
    ) -> None:
        """Set up the election rules for `engine`.

        `linked` is the guard's own set of linked peers, and `tell_term(peer)` sends a peer the current term. A leader
        counts as heard for `sticky_seconds` after each of its appends. `is_sticky` and `has_tie_break` specify whether
        the guards `sticky` and `tie_break` are enabled.

        `sticky_seconds` does not grow with network latency. Otherwise a distant voter would keep refusing its vote to a
        candidate that is close to the leader and noticed the leader's failure long ago.
        """
        self._engine = engine
        self._send = ports.send
        self._now = ports.now
        self._is_receiving = ports.is_receiving
        self._linked = linked
        self._send_term = tell_term
        self._sticky_seconds = sticky_seconds
        self._is_sticky = is_sticky
        self._has_tie_break = has_tie_break
        self.leader_heard_at = NEVER
        """When the last append from a current leader arrived."""
        self.transfer_term = -1
        """Term whose leader asked this node to campaign immediately."""
        # Term in which a candidate requested votes because its leader had asked it to take over.
        self._handed_over_term = -1
        # Since when every append has reported that the leader's majority answers late.
        self._late_since: float | None = None
        # Start of the latest unbroken series of granted probes.
        self._first_probe_at = NEVER
        # When a probe from this node was last granted.
        self._last_probe_at = NEVER
        # Current pre-vote round. Only grants for this round count, so incrementing it invalidates all earlier ones.
        self._round = 0
        # Voters that granted this node's last round.
        self._grants: set[str] = set()
        # Last term in which this node abandoned its round in favor of another voter's.
        self._withdrawn_term = -1
        # When this node last abandoned its round.
        self._withdrawn_at = NEVER
        # When each voter, including this node, was last known to have lost its link to the leader.
        self._link_lost_at: dict[str, float] = {}

    def on_append(self, *, is_late: bool) -> None:
        """Record an append from the current leader. `is_late` is True if the leader's majority answers late."""
        self.leader_heard_at = self._now()
        if not is_late:
            self._late_since = None
        elif not self._late_since:
            self._late_since = self.leader_heard_at

    def on_link_down(self, peer: str) -> None:
        """Probe the other voters if `peer` is the leader and network latency has lengthened the election timeout."""
        engine = self._engine
        shortest_wait, _ = engine.timeouts.election
        if peer == engine.leader and shortest_wait > self._sticky_seconds and engine.me in engine.journal.voters():
            self._link_lost_at[engine.me] = self._now()
            for voter in sorted(engine.others & self._linked):
                self._ask(voter, PROBE)

    def is_leader_gone(self) -> bool:
        """Return True if a majority, including this node, has lost its links to the leader and would now vote."""
        engine = self._engine
        if not self._link_lost_at or engine.leader is None or engine.leader in self._linked or self._is_leader_heard():
            return False
        # The report of a voter that is closer to the leader may overtake the leader's last append.
        since = self.leader_heard_at - self._sticky_seconds
        lost = {voter for voter, lost_at in self._link_lost_at.items() if lost_at >= since}
        return engine.me in lost and self._is_majority(lost & engine.others)

    @property
    def is_leader_slow(self) -> bool:
        """Whether the leader has reported late replies from its majority for at least `limits.STALL_SECONDS`."""
        return self._late_since is not None and self.leader_heard_at - self._late_since >= limits.STALL_SECONDS

    @property
    def is_handed_over(self) -> bool:
        """Whether the current term started because the previous leader asked a voter to take over."""
        return self._engine.term in (self.transfer_term + 1, self._handed_over_term)

    def is_leader_missed(self, now: float) -> bool:
        """Return True if other voters have recently shown that they hear no leader, by repeatedly granting probes."""
        has_lasted = self._last_probe_at - self._first_probe_at >= limits.STALL_SECONDS
        return has_lasted and now - self._last_probe_at < self._sticky_seconds

    def _is_leader_heard(self) -> bool:
        return self._now() - self.leader_heard_at < self._sticky_seconds and not self.is_leader_slow

    def _is_refusing_votes(self) -> bool:
        return self._is_sticky and (self._engine.is_leader or self._is_leader_heard())

    def on_vote_request(self, peer: str, message: RequestVote) -> None:
        """Pass a candidate's vote request to the engine, which decides on the vote.

        While a leader is heard, the request is ignored, unless that leader asked the candidate to take over.
        """
        if not message.get("transfer") and self._is_refusing_votes():
            return
        if message["term"] < self._engine.term:
            self._send_term(peer)
            return
        if message.get("transfer"):
            self._handed_over_term = message["term"]
        self._engine.receive(peer, message)

    def start_pre_vote(self) -> bool:
        """Request pre-votes from the linked voters. Returns True if this node is a majority by itself.

        No requests are sent if this node has just withdrawn in favor of another voter.
        """
        self._round += 1
        self._grants = set()
        # Right after this node has withdrawn, the other voter's vote request is already in flight.
        if self._now() - self._withdrawn_at >= limits.HEARTBEAT_SECONDS:
            for peer in sorted(self._engine.others & self._linked):
                self._ask(peer, self._round)
        return self._is_majority(self._grants)

    def _ask(self, peer: str, round_number: int) -> None:
        _, last_index, last_term = self._engine.journal.last
        request: PreVote = {
            "type": "pre_vote",
            "term": self._engine.term + 1,
            "index": last_index,
            "last_term": last_term,
            "round": round_number,
        }
        self._send(peer, request)

    def _is_majority(self, others: set[str]) -> bool:
        """Return True if the voters `others` and this node together form a majority."""
        votes = len(others) + 1
        voters = len(self._engine.others) + 1
        return 2 * votes > voters

    def on_pre_vote(self, peer: str, message: PreVote) -> None:
        """Handle a pre-vote request or a `PROBE`. It is granted only if `peer` would get this node's vote."""
        engine = self._engine
        if message["term"] <= engine.term:
            self._send_term(peer)
            return
        if engine.is_campaign_due and self._has_tie_break:
            return
        is_probe = message["round"] == PROBE
        if is_probe and engine.leader is not None and peer in engine.others:
            self._link_lost_at[peer] = self._now()  # It is unsolicited: a node in a pre-vote knows no leader.
        if self._is_refusing_votes():
            # This node hears a leader that the peer apparently does not. Probe whether the peer hears this node.
            if not is_probe and peer in engine.others and not engine.is_leader:
                self._ask(peer, PROBE)
            return
        if is_probe and self._is_receiving():
            return  # This node's link is slow, and a new leader would only restart the long message.
        _, last_index, last_term = engine.journal.last
        own_log = (last_term, last_index)
        peer_log = (message["last_term"], message["index"])
        if peer_log >= own_log:
            self._send(peer, {"type": "pre_vote_grant", "round": message["round"], "term": message["term"]})
            if not is_probe and (peer_log, peer) > (own_log, engine.me):
                self._withdraw()

    def _withdraw(self) -> None:
        """Abandon this node's pre-vote in favor of a better candidate, by invalidating the grants for its round.

        This happens at most once per term, since the other candidate may never reach a majority.
        """
        if self._has_tie_break and self._withdrawn_term != self._engine.term:
            self._withdrawn_term = self._engine.term
            self._withdrawn_at = self._now()
            self._round += 1

    def on_pre_vote_grant(self, peer: str, message: PreVoteGrant) -> None:
        """Count a granted pre-vote, and start the election once a majority has granted one."""
        engine = self._engine
        if message["term"] != engine.term + 1 or engine.is_leader or peer not in engine.others:
            return
        if message["round"] == PROBE:
            now = self._now()
            if now - self._last_probe_at >= limits.STALL_SECONDS:
                self._first_probe_at = now
            self._last_probe_at = now
        elif message["round"] == self._round and not self._is_leader_heard():
            self._grants.add(peer)
            if self._is_majority(self._grants):
                engine.campaign()
