"""Keeps members that were rolled back, and histories that have forked, away from the replica.

Raft assumes that a disk keeps what it has acknowledged. A restored snapshot of a virtual machine, or a copied
directory, breaks that assumption. So the rollback detector stands between the links and the replica:

1. On a new link both ends send their `receipts.Evidence`, and digests of their last committed entries.
2. Each end examines itself by what it has received, and sends its evidence again, marked as `checked`.
3. Only then does the replica learn of the link, unless either end is *excluded* or their histories have *forked*.
4. Evidence is saved and sent whenever it changes, so every member learns of an exclusion.
5. An excluded node stops its replica at once. It keeps its links for a moment to tell the others, then fails for good.

Observers neither give nor get receipts, since they promise nothing, and the receipts of all members for each other
would grow with the square of their number. They take part in all else, so one with another history stays apart.

While all other members are away, a rolled-back majority cannot know of its loss, and keeps accepting changes until one
of them returns. The members that it has misled are not excluded. They and the returning ones stay apart, each with its
own data, and the operator chooses between them.

A rollback that no receipt has recorded can go unnoticed here. Only committed entries are compared, so a node may then
keep an uncommitted entry whose index and term the others have used again. The `table_comparer` finds its effects.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any, Final

from raftcluster.consensus.messages import Message
from raftcluster.consensus.receipts import ROLLED_BACK, Evidence, is_covered
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits
from raftcluster.storage.ports import Entry

CHECKS: Final = {
    "own_receipt": "A node that is shown a later receipt of its own than it has on its disk was rolled back.",
    "own_log": "A node whose log ends before its own receipt was rolled back.",
    "two_lives": "Nodes that know irreconcilable receipts of a member stay apart.",
    "digests": "Nodes that have committed different entries stay apart.",
    "saved_first": "A receipt is durable before it is sent.",
    "roll_call": "After a start, elections wait a moment for all voters to link.",
}
"""Maps the name of every check to its rule. The simulation switches each one off to see a run fail."""

_PRE_VOTE_MESSAGES: Final = ("pre_vote", "pre_vote_grant")


@dataclass(frozen=True, slots=True)
class RollbackDetectorPorts:
    """A rollback detector reaches its node through these functions. None of them may block."""

    save: Callable[[dict[str, Any], Callable[[bool], None]], None]
    """Store the result of `Evidence.to_value` durably. Then call back on the tick thread, with True for success."""
    stop: Callable[[str], None]
    """Raise the error that stops this node, which is excluded for the given reason."""
    on_excluded: Callable[[str, str], None] = lambda member, reason: None
    """Receives each member that is newly excluded, and the reason."""
    on_forked: Callable[[str], None] = lambda peer: None
    """Receives each peer that is newly found to have another history than this node."""


@dataclass(slots=True)
class _Link:
    """Tracks how far the two ends of a link have got with examining each other."""

    supports_evidence: bool
    """Whether the peer's version exchanges evidence."""
    has_evidence: bool = False
    """This is true once the peer's evidence has arrived."""
    is_checked: bool = False
    """This is true once the peer has examined itself by this node's evidence, and at once if it cannot."""
    term: int = 0
    """The peer was in this term when it sent `digests`."""
    digests: list[list[int]] = field(default_factory=list)
    """Holds [index, digest] for each entry that the peer knows to be committed, until it has been compared."""


