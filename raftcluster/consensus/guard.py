"""The safety layer around pysyncobj: rewrites, delays and refuses messages between the engine and its peers.

Without it, pysyncobj loses acknowledged writes even with a perfect disk and ordered links. Each guard in `GUARDS` fixes
a bug or enforces a rule of the package's contract. Tests disable one guard at a time to show which schedule then fails
(tests/simulation/mutation.py), and reproduce the bugs as schedules against the unmodified engine (test_hazards.py).
Bugs that need no guard are fixed in `pysyncobj_adapter`. Numbers in parentheses are lines of pysyncobj's `syncobj.py`.

`messages` defines the messages, and the terms *append*, *acknowledgment* and *reset*.
"""

from collections import defaultdict, deque
from dataclasses import dataclass

from raftcluster.consensus import voter_set
from raftcluster.consensus.cluster_time import ClusterTime, Known
from raftcluster.consensus.election import NEVER, Election
from raftcluster.consensus.entry_fields import INDEX, TERM
from raftcluster.consensus.flow_control import FlowControl
from raftcluster.consensus.messages import (
    Acknowledgment,
    Append,
    AppendEntries,
    EngineAcknowledgment,
    EngineAppend,
    EngineMessage,
    Message,
    RequestVote,
    Vote,
)
from raftcluster.consensus.ports import Ports, Timing
from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.errors import FrameError
from raftcluster.internal import failpoints, limits
from raftcluster.storage.ports import Entry

GUARDS = (
    "ack_term",
    "trim",
    "barrier",
    "reset_hint",
    "snapshot_clamp",
    "vote_check",
    "tell_term",
    "sticky",
    "pre_vote",
    "only_voters",
    "one_change",
    "no_op_first",
    "caught_up",
    "applied",
    "withhold",
    "self_clamp",
    "late_ack",
    "ack_gate",
    "ack_copy",
    "vote_request_gate",
    "vote_grant_gate",
    "disk_latency",
    "single",
    "recover",
    "stalled_write",
    "stalled_apply",
    "slow_leader",
    "tie_break",
    "bridge",
    "late_time",
    "time_floor",
)
"""The names of the guards. "What the guards add" in `DESIGN.md` has the rule of each, and what fails without it."""


@dataclass(slots=True)
class _AppendReply:
    """The data needed to correct the engine's reply to the append that it is handling."""

    sequence: int
    """The leader's sequence number for the append, which the reply echoes."""
    verified: int | None = None
    """Index up to which this node's log is known to match the leader's. The reply acknowledges no more than this."""
    is_empty: bool = False
    """Whether the append had no entries, as with a heartbeat or a notice of a new commit index."""


