"""Removal of a member: it loses its vote, then its links, and finally a new certificate generation leaves it out.

    `Members.remove`           checks that the others can commit without the member (`Quorum`), that they
                               answer, and that no data is lost with it (`data_loss`), and proposes `leaving`
    `decide`, on the leader    removes its vote with `RemoveVoter` once a majority of the other voters has acknowledged
                               `leaving` (a leader that is being removed transfers leadership first), and proposes
                               `removed` once that is committed
    `removed`                  marks the member as removed: from this entry on, none of its keys is accepted
    reconcilers                close their links to it; its own reconciler marks the directory and stops the node
                               (`StopRemoved`)
    `renewal_reason`           makes the leader start a generation, which also invalidates the member's certificate
                               (see `reconciliation.decisions`)

Removals take turns. A removal's turn begins with the pause in which the member hands over its held mail, or else with
`leaving`.

If the other members are too few to endorse that generation without the member, `removed` starts the generation
immediately. The member endorses it, and is removed when the generation enters the `switch` phase (see
`trust.generations`). The member's links stay up until then, because commits may need them. Of two voters, the one that
stays does without that endorsement if its partner is down (see `trust.manifests.is_endorsed_by_survivor`).

The manifest chain names the member until that generation is endorsed. Meanwhile the others may need more voters to
endorse than to commit. For example, after one of four voters is removed, two of the remaining three can commit, but all
three must endorse. One more failure would then block all further changes, so the removal is not complete yet
(`removal_stage`).

So a member that is up stays until the chain can do without it (`_must_stay`). The leader starts a generation that
excludes the member. If that fails because another voter is down, the member is still there to endorse a generation
without that voter. A link does not prove that the other voters are up, since it outlasts a silent host by seconds.
Nor does it prove that the member works, so the leader stops waiting if that has not helped (`_is_kept_in_vain`).

A node that removes itself starts that generation first. If it is removed too early all the same, for example while it
has no link to the leader, it reports the removal as still in progress (`is_relied_on`).
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from raftcluster.codec import Value, pack
from raftcluster.errors import InProgress, Rejected, TryAgain
from raftcluster.internal.error_classes import OTHER_CASES, try_again
from raftcluster.internal.machines.confinement import has_strict_guarantees
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.membership.reconciliation.actions import Action, NodeState, Propose, RemoveVoter
from raftcluster.membership.state.records import Generation, Member, rejected
from raftcluster.membership.state.tables import FACTS, ClusterView, Commands, WritableClusterTables
from raftcluster.membership.trust.generations import (
    RETIRE_TIMEOUT_MS,
    SWITCH_TIMEOUT_MS,
    TRUST_TIMEOUT_MS,
    advance,
    busy,
    endorsement_needed,
    remove_member,
    start_generation,
    with_leaving,
    without,
)
from raftcluster.membership.trust.manifests import Manifest, ManifestLink, is_endorsed, majority

DOWN_REMEDY: Final = "start them, or first remove those that are gone for good"
RENEWAL_TIMEOUT: Final = 40.0
"""Seconds that a removal waits for the manifest chain to drop the member.

