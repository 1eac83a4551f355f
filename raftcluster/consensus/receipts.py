"""Defines receipts, in which a member tells the others what its disk holds. They outlive a rollback of that member.

A member's *receipt* maps each of its peers to the highest committed index that was on the member's disk while that peer
was linked. A receipt is durable before it is sent, and all members keep the newest receipt of every member. The index
for a peer rises only while that peer is linked and has found nothing wrong. So a rolled-back member cannot catch up
with that index, however long it works with others.

A receipt *covers* another one if none of its indexes is lower. Two things prove a rollback:

* A member is shown a receipt of its own that the one on its disk does not cover.
* Of two receipts of one member, neither covers the other. That member has lived twice.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

Receipt = dict[str, int]
"""A receipt maps each peer to an index. It is never changed in place, so copies of the evidence can share it."""

ROLLED_BACK: Final = "rolled-back"
"""A member whose disk was rolled back is excluded for this reason."""


def is_covered(receipt: Receipt, *, by: Receipt) -> bool:
    """Return True if the receipt `by` equals `receipt`, or can have followed it."""
    return all(by.get(peer, 0) >= index for peer, index in receipt.items())


@dataclass(slots=True)
class Evidence:
    """Holds what a node knows about the members, as it is stored and sent.

    Evidence only grows. That bars nobody wrongly, because the id of a member is never used again.
    """

    receipts: dict[str, Receipt] = field(default_factory=dict)
    """Maps each member to its newest receipt."""
    excluded: dict[str, str] = field(default_factory=dict)
    """Maps each excluded member to the reason why its data must not be used."""
    forked: list[str] = field(default_factory=list)
    """These peers have committed another history than this node."""

    def promised_indexes(self) -> dict[str, int]:
        """Return for each member the highest index that its disk must hold, according to its receipt."""
        return {member: max(receipt.values(), default=0) for member, receipt in self.receipts.items()}

    def has_lost_entries_of(self, holder: str, member: str, receipt: Receipt) -> bool:
        """Return True if `member`, whose receipt is now `receipt`, was rolled back further than `holder`.

        The two must have had no link since. The receipt's index for `holder` then shows how far `member` went back.
        """
        is_rolled_back = not is_covered(self.receipts.get(member, {}), by=receipt)
        return is_rolled_back and receipt.get(holder, 0) < self.promised_indexes().get(holder, 0)

    def to_value(self) -> dict[str, Any]:
        """Return a copy that consists of plain values."""
        return {"receipts": dict(self.receipts), "excluded": dict(self.excluded), "forked": list(self.forked)}

    @classmethod
    def from_value(cls, value: Any) -> Evidence | None:
        """Return the evidence that `to_value` has made `value` from, or None if `value` is malformed."""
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
