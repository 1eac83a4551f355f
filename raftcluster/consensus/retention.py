"""Decides how much of the log a node keeps behind its checkpoint, so that the other members can catch up.

After each checkpoint, a node tells the members that may lead its *position*, which is the index of that checkpoint. It
will never again need an earlier entry. Each of those members keeps the log from the lowest position on, so it does not
matter which of them leads when an absent member returns. While all members keep up, that costs a second of entries.

A member whose position the log no longer reaches needs a snapshot, and then all entries that follow the snapshot. So
nothing is cut while such a member is linked, however long the snapshot takes.

The kept entries are in memory, so `Bounds.hold_bytes` overrides both rules. None of this has a bearing on safety: a
member whose entries are gone gets a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from dataclasses import dataclass
from typing import Final

from raftcluster.consensus.entry_fields import COMMAND
from raftcluster.consensus.ports import Bounds, Ports
from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.internal import limits

MESSAGE: Final = "position"
ENTRY_OVERHEAD_BYTES: Final = 160
"""An entry takes this much memory beside its command."""


@dataclass(slots=True)
class _Member:
    position: int
    """The member needs the entries after this index."""
    linked_at: float
    """At this time the member's last link ended, or else it became known."""
    snapshot_index: int | None = None
    """This node has begun to send the member the tables as of this index. It is None once the member has caught up."""
    is_outrun: bool = False
    """This is set when the log loses entries that the member needs after a snapshot, until it can use the log again."""


class Retention:
    """Tracks which entries the other members need, and cuts the log accordingly. Runs on the tick thread."""

    def __init__(self, engine: Engine, linked: Set[str], ports: Ports) -> None:
        """`linked` is the set in which the guard keeps the linked peers."""
        self._engine = engine
        self._journal = engine.journal
        self._linked = linked
        self._ports = ports
        self._members: dict[str, _Member] = {}
        self.can_send: Callable[[str, str], bool] = lambda peer, kind: False
        """Returns True if a peer's version knows this type of message. The dispatcher sets it."""

    def set_members(self, members: Iterable[str]) -> None:
        """Name the members for which entries are kept. One that has not told its position may need the whole log."""
        now = self._ports.now()
        self._members = {
            member: self._members.get(member) or _Member(self._journal.first_index, now)
            for member in members
            if member != self._engine.me
        }

    def tell_position(self, peers: Iterable[str]) -> None:
        """Send this node's position to those of the linked `peers` that may lead."""
        for peer in sorted(peers):
            if peer in self._members and self.can_send(peer, MESSAGE) and not self._engine.is_observer(peer):
                self._ports.send(peer, {"type": MESSAGE, "index": self._journal.base_index})

    def on_position(self, peer: str, index: int) -> None:
        """Note that `peer` needs only the entries after `index`."""
        member = self._members.get(peer)
        if member is None:
            return
        member.position = index
        if index >= self._journal.first_index:
            member.is_outrun = False
        if index >= self._journal.base_index:
            member.snapshot_index = None

    def on_link_down(self, peer: str) -> None:
        """Note that the absence of `peer` begins now."""
        if peer in self._members:
            self._members[peer].linked_at = self._ports.now()

    def on_snapshot(self, peer: str, index: int | None) -> None:
        """Note that `peer` is being sent the tables as of `index`. None says that sending them has failed."""
        if peer in self._members:
            self._members[peer].snapshot_index = index

    def outrun_members(self) -> list[str]:
        """Return the linked members for which a snapshot was in vain, because too many entries have followed it."""
        return [peer for peer, member in self._members.items() if member.is_outrun and peer in self._linked]

    def cut(self, bounds: Bounds) -> None:
        """Remove the entries behind the checkpoint that no member needs, and those that exceed the bounds."""
        journal = self._journal
        # Recovery needs the checkpoint's entry and its predecessor, so no more than this may be cut.
        most = journal.base_index - 1 - journal.first_index
        # The entry before the position stays, too, because the offer of a snapshot names the log's second entry.
        unneeded = max(0, self._lowest_position(bounds) - 1 - journal.first_index)
        count = max(0, min(unneeded, most - bounds.keep_entries))

        size = journal.bytes - sum(len(command) for command, _, _ in journal[:count])
        while count < most:
            memory = size + ENTRY_OVERHEAD_BYTES * (len(journal) - count)
            if memory <= bounds.hold_bytes and (size <= bounds.keep_bytes or count >= unneeded):
                break
            size -= len(journal[count][COMMAND])
            count += 1
        journal.deleteEntriesTo(count)

        for peer, member in self._members.items():
            if member.snapshot_index is not None and max(member.position, member.snapshot_index) < journal.first_index:
                member.snapshot_index = None
                member.is_outrun = peer in self._linked

    def _lowest_position(self, bounds: Bounds) -> int:
        """Return the index from which on the log is kept for other members."""
        engine = self._engine
        journal = self._journal
        lowest = journal.base_index
        if engine.is_observer(engine.me):
            return lowest  # An observer never leads, so no member gets entries from it.
        now = self._ports.now()
        for peer, member in self._members.items():
            if peer in self._linked:
                if not self.can_send(peer, MESSAGE):
                    self.on_position(peer, self._guess_position(peer))
            else:
                patience = bounds.absent_seconds
                if member.position < journal.first_index:
                    patience = min(patience, limits.LOG_HOLD_SECONDS)
                if now - member.linked_at >= patience:
                    continue
            lowest = min(lowest, member.position)
        return lowest

    def _guess_position(self, peer: str) -> int:
        """Return the position of a linked peer whose version does not tell it. A follower assumes that it keeps up."""
        stored = self._engine.match_index(peer) if self._engine.is_leader else self._journal.base_index
        return stored or 0