class RollbackDetector:
    """Examines each new link before the replica may use it. Runs on the tick thread.

    The `Dispatcher` passes it link events and evidence, and runs it as part of each step.
    """

    def __init__(
        self, replica: Replica, evidence: Evidence, ports: RollbackDetectorPorts, disabled: Collection[str] = ()
    ) -> None:
        """`evidence` is what this node has saved. `disabled` names those of the `CHECKS` that a test switches off."""
        self._replica = replica
        self.evidence = evidence
        self._ports = ports
        self._disabled = disabled
        self._me = replica.me
        self._now = replica.ports.now
        self._links: dict[str, _Link] = {}
        """Holds every link, whether the replica may use it or not."""
        self._unsent: set[str] = set()
        """These peers still need the newest evidence, because it was just saved or their link had no room for it."""
        self._saved_receipt = evidence.receipts.setdefault(self._me, {})
        """This is the newest receipt of this node that is durable. No later one may be sent."""
        self._start_index = replica.journal.last_index
        """The log ended here at the start. Only later entries get receipts.

        Otherwise a rolled-back node that has committed nothing new would leave the receipts of a second life behind.
        """
        self._receipt_index = self._start_index
        """Up to this index no linked peer lacks a receipt."""
        self.is_dirty = False
        """This is true while the evidence has changes that are neither saved nor being saved."""
        self._is_saving = False
        self._save_at = float("-inf")
        """The next save may begin at this time."""
        self._roll_call_until = self._now() + limits.ROLL_CALL_SECONDS
        """Pre-votes are ignored until this time, or until all voters are linked."""
        self._stop_at = float("-inf")
        """If this node is excluded, it fails at this time. Until then it tells its peers."""
        promised_index = max(self._saved_receipt.values(), default=0)
        if promised_index > replica.journal.last_index and "own_log" not in disabled:
            self.exclude(self._me, ROLLED_BACK)

    @property
    def is_excluded(self) -> bool:
        """Whether this node is excluded. Its replica must then not be stepped."""
        return self._me in self.evidence.excluded

    # Link events and messages, called by the dispatcher.

    def link_up(self, peer: str, *, supports_evidence: bool) -> None:
        """Start the evidence handshake on a new link. A peer too old to exchange evidence is admitted unchecked."""
        self._links[peer] = _Link(supports_evidence, is_checked=not supports_evidence)
        self._send(peer)
        self._admit()

    def link_down(self, peer: str) -> None:
        """Forget the link to `peer`."""
        self._links.pop(peer, None)
        self._unsent.discard(peer)

    def bars(self, peer: str, kind: object) -> bool:
        """Return True if a `kind` message is to be ignored: `peer` is not admitted, or a pre-vote is early."""
        return peer not in self._replica.guard.linked or (kind in _PRE_VOTE_MESSAGES and self._is_awaiting_voters())

    def _is_awaiting_voters(self) -> bool:
        """Return True shortly after the start, while a voter that may know of a rollback has not had time to link."""
        return self._now() < self._roll_call_until and "roll_call" not in self._disabled

    def _admit(self) -> None:
        """Give the replica exactly the links that it may use."""
        replica = self._replica
        evidence = self.evidence
        for peer, link in self._links.items():
            if self._me in evidence.excluded or peer in evidence.excluded or peer in evidence.forked:
                replica.link_down(peer)
            elif link.is_checked and peer not in replica.guard.linked:
                replica.link_up(peer)
                self._receipt_index = self._start_index
        if replica.engine.others <= replica.guard.linked:
            self._roll_call_until = float("-inf")

    def _send(self, peer: str) -> None:
        """Send `peer` the evidence. If its link has no room, the next step tries again."""
        link = self._links.get(peer)
        if link is None or not link.supports_evidence:
            return
        evidence = self.evidence.to_value()
        if "saved_first" not in self._disabled:
            evidence["receipts"][self._me] = self._saved_receipt
        message = {
            "type": "evidence",
            "term": self._replica.engine.term,
            "evidence": evidence,
            "digests": self._last_digests(),
            "checked": link.has_evidence,
        }
        if self._replica.ports.send(peer, message):
            self._unsent.discard(peer)
        else:
            self._unsent.add(peer)

    def _last_digests(self) -> list[list[int]]:
        """Return [index, digest] for each of the last committed entries, except for the first entry of the log."""
        journal = self._replica.journal
        commit_index = self._replica.engine.commit_index
        digests = []
        for index in range(commit_index - limits.EVIDENCE_DIGESTS + 1, commit_index + 1):
            if index > journal.first_index and (entry := journal.get(index)):
                digests.append([index, _digest(entry)])
        return digests

    # The following methods draw conclusions from what a peer has sent.

    def examine(self, peer: str, message: Message) -> None:
        """Compare a peer's evidence with this node's, adopt what is new, and admit the peer if nothing is wrong."""
        link = self._links[peer]
        theirs = Evidence.from_value(message["evidence"])
        assert theirs is not None
        our_receipts = self.evidence.receipts
        for member, reason in theirs.excluded.items():
            self.exclude(member, reason)
        news = {
            member: receipt
            for member, receipt in theirs.receipts.items()
            if not is_covered(receipt, by=our_receipts.get(member, {}))
        }
        # Only a node itself can tell that it is behind its receipt. To others, a message may just have been overtaken.
        own_later_receipt = news.pop(self._me, None)
        if own_later_receipt and "own_receipt" not in self._disabled:
            self.exclude(self._me, ROLLED_BACK)
        for member, receipt in news.items():
            known_receipt = our_receipts.get(member, {})
            if not is_covered(known_receipt, by=receipt) and "two_lives" not in self._disabled:
                self.exclude(member, ROLLED_BACK)
                self._separate(peer)
        if self._me in theirs.forked:
            self._separate(peer)
        if "digests" not in self._disabled:
            link.term = message["term"]
            link.digests = list(message["digests"])
            self._compare(peer, link)
        if news and peer not in self.evidence.forked and peer not in self.evidence.excluded:
            our_receipts.update(news)
            self.is_dirty = True
        if not link.has_evidence:
            link.has_evidence = True
            self._send(peer)
        link.is_checked |= message["checked"]
        self._admit()

    def _compare(self, peer: str, link: _Link) -> None:
        """Compare the peer's committed entries with those that must be the same here. The others wait in `link`.

        An entry must be the same once it is committed here. A leader of the peer's term, or of a later one, must have
        all of them.
        """
        engine = self._replica.engine
        journal = self._replica.journal
        must_have_all = engine.is_leader and engine.term >= link.term
        while link.digests:
            index, digest = link.digests[0]
            if index > engine.commit_index and not must_have_all:
                break
            del link.digests[0]
            entry = journal.get(index)
            # The log's first entry may be a placeholder; see `Anchor.entries`.
            if index > journal.first_index and (entry is None or _digest(entry) != digest):
                self._separate(peer)

    def exclude(self, member: str, reason: str) -> None:
        """Keep `member`, which may be this node, out of the cluster for good, and tell all peers.

        Nothing happens if it is excluded already.
        """
        if member not in self.evidence.excluded:
            self.evidence.excluded[member] = reason
            if member == self._me:
                self._stop_at = self._now() + limits.ROLL_CALL_SECONDS
            self._announce()
            self._ports.on_excluded(member, reason)

    def _separate(self, peer: str) -> None:
        """Keep `peer` away from this node for good, because their histories have forked."""
        if peer not in self.evidence.forked:
            self.evidence.forked.append(peer)
            self._announce()
            self._ports.on_forked(peer)

    def _announce(self) -> None:
        """Act on a new finding: have it saved without a pause, withdraw the links that it bars, and tell all peers."""
        self.is_dirty = True
        self._save_at = float("-inf")
        self._admit()
        for peer in self._links:
            self._send(peer)

    # The detector's share of `Dispatcher.step`.

    def compare_pending_digests(self) -> None:
        """Compare the peers' digests that had to wait for this node's commit index to advance."""
        for peer, link in self._links.items():
            if link.digests:
                self._compare(peer, link)

    def stop_when_due(self) -> None:
        """Stop this excluded node by raising, once it has had time to notify its peers and no save is in progress."""
        if self._now() >= self._stop_at and not self._is_saving:
            self._ports.stop(self.evidence.excluded[self._me])

    def publish_evidence(self) -> None:
        """Renew this node's receipt and save the evidence if a save is due, then send it to the peers that lack it."""
        if not self._is_saving and self._now() >= self._save_at:
            self._renew_receipt()
            if self.is_dirty:
                self._save()
        for peer in sorted(self._unsent):
            self._send(peer)

    def _renew_receipt(self) -> None:
        """Raise this node's receipt, for admitted witnesses, to the last index that is committed and durable here."""
        replica = self._replica
        index = min(replica.engine.commit_index, replica.journal.durable_index)
        if index <= self._receipt_index:
            return
        self._receipt_index = index
        receipt = self.evidence.receipts[self._me]
        peers = [peer for peer in self._witnesses() if peer in replica.guard.linked]
        raised = {peer: index for peer in peers if receipt.get(peer, 0) < index}
        if raised:
            self.evidence.receipts[self._me] = receipt | raised
            self.is_dirty = True

    def _witnesses(self) -> list[str]:
        """Return the linked peers with which this node exchanges receipts."""
        is_observer = self._replica.engine.is_observer
        if is_observer(self._me):
            return []
        return [peer for peer, link in self._links.items() if link.supports_evidence and not is_observer(peer)]

    def _save(self) -> None:
        """Begin to save the evidence. Once it is durable, the next step sends it to the witnesses."""
        # This is a token bucket. In a quiet cluster each change has its receipts at once, and a busy one pays little.
        full_bucket_at = self._now() - limits.EVIDENCE_BURST * limits.EVIDENCE_SECONDS
        self._save_at = max(self._save_at, full_bucket_at) + limits.EVIDENCE_SECONDS
        self.is_dirty = False
        self._is_saving = True
        receipt = self.evidence.receipts[self._me]

        def on_saved(is_saved: bool) -> None:
            self._is_saving = False
            if is_saved:
                self._saved_receipt = receipt
                self._unsent.update(self._witnesses())
            else:
                self.is_dirty = True

        self._ports.save(self.evidence.to_value(), on_saved)


def _digest(entry: Entry) -> int:
    """Return a checksum of the entry's command and term."""
    command, _, term = entry
    return zlib.crc32(command, term & 0xFFFFFFFF)
