"""What the members' API and the admission of hosts need from their node."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from raftcluster.codec import Value
    from raftcluster.internal.retries.commitment import Parts
    from raftcluster.membership.changes.removal import Quorum
    from raftcluster.membership.joining.comparison import Inventory
    from raftcluster.membership.state.records import Member
    from raftcluster.membership.trust.manifests import ManifestLink
    from raftcluster.transport.ports import Address
    from raftcluster.transport.stream import TlsStream


class Voters(Protocol):
    """The consensus engine's view of the members."""

    def quorum(self) -> Quorum:
        """Return the voters, and the members that are up as this node sees it."""

    def steady_quorum(self) -> Quorum:
        """Like `quorum`, but first wait briefly for recently closed links to be restored."""

    def answered_since(self, since: float) -> frozenset[str]:
        """Ping the linked members. Return this node and those that have answered since the monotonic time `since`."""

    def confirm_clock(self, today: str) -> None:
        """Let cluster time follow this host's clock. See `Members.confirm_clock`."""


class LocalMember(Protocol):
    """What this node knows about the members beyond the replicated tables."""

    has_firewall: bool
    """Whether this node has firewall rules, which admit only the hosts that it knows."""

    def invited_addresses(self, name: str) -> list[str] | None:
        """Resolve an invited host's name for the firewall rules. Return None if this node has no such rules."""

    def locate(self, member: Member) -> Address:
        """Return a member's address as this node knows it, even if the cluster has not recorded that address yet."""

    def on_moved(self, node_id: str, address: Address) -> None:
        """Link with a member at a new address, before the tables have that address."""

    def on_renaming(self, old: str, new: str, author: str, parts: Parts) -> None:
        """Copy what is stored under a member's old name to its new name, and tell `parts` of each change."""

    def stored_chain(self) -> Sequence[ManifestLink]:
        """Return the manifest chain on this node's disk, which is still readable after its removal."""

    def forget_given_up(self, name: str) -> Member | None:
        """Ignore a host that this node's recovery gave up, and return it. Return None for any other name."""


class AdmittingNode(Protocol):
    """The node that serves a host's request to enter the cluster."""

    def answer_question(self, stream: TlsStream, nonce: bytes, question: dict[Any, Value]) -> None:
        """Answer a host that asks for a tombstone, or how to form the cluster. Raises `Rejected` for anything else."""

    def on_refused(self, code: str, address: str, reason: str) -> None:
        """Record that a host was not allowed to join."""

    def catching_up(self) -> Collection[str]:
        """Return the ids of the linked members that are still receiving the cluster's data."""

    def hash_seed(self) -> bytes | None:
        """Return the record of the cluster's hash seed, which an admitted host gets with its bundle."""

    def inventory(self) -> Inventory:
        """Return the digests of the settings, list entries and objects, with which an invited host compares its own."""
