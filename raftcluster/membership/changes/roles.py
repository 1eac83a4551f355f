"""Observers (members that never vote), and role changes between voter and observer.

An observer is not a voter in either the Raft engine or the manifest chain, so it counts toward no majority. A host that
joins with a token from `invite-observer` is an observer from the start. An observer that is to become a voter first
becomes a learner, and `promotion` does the rest. A voter that is to become an observer is *demoted*, which is a
promotion in reverse:

    `Members.set_role`       checks that the others can commit and endorse without the member, and proposes `role`
    `role`                   makes the member a learner that is not promoted, and records that it is being demoted
    `decide`, on the leader  removes its vote from the engine (`RemoveVoter`) and from the chain (`amend-without`)
    `demoted`                makes it an observer once both votes are gone

Except during a planned stop, a cluster that can commit must be able to endorse. So when the number of voters becomes
odd, the chain drops the member first, and when it becomes even, the engine does.

A certificate generation never waits for an observer. Each observer keeps a spare key, and a *standing request* for that
key in the tables. A generation starts with these requests, so it has a certificate for every observer, up or down,
except one whose certificate has been outdated for longer than `generations.MAX_OUTDATED_MS`. Observers send no reports
during a generation. An observer counts as outdated when that comes into force, reports `awake` once it presents its
certificate, and then sends a request for a new spare key. One that was away fetches its certificate through
readmission, which needs no further generation.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from raftcluster.codec import Value, pack
from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal.error_classes import try_again
from raftcluster.membership.changes import promotion
from raftcluster.membership.changes.removal import DOWN_REMEDY, Quorum, change_under_way, check_nobody_away
from raftcluster.membership.reconciliation.actions import Action, NodeState, Propose, RemoveVoter
from raftcluster.membership.state.member_commands import store_invitation
from raftcluster.membership.state.records import Member, rejected
from raftcluster.membership.state.tables import (
    DEMOTING,
    FACTS,
    OBSERVER_TOKENS,
    REQUEST_BYTES,
    ClusterTables,
    ClusterView,
    Commands,
    WritableClusterTables,
)
from raftcluster.membership.trust.generations import busy, endorsement_needed
from raftcluster.membership.trust.manifests import is_endorsed

FEATURE: Final = "raftcluster.observers"
"""The feature that gates all commands in this module."""
ROLES: Final = ("voter", "observer")
"""The roles that an operator can request."""


def invitation_verb(observer: bool) -> str:
    """Return the verb of the command that invites an observer or a voter. Both commands have the same arguments."""
    return "invite-observer" if observer else "invite"


def check_change(view: ClusterView, quorum: Quorum, member: Member, role: str) -> None:
    """Raise `Rejected` if `member` cannot be given `role` now, judging by the members that this node sees as up."""
    names = {row.node_id: row.name for row in view.members.values()}
    if member.role != "learner":  # A change in progress may always be reverted.
        check_nobody_away(view, quorum, "a change of role")
    if role == "voter":
        quorum.check_quorum(member.name, names)
        if member.role == "observer" and member.node_id not in quorum.up:
            raise try_again(
                "member-down", f"{member.name} is down, and could not vote", subject=member.name, remedy="start it"
            )
        return
    if quorum.voters == {member.node_id}:
        raise _last_voter(member)
    quorum.check_removal(member.node_id, names)
    named = view.chain_voters()
    if member.node_id in named and not is_endorsed(named, sorted(quorum.up)):
        down = ", ".join(sorted(names.get(node_id, node_id) for node_id in named if node_id not in quorum.up))
        raise try_again(
            "endorsement-needed",
            f"too few voters are up to endorse making {member.name} an observer; down: {down}",
            subject=member.name,
            remedy=DOWN_REMEDY,
        )


def is_temporary(refusal: TryAgain, view: ClusterView) -> bool:
    """Return True if a role change was refused only because another step is in progress.

    Such a step is a pending generation, or the amendment that names a newly promoted member. `view` is the view on
    which the proposal was based.
    """
    if refusal.code == "endorsement-needed":
        voters = [node_id for node_id, member in view.members.items() if member.role in ("voter", "learner")]
        return promotion.is_chain_behind(view, voters)
    return refusal.code == "generation-under-way"


def _last_voter(member: Member) -> Rejected:
    remedy = "make another member a voter first"
    return rejected("last-voter", f"{member.name} is the only voter", subject=member.name, remedy=remedy)


def _invite_observer(
    tables: WritableClusterTables,
    time: int,
    token_id: str,
    public_key: bytes,
    name: str,
    life_s: int,
    addresses: list[Value],
) -> Value:
    """Store the public half of an observer's join token, and return the token's expiry in cluster time."""
    expires = store_invitation(tables, time, token_id, public_key, name, life_s, addresses)
    # Drop the ids of deleted invitations here, so that the list does not keep growing.
    remembered = {other_id for other_id in tables.observer_tokens() if tables.invitation(other_id) is not None}
    tables.put(FACTS, OBSERVER_TOKENS, pack(sorted({*remembered, token_id})))
    return expires


def _role(tables: WritableClusterTables, time: int, node_id: str, role: str) -> Value:
    """Start changing a member's role. Return False if it already has that role or is on its way to it."""
    member = tables.check_member(node_id)
    if role not in ROLES:
        raise rejected("bad-role", f"{role[:80]!a} is no role", subject=member.name, remedy="say voter or observer")
    is_demoted = tables.demoting() == node_id
    # A learner is on its way to a vote, unless it is being demoted.
    present_role = "observer" if member.role == "observer" or is_demoted else "voter"
    if role == present_role:
        return False
    if role == "observer":
        _begin_demotion(tables, member)
    elif is_demoted:
        # Cancel the demotion. The member is a learner, so `promotion` restores its vote.
        tables.delete(FACTS, DEMOTING)
        tables.delete(FACTS, b"amendment")
    else:
        tables.check_room_for_voter(member.name)
        _check_no_generation(tables)
        tables.put_member(replace(member, role="learner"))
    return True