class Guard:
    """The filter between one node's engine and its peers. Runs on the tick thread."""

    def __init__(
        self,
        engine: Engine,
        ports: Ports,
        timing: Timing,
        clock: ClusterTime,
        disabled: frozenset[str],
    ) -> None:
        """Attach to `engine`. Tests pass names from `GUARDS` in `disabled` to turn those guards off."""
        assert disabled.issubset(GUARDS), f"no such guard: {disabled.difference(GUARDS)}"
        self._engine = engine
        self._send = ports.send
        self._now = ports.now
        self._clock = clock
        self._heartbeat_seconds = timing.heartbeat
        self._disabled = disabled
        self.linked: set[str] = set()
        """Peers that have a link to this node, whether or not they are members."""
        self.election = Election(
            engine,
            ports,
            self.linked,
            self._send_term,
            timing.election_min,
            is_sticky=self.is_on("sticky"),
            has_tie_break=self.is_on("tie_break"),
        )
        self.is_disk_full = False
        """Whether the disk is full. The node then accepts heartbeats but no entries, to bound the backlog in memory."""
        self.no_room_until = NEVER
        """Time until which the node requests no missing entries, because it has no disk space for a snapshot."""
        self.is_fetching = False
        """Set by the replica while it fetches a snapshot. The node requests no missing entries in the meantime."""
        self.is_awaiting_snapshot = False
        """Whether the replica must fetch the leader's snapshot. Meanwhile the node accepts heartbeats but no entries.

        This flag may be set only on a learner. The learner cannot catch up while the flag is set, and so is not
        promoted to a voter.
        """
        # (ticket, peer, message) for each message that is held until that journal ticket is durable. They are sent in
        # order, over whatever link exists by then. They may safely outlive a link, since each carries its term.
        self._held: deque[tuple[int, str, Message]] = deque()
        # (voter, term) of each vote counted in this node's last campaign.
        self._votes: set[tuple[str, int]] = set()

        # Follower state.
        self.leader_commit_index = 0
        """Commit index of the last append from a leader. It may be far beyond the end of this node's log."""
        # Set only while the engine handles an append.
        self._reply: _AppendReply | None = None
        # When the last acknowledgment was sent to each peer.
        self._acknowledged_at: dict[str, float] = {}
        # Term of the last acknowledgment that carried this node's clocks.
        self._clocks_sent_term = -1
        # When an acknowledgment last carried this node's clocks.
        self._clocks_sent_at = NEVER

        # Leader state.
        self._flow = FlowControl(engine, ports.now, timing.heartbeat)
        # Sequence number of the last append for each peer. The numbers only increase, even across terms.
        self._sequence: dict[str, int] = {}
        # For each peer, the last sequence number sent before its last reset. Resets up to that number are stale.
        self._barrier: dict[str, int] = {}
        # (term, next index) that a peer has acknowledged beyond this leader's durable index.
        self._deferred_acks: dict[str, tuple[int, int]] = {}
        # (sequence number, send time) of each peer's latest unanswered appends.
        self._sent: dict[str, deque[tuple[int, float]]] = defaultdict(lambda: deque(maxlen=64))
        # Send time of the newest append that each peer has answered.
        self._confirmed: dict[str, float] = {}
        # The term that all appends in `_sent` and `_confirmed` belong to.
        self._confirmed_term = -1
        # For each peer, the first index that was withheld, or refused by its full queue, in this round of appends. The
        # peer is sent no further append in this round, and the next round starts at that index.
        self._blocked: dict[str, int] = {}
        engine.guard = self

    def is_on(self, guard: str) -> bool:
        """Return True unless a test has disabled the named guard."""
        return guard not in self._disabled

    def can_skip_pre_vote(self) -> bool:
        """Return True if an election needs no pre-vote, because the leader has asked this node to take over."""
        return self.election.transfer_term == self._engine.term or not self.is_on("pre_vote")

    def is_leader_slow(self) -> bool:
        """Return True if the leader has reported late replies from its majority for `limits.STALL_SECONDS`."""
        return self.election.is_leader_slow

    def is_leader_gone(self) -> bool:
        """Return True if the leader's links to a majority have closed, so the election timeout can be cut short."""
        return self.election.is_leader_gone()

    def start_pre_vote(self) -> bool:
        """Request pre-votes from the linked voters. Returns True if this node is a majority by itself."""
        return self.election.start_pre_vote()

    # Outgoing messages, from the engine.

    def on_engine_message(self, peer: str, message: EngineMessage) -> None:
        """Correct a message from the engine to `peer`, then send, hold or drop it.

        A message that promises something about this node's disk is held until those journal records are durable.
        """
        outgoing: Message
        if message["type"] == "append_entries":
            # Operations are bounded so that an entry always fits: the engine would send a split entry twice (1281).
            assert "transmission" not in message, "an entry beyond APPEND_BYTES reached the engine"
            if peer in self._blocked:
                return
            if "serialized" not in message and message["entries"]:
                previous_index = message["prevLogIdx"]
                assert previous_index is not None
                if self._flow.is_paused(peer, previous_index):
                    self._block(peer, previous_index + 1)
                    if not self._flow.take_turn(peer):
                        return
                    heartbeat: EngineAppend = {**message, "entries": []}
                    message = heartbeat
            sequence = self._sequence.get(peer, 0) + 1
            self._sequence[peer] = sequence
            self._record_sent(peer, sequence)
            if "serialized" in message:
                # The engine wants to send a snapshot. The peer gets an offer instead, and fetches the snapshot itself.
                # The offer names the log's second entry, because the first one may be a placeholder.
                _, index, term = self._engine.journal[1]
                outgoing = {
                    "type": "append_entries",
                    "term": message["term"],
                    "commit_index": message["commit_index"],
                    "seq": sequence,
                    "offer": (index, term),
                }
                self._flow.on_offer(peer)
            else:
                append: AppendEntries = {
                    "type": "append_entries",
                    "term": message["term"],
                    "commit_index": message["commit_index"],
                    "entries": message["entries"],
                    "prevLogIdx": message["prevLogIdx"],
                    "prevLogTerm": message["prevLogTerm"],
                    "seq": sequence,
                }
                outgoing = self._without_removal(peer, append) if self.is_on("withhold") else append
        elif message["type"] == "next_node_idx":
            outgoing = self._clamp_acknowledgment(message)
        elif message["type"] == "request_vote":
            self._votes.clear()
            if self.election.transfer_term == message["term"] - 1:
                message = message.copy()
                message["transfer"] = True
            outgoing = message
        else:
            # The engine forwards no operations, because the replica does that itself. The engine's request ids restart
            # at 1, so a late reply would complete the wrong call (271, 562, 1046).
            assert message["type"] in ("response_vote", "timeout_now"), f"the engine sent {message['type']}"
            outgoing = message
        self._send_or_hold(peer, outgoing)

    def _without_removal(self, peer: str, message: AppendEntries) -> AppendEntries:
        """Return the append, truncated before any uncommitted entry that removes `peer`.

        A node that holds its own removal entry no longer campaigns, and does not vote for nodes that lack the entry.
        But if the leader dies, or the leader's disk loses the entry, the other voters may need that node's vote.
        """
        commit = self._engine.commit_index
        for position, (command, index, _) in enumerate(message["entries"]):
            if index > commit and voter_set.decode(command) == voter_set.VoterChange("rem", peer):
                self._block(peer, index)
                return {**message, "entries": message["entries"][:position]}
        return message

    def _clamp_acknowledgment(self, original: EngineAcknowledgment) -> Acknowledgment:
        """Return the engine's acknowledgment with the term added, clamped to the index that the append verified."""
        message: Acknowledgment = {
            "type": "next_node_idx",
            "next_node_idx": original["next_node_idx"],
            "reset": original["reset"],
            "success": original["success"],
            "term": self._engine.term,
        }
        reply = self._reply
        if reply is None:
            return message
        message["seq"] = reply.sequence
        if message["success"]:
            if reply.verified is not None:
                message["next_node_idx"] = min(message["next_node_idx"], reply.verified + 1)
        elif message["reset"] and self.is_on("reset_hint"):
            message["next_node_idx"] = min(message["next_node_idx"], self._engine.commit_index + 1)
        return message

    def _send_or_hold(self, peer: str, message: Message) -> None:
        """Send a message, or hold it back until everything that it promises is durable.

        The message is dropped if `peer` is not linked, or if it is a redundant acknowledgment of an empty append.
        """
        if peer not in self.linked:
            return
        journal = self._engine.journal
        awaited_ticket = 0
        if message["type"] == "request_vote":
            awaited_ticket = journal.ticket if self.is_on("vote_request_gate") else 0
        elif message["type"] == "response_vote":
            awaited_ticket = journal.ticket if self.is_on("vote_grant_gate") else 0
        elif message["type"] == "next_node_idx" and message["success"]:
            acknowledged = message["next_node_idx"] - 1
            if acknowledged > journal.durable_index and self.is_on("ack_gate"):
                awaited_ticket = journal.ticket
                if self.is_on("ack_copy") and not self._has_acknowledged_recently(peer):
                    clamped: Acknowledgment = {**message, "next_node_idx": journal.durable_index + 1}
                    self._send_now(peer, clamped)
            if self._reply is not None and self._reply.is_empty and self._has_acknowledged_recently(peer):
                return  # The acknowledgment carries nothing new, and one sign of life per heartbeat is enough.
        if awaited_ticket > journal.done:
            self._held.append((awaited_ticket, peer, message))
        else:
            self._send_now(peer, message)

    def _has_acknowledged_recently(self, peer: str) -> bool:
        return self._now() - self._acknowledged_at.get(peer, NEVER) < self._heartbeat_seconds

    def _send_now(self, peer: str, message: Message) -> None:
        """Send a message now. Clock readings are added here, because they must be taken at the time of sending."""
        if message["type"] == "append_entries":
            failpoints.reach("append_entries.send.before")
            time = self._clock.now()
            if time is not None:
                message["time"] = time
                age = self.staleness()
                if age != float("inf"):
                    # The cluster time at which a quorum last knew of no later leader.
                    message["fresh"] = max(0.0, time - 1000 * age)
        elif message["type"] == "next_node_idx":
            self._acknowledged_at[peer] = self._now()
            self._add_clocks(peer, message)
        elif message["type"] in ("request_vote", "response_vote"):
            failpoints.reach("vote.persist.after")
        is_queued = self._send(peer, message)
        if message["type"] == "append_entries":
            failpoints.reach("append_entries.send.after")
            if not is_queued and "entries" in message and message["entries"]:
                first_entry = message["entries"][0]
                self._block(peer, first_entry[INDEX])

    def _add_clocks(self, peer: str, acknowledgement: Acknowledgment) -> None:
        """Add this node's clock readings to an acknowledgment, if they are due.

        They are due for the first acknowledgment of a term, and then at most twice per heartbeat interval.
        """
        term = acknowledgement["term"]
        now = self._acknowledged_at[peer]
        if term != self._clocks_sent_term or now - self._clocks_sent_at >= self._heartbeat_seconds / 2:
            self._clocks_sent_term = term
            self._clocks_sent_at = now
            known = self._clock.known()
            acknowledgement["wall"] = self._clock.wall()
            acknowledgement["time"] = None if known is None else (known.time, known.term)

    def _block(self, peer: str, index: int) -> None:
        """End this round of appends for `peer`, and make the next round start at `index`."""
        self._blocked[peer] = index
        # Otherwise the engine would go on to build messages for the whole rest of its log.
        self._engine.set_next_index(peer, self._engine.journal.last_index + 1)

    def on_appends_sent(self) -> None:
        """End a round of appends. The engine has no flow control, so rewind nextIndex for the blocked peers."""
        for peer, index in self._blocked.items():
            self._engine.set_next_index(peer, index)
        self._blocked.clear()

    def on_durable(self) -> None:
        """Process what was waiting for this node's disk: count late acknowledgments, and send held messages."""
        self._count_deferred_acks()
        failpoints.reach("log.durable")
        done = self._engine.journal.done
        held = self._held
        self._held = deque()
        for ticket, peer, message in held:
            if ticket > done:
                self._held.append((ticket, peer, message))
            elif peer in self.linked:
                self._send_now(peer, message)

    def _count_deferred_acks(self) -> None:
        """Advance matchIndex for peers that acknowledged ahead of this leader's disk, up to its durable index."""
        engine = self._engine
        if not engine.is_leader or not self.is_on("late_ack"):
            self._deferred_acks.clear()
            return
        durable = engine.journal.durable_index
        for peer, (term, next_index) in list(self._deferred_acks.items()):
            if term != engine.term or engine.match_index(peer) is None:
                del self._deferred_acks[peer]
                continue
            acknowledged = next_index - 1
            engine.raise_match(peer, min(acknowledged, durable))
            if acknowledged <= durable:
                del self._deferred_acks[peer]

    # Incoming messages, from peers.

    def on_peer_message(self, peer: str, message: Message) -> tuple[int, int] | None:
        """Handle a well-formed message from `peer`.

        Returns the index and term of an offered snapshot that this node may need, and otherwise None. Raises
        `FrameError` for an append that no legitimate leader could have sent.
        """
        if peer not in self.linked:
            return None
        engine = self._engine
        if message["type"] == "append_entries":
            return self._on_append(peer, message)
        if message["type"] == "next_node_idx":
            self._on_acknowledgment(peer, message)
        elif message["type"] == "request_vote":
            self.election.on_vote_request(peer, message)
        elif message["type"] == "response_vote":
            self._on_vote(peer, message)
        elif message["type"] == "timeout_now":
            if message["term"] == engine.term and peer in engine.others and peer == engine.leader:
                self.election.transfer_term = engine.term
                engine.receive(peer, message)
        elif message["type"] == "term":
            if message["term"] > engine.term:
                # A vote request that cannot be granted makes the engine adopt the term and step down.
                request: RequestVote = {
                    "type": "request_vote",
                    "term": message["term"],
                    "last_log_term": -1,
                    "last_log_index": 0,
                }
                engine.receive(peer, request)
        elif message["type"] == "pre_vote":
            self.election.on_pre_vote(peer, message)
        elif message["type"] == "pre_vote_grant":
            self.election.on_pre_vote_grant(peer, message)
        return None

    def _on_vote(self, peer: str, message: Vote) -> None:
        """Pass a vote to the engine if it is a voter's first one in the current term."""
        engine = self._engine
        if self.is_on("vote_check"):
            vote = (peer, message["term"])
            if peer not in engine.others or message["term"] != engine.term or vote in self._votes:
                return
            self._votes.add(vote)
        engine.receive(peer, message)

    def _send_term(self, peer: str) -> None:
        if self.is_on("tell_term"):
            self._send(peer, {"type": "term", "term": self._engine.term})

    def _on_append(self, peer: str, message: Append) -> tuple[int, int] | None:
        """Handle an append, which carries either entries or a snapshot offer. Returns the same as `on_peer_message`."""
        engine = self._engine
        if message["term"] < engine.term:
            self._send_term(peer)
            return None
        if message["term"] == engine.term and engine.leader not in (None, peer):
            raise FrameError(f"term {engine.term} already has a different leader", subject=peer)
        self.leader_commit_index = message["commit_index"]
        time = message.get("time")
        fresh = message.get("fresh")
        is_late = time is not None and fresh is not None and time - fresh > 1000 * limits.LATE_SECONDS
        self.election.on_append(is_late=is_late and self.is_on("slow_leader"))
        if time is not None:
            self._clock.follow(message["term"], float(time))
        reply = _AppendReply(int(message.get("seq", 0)))
        if "offer" not in message:
            self._on_entries(peer, message, reply)
            return None
        index, term = message["offer"]
        if self.is_on("snapshot_clamp"):
            self._pass_heartbeat(peer, message, reply, engine.commit_index)
            return (index, term) if index > engine.commit_index else None
        reply.verified = index
        self._pass_append(peer, message, engine.journal.last, [], message["commit_index"], reply)
        return index, term

    def _on_entries(self, peer: str, message: AppendEntries, reply: _AppendReply) -> None:
        """Give the engine only the entries that the log lacks, and record in `reply` how far the logs match."""
        engine = self._engine
        journal = engine.journal
        reply.is_empty = not message["entries"]
        entries: list[Entry] = [(bytes(command), int(index), int(term)) for command, index, term in message["entries"]]
        previous_index = message.get("prevLogIdx")
        if previous_index is None:
            return  # The leader has compacted away the entries that this node needs, so a snapshot offer follows.
        previous_term = message["prevLogTerm"]
        assert previous_term is not None
        previous: Entry = (b"", previous_index, previous_term)
        last_index = previous_index + len(entries)
        commit = message["commit_index"]
        # Do not request entries that this node cannot use, or the leader would keep resending them.
        if journal.has_entry(previous_index, previous[TERM]):
            is_useless = self.is_disk_full and bool(entries)
        else:
            is_useless = self.is_disk_full or self.is_fetching or self._now() < self.no_room_until
        if self.is_awaiting_snapshot or is_useless:
            self._pass_heartbeat(peer, message, reply, engine.commit_index)
            return
        if not self.is_on("trim"):
            reply.verified = last_index
            self._pass_append(peer, message, previous, entries, commit, reply)
            return

        # Entries that this node has compacted away are committed, so skip that part of the append.
        if previous_index < journal.first_index:
            if last_index <= journal.first_index:
                self._pass_heartbeat(peer, message, reply, engine.commit_index)
                return
            entries = entries[journal.first_index - previous_index :]
            previous = journal[0]

        # If the append fails the consistency check, the engine replies with a reset.
        held = journal.get(previous[INDEX])
        if held is None or held[TERM] != previous[TERM]:
            self._pass_append(peer, message, previous, entries, commit, reply)
            return

        # Also skip the entries that the log already holds.
        known = 0
        for entry in entries:
            held = journal.get(entry[INDEX])
            if held is None or held[TERM] != entry[TERM]:
                break
            previous = entry
            known += 1
        entries = entries[known:]
        if not entries:
            self._pass_heartbeat(peer, message, reply, last_index)
            return

        first_new = entries[0][INDEX]
        if first_new <= engine.commit_index:
            # No legitimate leader overwrites a committed entry. Nothing changes, and the error closes the link.
            raise FrameError(f"entry {first_new} conflicts with a committed entry", subject=peer)
        reply.verified = entries[-1][INDEX]
        self._pass_append(peer, message, previous, entries, min(commit, reply.verified), reply)

    def _pass_heartbeat(self, peer: str, message: Append, reply: _AppendReply, verified: int) -> None:
        """Give the engine `message` without entries, clamping its commit index and the reply to `verified`."""
        reply.verified = verified
        commit = min(message["commit_index"], verified)
        self._pass_append(peer, message, self._engine.journal.last, [], commit, reply)

    def _pass_append(
        self, peer: str, message: Append, previous: Entry, entries: list[Entry], commit: int, reply: _AppendReply
    ) -> None:
        """Give the engine an append of `entries` after the entry `previous`, whose command is ignored."""
        append: EngineAppend = {
            "type": "append_entries",
            "term": message["term"],
            "commit_index": commit,
            "entries": entries,
            "prevLogIdx": previous[INDEX],
            "prevLogTerm": previous[TERM],
        }
        self._reply = reply
        try:
            self._engine.receive(peer, append)
        finally:
            self._reply = None

    def _on_acknowledgment(self, peer: str, message: Acknowledgment) -> None:
        """On the leader, pass a follower's acknowledgment to the engine, clamped to the local durable index."""
        engine = self._engine
        if not engine.is_leader or (message["term"] != engine.term and self.is_on("ack_term")):
            return
        sequence = int(message.get("seq", 0))
        self._record_answered(peer, sequence)
        if (wall := message.get("wall")) is not None:
            self._record_clocks(peer, wall, message.get("time"))
        next_index = message["next_node_idx"]
        acknowledged = next_index - 1
        if acknowledged > engine.journal.last_index:
            return  # No peer can hold entries of this term that its leader has not written.

        # Entries that are not yet durable on this leader's own disk are counted later, in `_count_deferred_acks`.
        durable = engine.journal.durable_index
        if message["success"] and acknowledged > durable and self.is_on("self_clamp"):
            earlier_term, earlier_next_index = self._deferred_acks.get(peer, (engine.term, 0))
            if earlier_term == engine.term:
                next_index = max(next_index, earlier_next_index)
            self._deferred_acks[peer] = (engine.term, next_index)
            message = {**message, "next_node_idx": durable + 1}

        # All appends that were in flight at a reset are rejected as well. Their resets must not count again.
        if message["reset"] and self.is_on("barrier"):
            if sequence > self._barrier.get(peer, 0):
                self._barrier[peer] = self._sequence.get(peer, 0)
            elif not message["success"]:
                message = {**message, "reset": False}  # The message still counts as a sign of life.

        before = engine.next_index(peer)
        if before is None:
            return
        engine.receive(peer, message)
        after = engine.next_index(peer)
        if not message["reset"] and after is not None and after < before:
            engine.set_next_index(peer, before)  # Only a reset may move nextIndex back.

    def _record_clocks(self, peer: str, wall: float, estimate: tuple[float, int] | None) -> None:
        """Pass the clock readings in an acknowledgment from `peer` to `ClusterTime`."""
        known = None
        if estimate is not None:
            time, term = estimate
            known = Known(float(time), int(term))
        self._clock.note_clocks(peer, self._engine.term, float(wall), known)

    # Leader health.

    def _record_sent(self, peer: str, sequence: int) -> None:
        if self._confirmed_term != self._engine.term:
            self._confirmed_term = self._engine.term
            self._sent.clear()
            self._confirmed.clear()
        self._sent[peer].append((sequence, self._boot_seconds()))

    def _record_answered(self, peer: str, sequence: int) -> None:
        """Record that `peer` answered the append with this sequence number.

        The peer knew of no later term when the append arrived, so it knew of none when the append was sent.
        """
        if self._confirmed_term != self._engine.term:
            return
        unanswered = self._sent.get(peer)
        while unanswered:
            oldest, sent_at = unanswered[0]
            if oldest > sequence:
                break
            unanswered.popleft()
            self._confirmed[peer] = sent_at

    def staleness(self) -> float:
        """Return the seconds since a quorum last confirmed this leader, which bounds the age of its committed state.

        A peer confirms the leader by answering an append, which shows that it knew of no later leader. The result is
        infinite if this node is not the leader, or has not committed an entry of its term.
        """
        engine = self._engine
        if not engine.has_committed_in_term():
            return float("inf")
        now = self._boot_seconds()
        confirmed = self._confirmed if self._confirmed_term == engine.term else {}
        times = [confirmed.get(peer, NEVER) for peer in engine.others]
        times.append(now)
        times.sort(reverse=True)
        confirmed_by_quorum = times[len(times) // 2]
        return now - confirmed_by_quorum

    def _boot_seconds(self) -> float:
        """Return the time by which a confirmation ages. Unlike `_now`, it keeps running while the host is suspended."""
        return self._clock.boot() / 1000

    def is_waiting_for_own_disk(self) -> bool:
        """Return True if a majority of the voters has acknowledged entries that are not yet durable on this leader."""
        if len(self._deferred_acks) < 2:
            return False
        engine = self._engine
        ahead = [
            peer for peer, (term, _) in self._deferred_acks.items() if term == engine.term and peer in engine.others
        ]
        return 2 * len(ahead) > len(engine.others) + 1

    def resign(self) -> None:
        """Tell the linked voter with the longest log to campaign immediately, because this leader cannot continue.

        Unlike a leadership transfer, this does not wait until that voter has all entries.
        """
        engine = self._engine
        candidates = engine.others & self.linked
        if candidates:
            successor = max(candidates, key=lambda peer: (self._acknowledged_by(peer), peer))
            self._send(successor, {"type": "timeout_now", "term": engine.term})

    def _acknowledged_by(self, peer: str) -> int:
        """Return the last index that `peer` has acknowledged, even if it does not count yet."""
        counted = self._engine.match_index(peer) or 0
        if peer not in self._deferred_acks:
            return counted
        _, next_index = self._deferred_acks[peer]
        return max(counted, next_index - 1)
