"""Voters: promotion of learners, and amendments, which keep the voters in the chain of manifests equal to the engine's.

A cluster that can decide must always be able to endorse a generation as well, whichever members are down. So when the
number of voters becomes odd, the chain names the new voter first, as the majority does not grow; when it becomes even,
the engine does. It gets one voter at a time, and the next one when the chain has named the last. While the chain names
a member without a vote, no other learner gets one. If that member is a learner that is down, a renewal of the
certificates takes it out of the chain.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from raftcluster.codec import Value
from raftcluster.membership.actions import Action, AddVoter, NodeState, Propose, ProposeAmendment, RemoveVoter
from raftcluster.membership.manifests import MANIFEST, Manifest, ManifestLink, is_endorsed
from raftcluster.membership.records import Amendment, Member, rejected
from raftcluster.membership.tables import (
    FACTS,
    ClusterView,
    Commands,
    WritableClusterTables,
    check_endorsement,
)


def wanted_voters(known: Mapping[str, bytes], live: Iterable[Member], candidate: str = "") -> dict[str, bytes]:
    """The voters that the chain should name (node id -> fingerprint of the key): those that it names, new ones, and
    `candidate`, a learner that is about to become one."""
    new = {
        each.node_id: each.pins[-1]
        for each in live
        if (each.role == "voter" or each.node_id == candidate) and each.pins and not each.asleep_since
    }
    return dict(sorted({**new, **known}.items()))


def is_chain_behind(view: ClusterView, voters: Collection[str]) -> bool:
    """Return True if one of these voters of the engine is awake, and the chain does not name it yet."""
    known = {} if view.head is None else view.head.content().voters
    return any(each.node_id in {*voters} - {*known} and not each.asleep_since for each in view.live().values())


def named_without_vote(view: ClusterView, voters: Collection[str]) -> set[str]:
    """Return the members that the chain names, and that are not among these voters of the engine."""
    return set() if view.head is None else set(view.head.content().voters) - set(voters)


def stalled_learners(view: ClusterView, local: NodeState) -> list[str]:
    """Return the names of the learners that the chain names and that are down, if another learner waits for them."""
    named = named_without_vote(view, local.voters)
    if not set(local.caught_up) - {*named, *local.voters, view.demoting, view.removing}:
        return []
    down = named - {*local.links, view.demoting, view.removing}
    return sorted(each.name for each in view.live().values() if each.role == "learner" and each.node_id in down)


def decide(view: ClusterView, local: NodeState) -> list[Action]:
    """The leader's next actions for learners. Called while no change of the engine's voters is uncommitted."""
    coming = view.pending
    known = {} if view.head is None else view.head.content().voters
    is_behind = is_chain_behind(view, local.voters)
    named = named_without_vote(view, local.voters)
    actions: list[Action] = []
    for each in view.live().values():
        node_id = each.node_id
        if each.role != "learner":
            continue
        if each.asleep_since or (coming and node_id not in coming.holders()):
            # It cannot link, now or once the pending generation is in force, so its vote would only count as missing.
            if node_id in local.voters:
                actions.append(RemoveVoter(node_id))
        elif not each.generation or (coming and node_id in coming.joiners) or node_id == view.demoting:
            continue
        elif node_id in local.voters:
            if not coming or coming.phase != "trust":  # the voters stay those that the pending manifest names
                actions.append(Propose(["promoted", node_id]))
        elif node_id in local.caught_up and node_id != view.removing and not is_behind:
            if named and (node_id not in named or coming):  # A pending generation's manifest will name no learner.
                continue
            if len(known) % 2 or node_id in known:
                actions.append(AddVoter(node_id))
                is_behind = True
            elif coming is None and view.amendment is None and not view.demoting:
                actions.append(ProposeAmendment(node_id))
    return actions


def _promoted(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Note that a learner has become a voter of the engine."""
    member = tables.check_member(node_id)
    if member.generation == 0:
        raise rejected("no-certificate", f"{member.name} has no certificate yet", subject=member.name)
    if member.role == "observer" or node_id == tables.demoting():
        raise rejected("out-of-order", f"{member.name} is not to vote", subject=member.name)
    coming = tables.pending()
    if member.role != "voter" and coming is not None and coming.phase == "trust":  # its manifest names the voters
        raise rejected("generation-under-way", f"generation {coming.number} is being endorsed", subject=member.name)
    tables.put_member(replace(member, role="voter"))
    return None


def _amend(tables: WritableClusterTables, time: int, txid: str, candidate: str) -> Value:
    """Begin an amendment. Returns its number, or None when the chain names the right voters."""
    known = tables.chain_voters()
    if candidate and (candidate in tables.observers() or tables.demoting()):
        raise rejected(
            "out-of-order", f"{candidate} is an observer, or waits until a voter has become one", subject=candidate
        )
    if candidate and len(known) % 2:
        raise rejected("out-of-order", f"{candidate} must vote before the chain of {len(known)} voters names it")
    wanted = wanted_voters(known, tables.live_members(), candidate)
    if tables.pending() is not None:
        raise rejected("generation-under-way", "a generation is under way: it brings the voters up to date")
    if wanted == known:
        return None
    under_way = tables.amendment()
    if under_way is not None and sorted(under_way.voters) == sorted(wanted):
        return under_way.sequence
    return start_amendment(tables, txid, wanted)


def start_amendment(tables: WritableClusterTables, txid: str, wanted: dict[str, bytes]) -> int:
    """Begin an amendment that names the `wanted` voters, in place of any that is under way. Returns its number."""
    current = tables.active()
    newest = tables.head()
    assert current is not None and newest is not None, "there was a genesis"
    sequence = tables.read_number("sequence") + 1
    cluster_id = newest.content().cluster_id
    manifest = Manifest(MANIFEST, cluster_id, current.number, sequence, txid, newest.digest, wanted)
    tables.put_number("sequence", sequence)
    tables.put(FACTS, b"amendment", Amendment(sequence, manifest.pack(), sorted(wanted), {}).pack())
    return sequence


def _amended(tables: WritableClusterTables, time: int, sequence: int, node_id: str, endorsement: list[Value]) -> Value:
    """Store a voter's endorsement of the amendment, and append it to the chain once a majority has endorsed it."""
    current, voters = tables.amendment(), tables.chain_voters()
    if current is None or current.sequence != sequence:
        raise rejected("not-under-way", f"amendment {sequence} is not under way", subject=str(sequence))
    if node_id in current.endorsements:
        return None
    if node_id not in voters:
        raise rejected("no-voter", f"{node_id} is no voter of the chain's newest manifest", subject=node_id)
    check_endorsement(voters, node_id, endorsement)
    endorsements = dict(sorted({**current.endorsements, node_id: endorsement}.items()))
    if is_endorsed(voters, list(endorsements)):
        tables.put_link(sequence, ManifestLink(current.manifest, b"", b"", endorsements))
        tables.delete(FACTS, b"amendment")
    else:
        tables.put(FACTS, b"amendment", replace(current, endorsements=endorsements).pack())
    return None


COMMANDS: Commands = {
    "promoted": (_promoted, (str,)),
    "amend": (_amend, (str, str)),
    "amended": (_amended, (int, str, list)),
}
