"""Receipts: statements by which a member tells its peers what its disk holds. They survive a rollback of that member.

A member's *receipt* maps each of its peers to the highest committed index that was on the member's disk while that peer
was linked. A receipt is durable before it is sent, and each member keeps the newest receipts that it has seen. The
index for a peer increases only while that peer is linked and has found nothing wrong. A rolled-back member therefore
cannot catch up with that index, however long it works with other peers. Observers issue no receipts, and are not kept
up to date on those of the other members.

A receipt *covers* another one if none of its indexes is lower. Either of these proves a rollback:

* A member is shown a receipt of its own that the one on its disk does not cover.
* Of two receipts from the same member, neither covers the other. That member has had two histories.
"""

from dataclasses import dataclass, field
from typing import Any, Final

Receipt = dict[str, int]
"""A mapping from each peer to the highest committed index that was on a member's disk while that peer was linked.

A receipt is never modified in place, so copies of the evidence can share it.
"""

ROLLED_BACK: Final = "rolled-back"
"""Exclusion reason for a member whose disk was rolled back."""


def is_covered(receipt: Receipt, *, by: Receipt) -> bool:
    """Return True if the receipt `by` equals `receipt`, or could be a later version of it."""
    return all(by.get(peer, 0) >= index for peer, index in receipt.items())


def later_witnesses(receipt: Receipt, *, than: Receipt) -> list[str]:
    """Return the peers for which `receipt` has a higher index. If the receipts conflict, they have seen its history."""
    return [peer for peer, index in receipt.items() if index > than.get(peer, 0)]


@dataclass(slots=True)
class Evidence:
    """What a node knows about the members' disks and histories, in the form that is stored and sent.

    Evidence only accumulates. Old evidence cannot bar the wrong node, because a member's id is never reused.
    """

    receipts: dict[str, Receipt] = field(default_factory=dict)
    """The newest known receipt of each member, by member id."""
    excluded: dict[str, str] = field(default_factory=dict)
    """The excluded members, each with the reason why its data must not be used."""
    forked: list[str] = field(default_factory=list)
    """Peers whose committed history has diverged from this node's."""

    def promised_indexes(self) -> dict[str, int]:
        """Return, for each member, the highest index that its disk must hold according to its receipt."""
        return {member: max(receipt.values(), default=0) for member, receipt in self.receipts.items()}

    def has_lost_entries_of(self, holder: str, member: str, receipt: Receipt) -> bool:
        """Return True if `member` was rolled back to a point before the highest index that `holder` has promised.

        `receipt` is the current receipt of `member`. The two members must not have been linked since the rollback. The
        receipt's index for `holder` then shows how far back `member` went.
        """
        is_rolled_back = not is_covered(self.receipts.get(member, {}), by=receipt)
        return is_rolled_back and receipt.get(holder, 0) < self.promised_indexes().get(holder, 0)

    def to_value(self) -> dict[str, Any]:
        """Return a copy that consists of plain values."""
        return {"receipts": dict(self.receipts), "excluded": dict(self.excluded), "forked": list(self.forked)}

    @classmethod
    def from_value(cls, value: Any) -> Evidence | None:
        """Rebuild the evidence from the result of `to_value`. Returns None if `value` is malformed."""
        match value:
            case {"receipts": dict(receipts), "excluded": dict(excluded), "forked": list(forked)}:
                names = [*receipts, *excluded, *excluded.values(), *forked]
                if all(map(_is_name, names)) and all(map(_is_receipt, receipts.values())):
                    return cls(dict(receipts), dict(excluded), list(forked))
        return None


def _is_name(value: Any) -> bool:
    return isinstance(value, str) and 0 < len(value) <= 64 and value.isprintable()


def _is_receipt(value: Any) -> bool:
    return isinstance(value, dict) and all(_is_name(peer) and type(index) is int for peer, index in value.items())