That normally takes about a second. The timeout allows for a member being down, in which case both the pending
generation and the next one wait for their phase deadlines.
"""


# ---- checks before a removal


@dataclass(frozen=True, slots=True)
class Quorum:
    """The Raft engine's voters, and the members that are up (this node and its linked peers)."""

    voters: frozenset[str]
    up: frozenset[str]

    def has_quorum(self) -> bool:
        """Return True if a majority of the voters is up."""
        return len(self.voters & self.up) >= majority(len(self.voters))

    def can_lose(self, node_id: str) -> bool:
        """Return True if a majority of the voters other than `node_id` is up."""
        return Quorum(self.voters - {node_id}, self.up).has_quorum()

    def check_quorum(self, name: str, names: Mapping[str, str]) -> None:
        """Raise `Rejected`, with the member `name` as its subject, if the cluster currently has no quorum."""
        if not self.has_quorum():
            count = len(self.voters)
            needed = majority(len(self.voters))
            raise try_again(
                "no-quorum",
                f"only {len(self.voters & self.up)} of {count} voters are up, and {needed} are "
                f"needed for a quorum; down: {self._down(self.voters, names)}",
                subject=name,
                remedy=f"start them; {OTHER_CASES}",
            )

    def check_removal(self, node_id: str, names: Mapping[str, str]) -> None:
        """Raise `Rejected` if the cluster has no quorum now, or would have none without the member `node_id`."""
        name = names.get(node_id, node_id)
        self.check_quorum(name, names)
        remaining = self.voters - {node_id}
        if not remaining:
            raise rejected(
                "would-lose-quorum",
                f"{name} is the only voter",
                subject=name,
                remedy="add another voter first, or destroy the cluster",
            )
        if not self.can_lose(node_id):
            raise try_again(
                "would-lose-quorum",
                f"without {name}, {majority(len(remaining))} of {len(remaining)} voters are needed "
                f"and {len(remaining & self.up)} are up; down: {self._down(remaining, names)}",
                subject=name,
                remedy=DOWN_REMEDY,
            )

    def check_endorsers(
        self, node_id: str, named: Collection[str], current: Collection[str], names: Mapping[str, str]
    ) -> None:
        """Raise `Rejected` if too few voters are up to endorse a generation without the member `node_id`.

        `named` are the voters that the manifest chain lists, and `current` are the members that have a current
        certificate. If too few of the other voters have one, the member itself must endorse the generation before being
        removed, and must therefore be up.
        """
        others = (frozenset(named) & frozenset(current)) - {node_id}
        needed = majority(len(named))
        name = names.get(node_id, node_id)
        if node_id in named and len(others) < needed and node_id not in self.up:
            raise try_again(
                "endorsement-needed",
                f"{name} is down, and there are too few other voters to endorse the next certificates without it",
                subject=name,
                remedy=f"start it once more; {OTHER_CASES}",
            )
        if node_id in named and len(others & self.up) < needed <= len(others):
            raise try_again(
                "would-lose-quorum",
                f"without {name}, {needed} of {len(named)} voters must endorse the next certificates "
                f"and {len(others & self.up)} are up; down: {self._down(others, names)}",
                subject=name,
                remedy=DOWN_REMEDY,
            )

    def _down(self, nodes: frozenset[str], names: Mapping[str, str]) -> str:
        """Return the comma-separated names of the `nodes` that are down."""
        return ", ".join(sorted(names.get(node_id, node_id) for node_id in nodes - self.up))


def being_removed(name: str) -> TryAgain:
    """Return the error for a step that has to wait for the removal of the member `name`."""
    text = f"{name} is being removed: one change of members at a time"
    return try_again(
        "change-under-way", text, subject=name, remedy="try again when it is done; see `raftcluster members`"
    )


def check_no_other_removal(view: ClusterView, node_id: str) -> None:
    """Raise `TryAgain` if a member other than `node_id` is being removed."""
    if view.removing not in ("", node_id):
        raise being_removed(view.members[view.removing].name)


def check_way_back(view: ClusterView, generations: Sequence[Generation], up: Collection[str], member: Member) -> None:
    """Raise `TryAgain` if `member` is the last one that an absent member knows, and could ask for its readmission."""
    current = [each for each in view.live().values() if not each.asleep_since]
    for absent in view.live().values():
        if absent.node_id in up or absent.node_id == member.node_id or not absent.generation:
            continue
        met = {node_id for each in generations if absent.node_id in each.switched for node_id in each.holders()}
        known = {each.node_id for each in current if each.node_id in met or each.joined_at <= absent.joined_at}
        if known - {absent.node_id} == {member.node_id}:
            stopped = absent.name if member.node_id in up else f"{member.name} and {absent.name}"
            raise try_again(
                "member-down",
                f"{absent.name} is down, and knows no member but {member.name}, so it could not find the cluster again",
                subject=absent.name,
                remedy=f"first start {stopped}, or remove {absent.name}, which can then rejoin with a token",
            )


def is_removable_partner(view: ClusterView, voters: Collection[str], node_id: str) -> bool:
    """Return True if the member has given up its vote for a planned stop, and the only voter can remove it alone.

    `voters` are the Raft engine's voters. A generation that was minted before that stop cannot be aborted, and goes on
    waiting for the member.
    """
    is_away = any(member.node_id == node_id for member in view.away(voters))
    is_awaited = view.pending is not None and view.pending.phase != "collect"
    return is_away and not is_awaited and len(view.chain_voters()) == 2 and CONSISTENT_RESULTS in view.enabled


def check_nobody_away(view: ClusterView, quorum: Quorum, change: str) -> None:
    """Raise `Rejected` if one of two voters has given up its vote for a planned stop.

    `change` describes the operation that needs both voters, for the error message.
    """
    for member in view.away(quorum.voters):
        remedy = f"start {member.name}, and try again when it votes; {OTHER_CASES}"
        if is_removable_partner(view, quorum.voters, member.node_id):
            remedy = f"start {member.name} and try again, or retire it with `raftcluster members remove {member.name}`"
        raise try_again(
            "endorsement-needed",
            f"{member.name} has given up its vote for a stop, and {change} needs both hosts",
            subject=member.name,
            remedy=remedy,
        )


# ---- completion of a removal


