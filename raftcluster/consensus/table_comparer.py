"""Online consistency check: compares the members' tables piece by piece, and excludes a member whose tables differ.

Equal logs produce equal tables only as long as `apply` is deterministic and disks keep their rows. There is therefore a
*round* once per `Timing.compare`:

1. The leader chooses *spans* of rows: the next *slice* of an endless pass through all tables, a *sample* of the
   recently written rows, and the spans that differed in the last round. It sends them in a `compare` message, with its
   applied index.
2. Every peer replies with its `digests` of these spans, computed when it has applied exactly that index.
3. If a majority of the voters agrees on all spans, the leader excludes any node, even itself, that differs from this
   majority in a span that also differed in the previous round. Other persistent differences are sent with each round,
   so that all nodes raise an alarm.

A digest depends only on the rows at that index, so checkpoints, restarts and snapshots do not affect it, and nothing is
stored. The work of a round is bounded, whatever the load and the size of the tables.

Two things never decide an exclusion. One is a difference in the ring of results, which may only mean that one host
could not run a command that writes nothing. The other is a table that was *copied* from a snapshot, which inherits any
damage from its source. Such a table counts toward a majority only after a whole pass on which all voters agreed.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from raftcluster.codec import pack
from raftcluster.consensus.comparable_rows import comparable
from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.entry_fields import INDEX
from raftcluster.consensus.messages import Compare, Digests, Span
from raftcluster.consensus.operations import Ring
from raftcluster.consensus.replica import Replica
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.storage.ports import Entry, Row, size_of

DIVERGED: Final = "diverged"
"""Exclusion reason for a member whose tables differ from those of the majority."""

SLICE_REMOVALS: Final = 4_000
"""Number of recently removed rows at which the leader ends a slice early, because a scan has to skip each of them."""

CHECKS: Final = {
    "slices": "A pass through all tables finds differences in old rows.",
    "samples": "Recently written rows are compared without waiting for the pass.",
    "same_index": "Digests are computed at the leader's applied index.",
    "majority": "Only a majority of all voters can exclude a member.",
    "copies": "A table that was copied from a snapshot does not count toward that majority.",
}
"""A description of every check, by name. The simulation disables each in turn to confirm that a run then fails."""


class KeySpan(NamedTuple):
    """The rows of a table with start <= key < stop. A `stop` of None means the end of the table."""

    table: str
    start: bytes
    stop: bytes | None


class Disagreement(NamedTuple):
    """A key range in which the rows differ between nodes."""

    span: KeySpan
    groups: list[list[str]]
    """The nodes, grouped by the contents of their rows in the range."""
    copies: list[str]
    """Nodes that got the table from a snapshot. They are listed here because a node forgets this when it restarts."""


@dataclass(slots=True)
class _Round:
    """The replies to one `compare` message, as collected by the leader."""

    number: int
    spans: list[KeySpan]
    deadline: float
    """Time at which the round is judged without the peers that have not replied."""
    awaited: set[str] = field(default_factory=set)
    """Peers that were asked and have not replied yet."""
    digests: dict[str, list[bytes | None]] = field(default_factory=dict)
    """Each node's digests, one per span. A digest is None if the node's application does not have the table."""
    copied: dict[str, list[str]] = field(default_factory=dict)
    """For each node, the tables that it got from a snapshot, which do not count toward a majority."""


class TableComparer:
    """Compares this node's tables with those of the other members, round by round. Runs on the tick thread.

    It attaches itself to the replica's observer and to the dispatcher, which drives it.
    """

    def __init__(
        self,
        replica: Replica,
        dispatcher: Dispatcher,
        on_disagreement: Callable[[Disagreement], None],
        disabled: Collection[str] = (),
    ) -> None:
        """Attach to `replica` and `dispatcher`. Tests pass names from `CHECKS` in `disabled` to turn them off.

        `on_disagreement` is called with each new persistent difference. For one that leads to an exclusion, it is
        called only on the leader.
        """
        self._replica = replica
        self._dispatcher = dispatcher
        self._on_disagreement = on_disagreement
        self._disabled = disabled
        self.undecided: list[Disagreement] = []
        """Differences that have persisted for more than one round without leading to an exclusion."""
        self.rounds = 0
        """Number of rounds for which this node has computed digests."""
        # Start key of each table's next slice, with the table that has waited longest first. Followers track this too,
        # so that a new leader continues the pass.
        self._cursors: dict[str, bytes] = {}
        # By table, some recently written keys that have not been compared yet. No list is empty.
        self._written: dict[str, list[bytes]] = {}
        # The copied tables. A value is True if all voters have agreed since a pass through that table started.
        self._copied: dict[str, bool] = {}
        # The leader and its `compare` message, kept until this node has applied the message's index.
        self._request: tuple[str, Compare] | None = None

        # Leader state.
        self._round: _Round | None = None
        self._next_round_at = replica.ports.now() + replica.timing.compare
        # Differences left by the last round, both persistent and new.
        self._suspects: list[Disagreement] = []
        # Whether all voters took part in the last round and agreed.
        self._is_unanimous = False

        dispatcher.register(Compare, self._on_compare)
        dispatcher.register(Digests, self._on_digests)
        replica.on_upkeep.append(self._step)
        replica.on_written.append(self._on_written)
        replica.on_snapshot.append(self._on_snapshot)
        observer = replica.observer
        self._next_on_applied = observer.on_applied
        observer.on_applied = self._on_applied

    # Methods used on every node.

    def _on_applied(self, entry: Entry, machines: Collection[str]) -> None:
        self._next_on_applied(entry, machines)
        self._answer(entry[INDEX])

    def _on_written(self, written: Mapping[str, Iterable[bytes]]) -> None:
        """Remember some of the recently written keys, so that the next rounds can sample them."""
        for table, keys in written.items():
            self._written[table] = list(islice(keys, limits.COMPARE_SAMPLE_ROWS))

    def _on_snapshot(self) -> None:
        if "copies" not in self._disabled:
            self._copied = dict.fromkeys(self._replica.applier.table_names, False)

    def _on_compare(self, peer: str, message: Compare) -> None:
        """Handle a `compare` message: adopt the leader's findings and scan position.

        The reply is sent once this node has applied the message's index. A sender that is not the leader immediately
        gets a reply without digests.
        """
        if peer != self._replica.engine.leader:
            # An answer without digests lets the peer's round end without waiting for this node.
            self._send(peer, {"type": "digests", "number": message["number"], "digests": None, "copied": []})
            return
        self._suspects = [Disagreement(KeySpan(*span), groups, copies) for span, groups, copies in message["undecided"]]
        self._report(self._suspects)
        self.undecided = self._suspects
        self._advance(message["slice"], message["unanimous"])
        self._request = (peer, message)
        self._answer(self._replica.engine.applied)

    def _update_tables(self) -> None:
        """Restart the scan of all tables if the set of tables at the applied index has changed."""
        tables = dict.fromkeys(self._replica.applier.table_names, b"")
        if tables.keys() != self._cursors.keys():
            self._cursors = tables

    def _advance(self, spans: Iterable[Span], was_unanimous: bool) -> None:
        """Move the scan cursors past `spans`. `was_unanimous` is whether all voters agreed in the previous round."""
        if not was_unanimous:
            self._copied = dict.fromkeys(self._copied, False)
        for position, (table, start, stop) in enumerate(spans):
            if table in self._cursors:
                # Move a table to the back of the queue, unless it got only the leftover budget and is not finished.
                if position == 0 or stop is None:
                    del self._cursors[table]
                self._cursors[table] = stop or b""
            if not start and table in self._copied:
                # A pass through a copied table starts. If all agreed throughout the last one, the table counts again.
                has_passed = self._copied.pop(table)
                if not has_passed:
                    self._copied[table] = True

    def _answer(self, applied: int) -> None:
        """Reply to the pending `compare` message once the index that it names has been applied.

        If this node is already past that index, as after a snapshot, the reply has no digests.
        """
        if self._request is None:
            return
        leader, request = self._request
        index = applied if "same_index" in self._disabled else request["index"]
        if applied < index:
            return
        self._request = None
        digests = None
        if applied == index:
            self.rounds += 1
            self._update_tables()
            spans = [*request["slice"], *request["extra"]]
            digests = [self._digest(KeySpan(*span)) for span in spans]
        answer: Digests = {
            "type": "digests",
            "number": request["number"],
            "digests": digests,
            "copied": list(self._copied),
        }
        self._send(leader, answer)

    def _send(self, peer: str, message: Compare | Digests) -> bool:
        """Send `message` if `peer` supports its type. Returns True if it was queued."""
        return self._dispatcher.can_send(peer, message["type"]) and self._replica.ports.send(peer, message)

    def _digest(self, span: KeySpan) -> bytes | None:
        """Return the digest of the rows in `span`, or None if this node's application does not have that table."""
        return self._digest_of(span.table, self._rows(span)) if span.table in self._cursors else None

    def _digest_of(self, table: str, rows: list[Row]) -> bytes:
        """Return a short digest of `rows`, which is empty if there are none."""
        if not rows:
            return b""
        if self._replica.applier.has_consistent_results:
            rows = comparable(table, rows)
        return hashlib.sha256(pack(rows)).digest()[: limits.COMPARE_DIGEST_BYTES]

    def _rows(self, span: KeySpan) -> list[Row]:
        """Return the rows in `span` as of the applied index, up to the row and size limits of a digest."""
        overlay = self._replica.applier.overlay
        is_single_key = bool(span.start) and span.stop == span.start + b"\0"
        if is_single_key:
            value = overlay.get(span.table, span.start)
            return [] if value is None else [(span.start, value)]
        return overlay.page(*span, limits.COMPARE_SPAN_ROWS, limits.COMPARE_SPAN_BYTES)

    def _report(self, lasting: Iterable[Disagreement]) -> None:
        """Call `on_disagreement` for each of the `lasting` differences that is not already in `undecided`."""
        known = {each.span for each in self.undecided}
        for each in lasting:
            if each.span not in known:
                self._on_disagreement(each)

    # Leader side: starting a round and collecting the replies.

    def _step(self) -> None:
        """On the leader, judge the current round once no more replies are expected, or start the next when due."""
        replica = self._replica
        current = self._round
        if not replica.engine.is_leader:
            self._round = None
            self._is_unanimous = False
        elif current is not None:
            if current.awaited.isdisjoint(replica.guard.linked) or replica.ports.now() >= current.deadline:
                self._round = None
                self._judge(current)
        elif replica.ports.now() >= self._next_round_at:
            self._on_due()

    def _on_due(self) -> None:
        """Start a round, provided that this leader has applied all committed entries."""
        replica = self._replica
        # Links are ordered, so no follower is beyond the commit index when the request arrives.
        if replica.engine.applied == replica.engine.commit_index:
            self._next_round_at = replica.ports.now() + replica.timing.compare
            peers = [peer for peer in sorted(replica.guard.linked) if self._dispatcher.can_send(peer, "compare")]
            if peers or self._suspects:
                self._begin(peers)

    def _begin(self, peers: Iterable[str]) -> None:
        """Choose the spans of a new round, compute this node's digests, and ask `peers` for theirs."""
        replica = self._replica
        self.rounds += 1
        self._update_tables()
        sliced = self._slice()
        extra = {each.span: self._digest(each.span) for each in self._suspects}
        extra.update(self._sample())
        self._advance(sliced, self._is_unanimous)
        # The number is random, so that an answer to an earlier process of this node does not match.
        number = replica.ports.random.getrandbits(60)
        deadline = replica.ports.now() + limits.COMPARE_ANSWER_SECONDS
        self._round = _Round(number, [*sliced, *extra], deadline)
        self._round.digests[replica.me] = [*sliced.values(), *extra.values()]
        self._round.copied[replica.me] = list(self._copied)
        request: Compare = {
            "type": "compare",
            "number": number,
            "index": replica.engine.applied,
            "slice": list(sliced),
            "extra": list(extra),
            "undecided": list(self.undecided),
            "unanimous": self._is_unanimous,
        }
        for peer in peers:
            if self._send(peer, request):
                self._round.awaited.add(peer)

    def _slice(self) -> dict[KeySpan, bytes]:
        """Return the next spans of the scan through all tables, with their digests.

        The tables take turns, so that a small one does not wait for a large one.
        """
        found: dict[KeySpan, bytes] = {}
        room = min(self._replica.bounds.compare_rows, limits.COMPARE_SPAN_ROWS)
        room_bytes = limits.COMPARE_BYTES
        for table, start in self._cursors.items():
            if room <= 0 or "slices" in self._disabled:
                break
            overlay = self._replica.applier.overlay
            stop = overlay.horizon(table, start, SLICE_REMOVALS)
            rows = overlay.page(table, start, stop, room, room_bytes)
            room -= len(rows)
            room_bytes -= size_of(rows)
            if room <= 0 or room_bytes <= 0:
                last_key, _ = rows[-1]
                stop = last_key + b"\0"
            found[KeySpan(table, start, stop)] = self._digest_of(table, rows)
            if stop is not None:
                break
        return found

    def _sample(self) -> dict[KeySpan, bytes]:
        """Return single-row spans of recently written rows, with their digests. The tables take turns."""
        found: dict[KeySpan, bytes] = {}
        room_bytes = 0 if "samples" in self._disabled else limits.COMPARE_BYTES
        while self._written and room_bytes > 0 and len(found) < limits.COMPARE_SAMPLE_ROWS:
            table = next(iter(self._written))
            key, *rest = self._written.pop(table)
            if rest:
                self._written[table] = rest
            span = KeySpan(table, key, key + b"\0")
            rows = self._rows(span)
            room_bytes -= size_of(rows)
            found[span] = self._digest_of(table, rows)
        return found

    def _on_digests(self, peer: str, message: Digests) -> None:
        """Record a peer's reply in the current round. Raises `FrameError` if it has the wrong number of digests."""
        current = self._round
        digests = message.get("digests")
        if current is None or message["number"] != current.number or peer not in current.awaited:
            return
        if digests is not None:
            if len(digests) != len(current.spans):
                raise FrameError(f"{len(digests)} digests for {len(current.spans)} spans", subject="message")
            current.digests[peer] = digests
            current.copied[peer] = message["copied"]
        current.awaited.remove(peer)

    # Leader side: judging a round.

    def _judge(self, finished: _Round) -> None:
        """Evaluate a finished round: exclude outvoted nodes, and keep the other differences for the next round."""
        replica = self._replica
        voters = replica.journal.voters()
        nodes = finished.digests.keys() & {replica.me, *replica.guard.linked}
        earlier = {each.span: each for each in self._suspects}
        found = _disagreements(finished, nodes, earlier)
        decisive = [each for each in found if each.span.table != Ring.FULL_NAME]
        self._is_unanimous = not decisive and voters <= nodes
        self._report(each for each in found if each.span in earlier)
        if decisive and not replica.journal.has_change_after(replica.engine.applied):
            quorum = 1 if "majority" in self._disabled else max(2, len(voters) // 2 + 1)
            for node in _outvoted(decisive, earlier, voters, quorum):
                self._dispatcher.rollback_detector.exclude(node, DIVERGED)

        # An alarm must not clear just because a voter that it names is absent.
        excluded = self._dispatcher.rollback_detector.evidence.excluded.keys()
        away = voters - nodes - excluded
        found_spans = {each.span for each in found}
        for each in self.undecided:
            names_absent_voter = any(away.intersection(group) for group in each.groups)
            if names_absent_voter and each.span not in found_spans:
                found.append(each)

        # Only a few differences are kept, so the persistent ones come first.
        found.sort(key=lambda each: each.span not in earlier)
        members = (voters | nodes) - excluded
        self._suspects = _distinct(found, members)
        self.undecided = [each for each in self._suspects if each.span in earlier]


def _disagreements(finished: _Round, nodes: set[str], earlier: Mapping[KeySpan, Disagreement]) -> list[Disagreement]:
    """Return the key ranges of a round in which `nodes` differ. `earlier` holds the previous round's differences."""
    found: dict[KeySpan, Disagreement] = {}
    names = sorted(nodes)
    columns = [finished.digests[node] for node in names]
    for span, *digests in zip(finished.spans, *columns, strict=True):
        if len(set(digests)) <= 1 or None in digests:
            continue
        groups: dict[object, list[str]] = {}
        for node, digest in zip(names, digests, strict=True):
            groups.setdefault(digest, []).append(node)
        copies = {node for node in names if span.table in finished.copied[node]}
        for each in earlier.values():
            if each.span.table == span.table:
                copies.update(each.copies)
        found[span] = Disagreement(span, list(groups.values()), sorted(copies))
    return list(found.values())


def _outvoted(
    found: list[Disagreement], earlier: Collection[KeySpan], voters: frozenset[str], quorum: int
) -> list[str]:
    """Return the nodes whose rows differ from those of a majority: at least `quorum` voters that agree everywhere.

    A difference counts only if its key range also differed in the previous round (`earlier`). Voters that got an
    affected table from a snapshot do not count toward the majority.
    """
    majority = voters.difference(*(each.copies for each in found))
    for each in found:
        agreeing = [majority.intersection(group) for group in each.groups]
        majority = max(agreeing, key=len)
    if len(majority) < quorum:
        return []
    outvoted: set[str] = set()
    for each in found:
        for group in each.groups:
            if each.span in earlier and majority.isdisjoint(group):
                outvoted.update(group)
    return sorted(outvoted)


def _distinct(found: Iterable[Disagreement], members: Collection[str]) -> list[Disagreement]:
    """Deduplicate disagreements, keeping the first for each way in which they partition `members`.

    Of the disagreements in the result ring's table, only the first is kept. Nodes other than `members` are removed from
    the groups, and at most `limits.COMPARE_SUSPECTS` disagreements are returned.
    """
    kept: dict[object, Disagreement] = {}
    for span, groups, copies in found:
        member_groups = [[node for node in group if node in members] for group in groups]
        sides = [group for group in member_groups if group]
        if len(sides) > 1:
            division = Ring.FULL_NAME if span.table == Ring.FULL_NAME else frozenset(map(tuple, sides))
            member_copies = [node for node in copies if node in members]
            kept.setdefault(division, Disagreement(span, sides, member_copies))
    return list(kept.values())[: limits.COMPARE_SUSPECTS]
