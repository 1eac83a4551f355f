"""Derives events about members, tokens and generations by comparing two states of the cluster's tables.

The caller persists the last state. That way, changes made while the node was down are still recorded, and no change is
recorded twice if the tables are slightly older after a crash.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Self

from raftcluster.codec import unpack
from raftcluster.events.catalogue import utc_time
from raftcluster.membership.state.records import Invitation
from raftcluster.membership.state.tables import ClusterView
from raftcluster.transport import sockets
from raftcluster.transport.certificates import certificate_hash

Change = tuple[str, dict[str, Any]]
"""Name and fields of an event."""


@dataclass(frozen=True, slots=True)
class ObservedCluster:
    """The part of the tables from which events are derived. Its fields are stored as JSON."""

    revision: int
    members: dict[str, list[str]]
    """[name, address, role] by node id."""
    tokens: dict[str, list[str]]
    """[invited name, state, expiry] by token id."""
    active: int
    root: str
    """Hex SHA-256 of the root certificate of the generation in force."""
    pending: int
    """Number of the pending generation; 0 for none."""
    minted: str
    """Hex SHA-256 of the pending generation's root certificate, or "" if no pending generation has been minted."""
    destroyed: str
    """Event id of the decision to destroy the cluster, or "" if there is no such decision."""
    reason: str

    @classmethod
    def at(cls, view: ClusterView, invitations: Sequence[Invitation]) -> Self:
        """Extract the state from `view`. The cluster must already have its first generation."""
        assert view.active is not None
        members = {}
        for member in view.members.values():
            members[member.node_id] = [member.name, sockets.text((member.host, member.port)), member.role]
        tokens = {token.token_id: [token.name, _state(token), utc_time(token.expires)] for token in invitations}
        pending = view.pending
        destruction = view.destruction
        return cls(
            revision=view.revision,
            members=members,
            tokens=tokens,
            active=view.active.number,
            root=certificate_hash(view.active.root).hex(),
            pending=pending.number if pending else 0,
            minted=certificate_hash(pending.root).hex() if pending and pending.root else "",
            destroyed=destruction.event_id if destruction else "",
            reason=destruction.reason if destruction else "",
        )

    @classmethod
    def at_genesis(cls, stored: bytes) -> Self:
        """Return the initial state of a new cluster. `stored` is the content of the founder's `genesis` file."""
        _, _, (_, _, founder, first_generation) = unpack(stored)
        node_id, name, host, port, _ = founder
        number, root, *_ = first_generation
        return cls(
            revision=0,
            members={node_id: [name, sockets.text((host, port)), "voter"]},
            tokens={},
            active=number,
            root=certificate_hash(root).hex(),
            pending=0,
            minted="",
            destroyed="",
            reason="",
        )


def changes(before: ObservedCluster, after: ObservedCluster) -> Iterator[Change]:
    """Yield the events that lead from `before` to `after`, including intermediate steps that `after` implies."""
    yield from _tokens(before, after)
    yield from _members(before, after)
    yield from _generations(before, after)
    if after.destroyed and not before.destroyed:
        yield "destroy-decided", {"event_id": after.destroyed, "reason": after.reason}


def _tokens(before: ObservedCluster, after: ObservedCluster) -> Iterator[Change]:
    for token, (name, state, expires) in after.tokens.items():
        known = before.tokens.get(token)
        if known is None:
            yield "token-created", {"token": token, "member": name, "expires": expires}
        if state != "open" and (known is None or known[1] != state):
            yield f"token-{state}", {"token": token, "member": name}


def _members(before: ObservedCluster, after: ObservedCluster) -> Iterator[Change]:
    for node_id, (name, address, role) in after.members.items():
        who = {"member": name, "member_id": node_id}
        if node_id not in before.members:
            yield "member-joined", {**who, "address": address}
        # Compare a new member with a learner of the same name and address, since it may already be past that stage.
        former_name, former_address, former_role = before.members.get(node_id, [name, address, "learner"])
        if former_address != address:
            yield "member-moved", {**who, "before": former_address, "after": address}
        if former_name != name:
            yield "member-renamed", {**who, "before": former_name}
        if role == "voter" and former_role != "voter":
            yield "member-promoted", who
        if role == "removed" and former_role != "removed":
            yield "member-removed", who


def _generations(before: ObservedCluster, after: ObservedCluster) -> Iterator[Change]:
    newest_seen = max(before.active, before.pending)
    # The generation that was pending has ended, and neither it nor a later one is in force.
    if before.pending and before.pending not in (after.pending, after.active) and after.active < before.pending:
        yield "generation-aborted", {"generation": before.pending}
    if after.active != before.active:
        # Emit the steps of the new generation that happened between the two states.
        if after.active > newest_seen:
            yield "generation-begun", {"generation": after.active}
        if after.active > newest_seen or not before.minted:
            yield "generation-minted", {"generation": after.active, "root": after.root}
        yield "generation-active", {"generation": after.active, "root": after.root, "before": before.root}
    if after.pending and after.pending > newest_seen:
        yield "generation-begun", {"generation": after.pending}
    if after.minted and after.minted != before.minted:
        yield "generation-minted", {"generation": after.pending, "root": after.minted}


def _state(token: Invitation) -> str:
    if token.revoked:
        return "revoked"
    if token.used_by is not None:
        return "used"
    return "open"