def weakens_chain(view: ClusterView, node_id: str) -> bool:
    """Return True if the chain names `node_id`, and some quorum of the other voters cannot endorse without it."""
    voters = {member.node_id for member in view.live().values() if member.role == "voter"} - {node_id}
    manifests = [view.chain_voters()]
    if view.pending is not None and view.pending.phase == "trust":  # Its manifest is about to become the newest.
        manifests.append(Manifest.unpack(view.pending.manifest).voters)
    tolerated_failures = len(voters) - majority(len(voters))
    return any(
        node_id in named and len(voters & set(named)) - tolerated_failures < majority(len(named)) for named in manifests
    )


def is_relied_on(chain: Sequence[ManifestLink], node_id: str) -> bool:
    """Like `weakens_chain`, but for a removed node, which has only its stored `chain` to judge by."""
    named = chain[-1].content().voters if chain else {}
    others = len(named) - 1
    # If even all the others are too few, the node was removed by the very entry that dropped it from the chain.
    return node_id in named and majority(others) < majority(len(named)) <= others


def unconfirmed_removal(name: str) -> InProgress:
    """Return the error of a node that was removed before it saw the removal of `name` complete."""
    return InProgress(
        f"the removal of {name} is committed, but this node left the cluster before it was complete",
        subject=name,
        remedy=f"keep the other voters running, and run on one of them: raftcluster members remove {name}",
    )


def _must_stay(view: ClusterView, node_id: str) -> bool:
    """Return True if `removed` would drop the member immediately, although the chain may still need its endorsement.

    If too few of the others have a current certificate, that command keeps the member by itself (`_endorsed_before`).
    """
    current = {member.node_id for member in view.live().values() if not member.asleep_since}
    return weakens_chain(view, node_id) and is_endorsed(view.chain_voters(), current - {node_id})


def is_renewal_urgent(view: ClusterView) -> bool:
    """Return True if a removal is incomplete only because the chain still names the removed member."""
    return any(weakens_chain(view, node_id) for node_id in set(view.chain_voters()) - set(view.live()))


def removal_stage(view: ClusterView, node_id: str) -> Literal["removing", "renewing", "complete"]:
    """Return the stage of a removal that has begun.

    "renewing" means that the removal is waiting for a certificate generation without the member.
    """
    if node_id in view.live():
        return "renewing" if view.pending is not None and _must_stay(view, node_id) else "removing"
    return "renewing" if weakens_chain(view, node_id) else "complete"


# ---- commands