def _begin_demotion(tables: WritableClusterTables, member: Member) -> None:
    """Record that a member is to lose its vote.

    Members are demoted or removed one at a time, so that two changes cannot add up to a lost quorum.
    """
    changing_id = tables.removing() or tables.demoting()
    if changing_id:
        raise change_under_way(tables.check_member(changing_id))
    if not any(other.role == "voter" for other in tables.live_members() if other.node_id != member.node_id):
        raise _last_voter(member)
    _check_no_generation(tables)
    for other in tables.live_members():
        if other.role == "learner" and other.node_id in tables.chain_voters() and other.node_id != member.node_id:
            # The smaller chain would need the endorsement of a member that the engine does not need for a quorum.
            raise rejected(
                "change-under-way",
                f"{other.name} is about to become a voter: one change of members at a time",
                subject=other.name,
                remedy="try again when it votes, or remove it; see `raftcluster members`",
            )
    tables.check_room_for_observer(member.name)
    # Called only to check that the remaining voters could endorse. The chain is amended later.
    _chain_without(tables, member.node_id)
    tables.put_member(replace(member, role="learner"))
    tables.put(FACTS, DEMOTING, pack(member.node_id))
    # A pending amendment may be about to name this member.
    tables.delete(FACTS, b"amendment")


def _check_no_generation(tables: ClusterTables) -> None:
    """Raise `Rejected` if a generation is pending.

    Roles must not change then, because they determine the generation's manifest and the members that it waits for.
    """
    if (pending := tables.pending()) is not None:
        raise busy(pending)


def _chain_without(tables: ClusterTables, node_id: str) -> dict[str, bytes]:
    """Return the manifest chain's voters without `node_id`.

    Raises `Rejected` unless a majority of these voters has a current certificate, with which to endorse a manifest.
    """
    remaining = {voter: pin for voter, pin in tables.chain_voters().items() if voter != node_id}
    members = [member for member in tables.live_members() if member.node_id in remaining]
    current_ids = [member.node_id for member in members if not member.asleep_since]
    if not is_endorsed(remaining, current_ids):
        raise endorsement_needed([member for member in members if member.asleep_since])
    return remaining


def _check_demoting(tables: ClusterTables, node_id: str) -> Member:
    """Return the member, if it is being demoted and no generation is pending. Raises `Rejected` otherwise."""
    if not node_id or tables.demoting() != node_id:
        raise rejected("out-of-order", f"{node_id} is not being made an observer", subject=node_id)
    _check_no_generation(tables)
    return tables.check_member(node_id)


def _amend_without(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Start an amendment that drops the demoted member from the manifest chain, and return its sequence number.

    Returns None if the chain does not list the member, or if an amendment is already pending.
    """
    _check_demoting(tables, node_id)
    if node_id not in tables.chain_voters() or tables.amendment() is not None:
        return None
    return promotion.start_amendment(tables, f"demote {node_id}", _chain_without(tables, node_id))


def _demoted(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Make the demoted member an observer. The leader has verified that it is no longer a Raft voter."""
    member = _check_demoting(tables, node_id)
    if node_id in tables.chain_voters():
        raise rejected("out-of-order", f"the chain still names {member.name} as a voter", subject=member.name)
    tables.put_member(replace(member, role="observer"))
    tables.put_standing(node_id, None)  # If it was an observer before, the key for its old request is gone.
    tables.delete(FACTS, DEMOTING)
    return None


def _standing(tables: WritableClusterTables, time: int, node_id: str, newest: int, request: bytes) -> Value:
    """Store the standing request from which an observer's next certificates are issued.

    `newest` is the highest generation number that the observer knew. A request that arrives after a later generation
    has started is refused, because the observer may have deleted the request's key by then.
    """
    member = tables.check_member(node_id)
    if member.role != "observer" or newest != tables.read_number("last"):
        raise rejected("out-of-order", f"the standing request of {member.name} comes too late", subject=member.name)
    if not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed certificate request", subject=node_id)
    tables.put_standing(node_id, request)
    return None


COMMANDS: Commands = {
    "invite-observer": (_invite_observer, (str, bytes, str, int, list)),
    "role": (_role, (str, str)),
    "amend-without": (_amend_without, (str,)),
    "demoted": (_demoted, (str,)),
    "standing": (_standing, (str, int, bytes)),
}


def is_chain_first(named: Collection[str], node_id: str) -> bool:
    """Return True if the chain, whose voters are `named`, must drop `node_id` before the Raft engine does."""
    return node_id in named and len(named) % 2 == 0


def decide(view: ClusterView, local: NodeState) -> list[Action]:
    """Return the leader's next actions for a demotion. Called only while no change of voters is uncommitted."""
    # A leader with stale tables may have promoted a learner that had already become an observer.
    if voting := sorted(view.observers() & set(local.voters)):
        return [RemoveVoter(voting[0])]
    node_id = view.demoting
    if not node_id or view.head is None:
        return []
    named = view.chain_voters()
    # The chain must first name a voter that has just been promoted, since the order below depends on its size.
    if promotion.is_chain_behind(view, set(local.voters) - {node_id}):
        return []
    if node_id in local.voters and not is_chain_first(named, node_id):
        return [RemoveVoter(node_id)]
    if view.pending is not None or view.amendment is not None:
        return []
    if node_id in named:
        return [Propose(["amend-without", node_id])]
    return [Propose(["demoted", node_id])]