def _leaving(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Start a removal. Members are removed one at a time, so that two removals cannot add up to a lost quorum."""
    member = _removable(tables, node_id)
    if member is None:
        return None
    other = tables.removing()
    if other and other != node_id:
        name = tables.check_member(other).name
        raise rejected(
            "change-under-way",
            f"{name} is being removed: one change of members at a time",
            subject=name,
            remedy="try again when it is done; see `raftcluster members`",
        )
    # A demotion also takes away a vote. An observer has none, so its removal need not wait for a demotion.
    if tables.demoting() not in ("", node_id) and member.role != "observer":
        raise change_under_way(tables.check_member(tables.demoting()))
    if has_strict_guarantees():
        tables.revoke_spare_invitations(member.name, time)
    tables.put(FACTS, b"leaving", pack(node_id))
    return None


def change_under_way(member: Member) -> Rejected:
    """Return the error for a membership change that must wait until `member` has lost its vote."""
    return rejected(
        "change-under-way",
        f"{member.name} is being removed or made an observer: one change of members at a time",
        subject=member.name,
        remedy="try again when it is done; see `raftcluster members`",
    )


def _removed(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Remove a member and return None, or return the number of the generation that it has to endorse first."""
    member = _removable(tables, node_id)
    if member is None:
        return None
    number = _endorsed_before(tables, time, member)
    if number is not None:
        return number
    remove_member(tables, member)
    pending = tables.pending()
    if pending is not None:
        # The pending generation may have been waiting only for this member, in which case it can now advance.
        advance(tables, time, without(pending, node_id))
    return None


def _removable(tables: WritableClusterTables, node_id: str) -> Member | None:
    """Return the member with this id, or None if it was already removed. Raises `Rejected` for the only voter."""
    row = tables.members().get(node_id)
    if row is not None and row.role == "removed":
        return None
    member = tables.check_member(node_id)
    voters = [other.node_id for other in tables.live_members() if other.role == "voter"]
    if voters == [node_id]:
        raise rejected(
            "last-voter", f"{member.name} is the only voter", subject=member.name, remedy="destroy the cluster instead"
        )
    return member


def _endorsed_before(tables: WritableClusterTables, time: int, member: Member) -> int | None:
    """Return the number of the generation that `member` must endorse before it is removed.

    Returns None if the other members suffice to endorse. Otherwise the member is recorded as leaving in the generation
    that is collecting requests. If none is pending, a new one is started. The new one proceeds without members that are
    down, because a removal is never canceled and no other removal can start in the meantime.

    Raises `Rejected` if the removal must wait for the pending generation, or if the member is needed but has an
    outdated certificate.
    """
    node_id = member.node_id
    other_current_ids = {other.node_id for other in tables.live_members() if not other.asleep_since} - {node_id}
    pending = tables.pending()

    def is_needed(voters: Mapping[str, bytes], excluded: Sequence[str] = ()) -> bool:
        """Return True if `voters` lack a majority without the member, assuming that the `excluded` do not sign."""
        return node_id in voters and not is_endorsed(voters, other_current_ids - set(excluded))

    # The pending manifest can no longer be changed, and its successor would need this member's endorsement.
    if pending is not None and pending.phase == "trust" and is_needed(Manifest.unpack(pending.manifest).voters):
        raise busy(pending)
    if not is_needed(tables.chain_voters()):
        # The other members suffice, unless the pending generation has excluded too many of them.
        if pending is not None and is_needed(tables.chain_voters(), pending.excluded):
            raise busy(pending)
        return None
    if member.asleep_since:
        # If it were removed now, it would leave a chain that no majority can extend.
        raise endorsement_needed([member])

    if pending is None:
        pending = start_generation(tables, time, f"remove {node_id}", patient=False)
    elif pending.phase != "collect":
        raise busy(pending)
    if node_id not in pending.leaving:
        pending = with_leaving(pending, node_id)
    tables.put_generation(pending)
    return pending.number


COMMANDS: Commands = {"leaving": (_leaving, (str,)), "removed": (_removed, (str,))}


# ---- the leader's part


def decide(view: ClusterView, local: NodeState, *, is_paused: bool) -> list[Action]:
    """Return the leader's next actions for a removal. Called only while no change of voters is uncommitted.

    `is_paused` is True during the pause in renewals that follows an aborted generation.
    """
    node_id = view.removing
    # A member that has to endorse the pending generation first is removed by that generation.
    is_endorsing = view.pending is not None and node_id in view.pending.leaving
    actions: list[Action] = []
    if node_id in local.voters:
        actions.append(RemoveVoter(node_id))
    elif node_id in (local.node_id, *local.links) and _must_stay(view, node_id) and not _is_kept_in_vain(view, local):
        if view.pending is None and not (is_paused and _has_failed_with_member(view)):
            actions.append(_renewal(view, local))
    elif node_id and not is_endorsing:
        actions.append(Propose(["removed", node_id]))
    # A Raft voter that is no longer a member also loses its vote.
    for voter in sorted(set(local.voters) - set(view.live())):
        actions.append(RemoveVoter(voter))
    return actions


def _is_kept_in_vain(view: ClusterView, local: NodeState) -> bool:
    """Return True if a generation with the leaving member has failed or is stuck, and the others may do without it.

    A linked member may be hung. The signs are a failed renewal, a new root that it does not trust in time, and a stuck
    `switch` phase. If it is kept all the same, the renewal is repeated after the usual pause.
    """
    if not is_endorsed(view.chain_voters(), _others_up(view, local)):
        return False  # If the missing voters are lost, only this member can spare the cluster a recovery.
    pending = view.pending
    if pending is None:
        return _has_failed_with_member(view)
    if view.removing not in pending.certificates:
        return False
    if view.removing not in pending.trusted:
        return view.time - pending.minted >= TRUST_TIMEOUT_MS
    # No node reports `switched` while it cannot replace its link to the member. A generation that only waits for a
    # voter that is down comes into force before this deadline.
    return pending.phase == "switch" and view.time - pending.switching >= RETIRE_TIMEOUT_MS + SWITCH_TIMEOUT_MS


def _has_failed_with_member(view: ClusterView) -> bool:
    """Return True if the newest generation was for this removal, and was aborted without excluding the member."""
    aborted = view.aborted_generation
    return aborted is not None and aborted.txid == f"remove {view.removing}" and view.removing not in aborted.excluded


def _others_up(view: ClusterView, local: NodeState) -> set[str]:
    """Return the ids of the members with a current certificate that the leader reaches, except the leaving one."""
    current = {member.node_id for member in view.live().values() if not member.asleep_since}
    return (current & {local.node_id, *local.links}) - {view.removing}


def _renewal(view: ClusterView, local: NodeState) -> Action:
    """Return the start of a generation that excludes the leaving member, provided that the others can do without it.

    Otherwise the member takes part, and the generation excludes the voters that do not answer.
    """
    voters = {member.node_id for member in view.live().values() if member.role == "voter"}
    others = voters & _others_up(view, local)
    can_exclude = is_endorsed(voters, others) and is_endorsed(view.chain_voters(), others) and not view.renewal_failed
    return Propose(["rotate", f"remove {view.removing}", [view.removing] if can_exclude else [], False])
