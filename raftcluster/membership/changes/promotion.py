"""Promotion of learners to voters, keeping the manifest chain's voters in sync with the Raft engine's.

A voter is listed in two places. The engine's voters commit entries, and the voters that the chain names endorse the
next manifest. An *amendment* is a manifest that changes the chain's voters without issuing new certificates.

Except during a planned stop (see `node.planned_stop`), a cluster that can commit must be able to endorse as well, no
matter which members are down. So the order matters:

* When the number of voters becomes odd, the chain names the new voter first. The majority does not grow: for example,
  two of two voters become two of three.
* When the number becomes even, the majority grows, and the engine gets the new voter first.

The engine adds one voter at a time, and adds the next only after the chain has named the previous one. While the chain
names a member that has no vote, no other learner is promoted. If that member is a learner that is down, and another
learner is waiting, a certificate renewal removes the unreachable learner from the chain.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from raftcluster.codec import Value
from raftcluster.membership.reconciliation.actions import (
    Action,
    AddVoter,
    NodeState,
    Propose,
    ProposeAmendment,
    RemoveVoter,
)
from raftcluster.membership.state.records import Amendment, Member, rejected
from raftcluster.membership.state.tables import (
    FACTS,
    ClusterView,
    Commands,
    WritableClusterTables,
    check_endorsement,
)
from raftcluster.membership.trust.manifests import MANIFEST, Manifest, ManifestLink, is_endorsed


def wanted_voters(named: Mapping[str, bytes], live: Iterable[Member], candidate: str = "") -> dict[str, bytes]:
    """Return the voters that the chain should name, each with the fingerprint of its key.

    They are the voters already `named`, any new voters, and `candidate`, a learner that is about to be promoted. A
    member that has an outdated certificate, or no key yet, is not added.
    """
    wanted = {}
    for member in live:
        is_to_vote = member.role == "voter" or member.node_id == candidate
        if is_to_vote and member.pins and not member.asleep_since:
            wanted[member.node_id] = member.pins[-1]
    # A voter that the chain already names keeps the key listed there.
    wanted.update(named)
    return dict(sorted(wanted.items()))


def is_chain_behind(view: ClusterView, voters: Collection[str]) -> bool:
    """Return True if the manifest chain does not list one of the Raft engine's `voters` yet.

    Voters that have an outdated certificate are ignored.
    """
    unnamed = set(voters) - set(view.chain_voters())
    return any(member.node_id in unnamed and not member.asleep_since for member in view.live().values())


def named_without_vote(view: ClusterView, voters: Collection[str]) -> set[str]:
    """Return the ids of the members that the manifest chain lists as voters, but the engine's `voters` do not."""
    return set(view.chain_voters()) - set(voters)


def stalled_learners(view: ClusterView, local: NodeState) -> list[str]:
    """Return the names of the learners that block another learner's promotion.

    These are learners that are down, and that the manifest chain already lists as voters.
    """
    named = named_without_vote(view, local.voters)
    on_the_way_out = {view.demoting, view.removing}
    waiting = set(local.caught_up) - named - set(local.voters) - on_the_way_out
    if not waiting:
        return []
    down = named - set(local.links) - on_the_way_out
    return sorted(member.name for member in view.live().values() if member.role == "learner" and member.node_id in down)


def decide(view: ClusterView, local: NodeState) -> list[Action]:
    """Return the leader's next actions for learners. Called only while no change of voters is uncommitted."""
    pending = view.pending
    chain_voters = view.chain_voters()
    is_behind = is_chain_behind(view, local.voters)
    next_in_line = named_without_vote(view, local.voters)
    actions: list[Action] = []
    for member in view.live().values():
        if member.role != "learner":
            continue
        node_id = member.node_id

        is_left_out = pending is not None and node_id not in pending.holders()
        if member.asleep_since or is_left_out:
            # The learner cannot link, now or once the pending generation is in force, so it would only be a missing
            # vote.
            if node_id in local.voters:
                actions.append(RemoveVoter(node_id))
            continue

        is_joining = not member.generation or (pending is not None and node_id in pending.joiners)
        if is_joining or node_id == view.demoting:
            continue

        if node_id in local.voters:
            # The engine has made it a voter, and its row must follow. That is deferred during the `trust` phase, so
            # that the voters still match the pending manifest.
            if pending is None or pending.phase != "trust":
                actions.append(Propose(["promoted", node_id]))
            continue

        if node_id not in local.caught_up or node_id == view.removing or is_behind:
            continue
        # A member that the chain already names goes first. Even that member waits while a generation is pending,
        # because that generation's manifest will not name any learner.
        if next_in_line and (node_id not in next_in_line or pending is not None):
            continue
        is_engine_first = len(chain_voters) % 2 == 1
        if is_engine_first or node_id in chain_voters:
            actions.append(AddVoter(node_id))
            # No further learner gets a vote in this step.
            is_behind = True
        elif pending is None and view.amendment is None and not view.demoting:
            actions.append(ProposeAmendment(node_id))
    return actions


def _promoted(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Record that a learner has become a voter in the Raft engine."""
    member = tables.check_member(node_id)
    if member.generation == 0:
        raise rejected("no-certificate", f"{member.name} has no certificate yet", subject=member.name)
    if member.role == "observer" or node_id == tables.demoting():
        raise rejected("out-of-order", f"{member.name} is not to vote", subject=member.name)
    pending = tables.pending()
    # The manifest that is being endorsed names the voters, so these must not change now.
    if member.role != "voter" and pending is not None and pending.phase == "trust":
        raise rejected("generation-under-way", f"generation {pending.number} is being endorsed", subject=member.name)
    tables.put_member(replace(member, role="voter"))
    return None


def _amend(tables: WritableClusterTables, time: int, txid: str, candidate: str) -> Value:
    """Start an amendment, which updates the manifest chain's voters, and return its sequence number.

    Returns None if the chain already lists the right voters.
    """
    named = tables.chain_voters()
    if candidate and (candidate in tables.observers() or tables.demoting()):
        raise rejected(
            "out-of-order", f"{candidate} is an observer, or waits until a voter has become one", subject=candidate
        )
    if candidate and len(named) % 2:
        raise rejected("out-of-order", f"{candidate} must vote before the chain of {len(named)} voters names it")
    wanted = wanted_voters(named, tables.live_members(), candidate)
    if tables.pending() is not None:
        raise rejected("generation-under-way", "a generation is under way: it brings the voters up to date")
    if wanted == named:
        return None
    under_way = tables.amendment()
    if under_way is not None and sorted(under_way.voters) == sorted(wanted):
        return under_way.sequence
    return start_amendment(tables, txid, wanted)


def start_amendment(tables: WritableClusterTables, txid: str, wanted: dict[str, bytes]) -> int:
    """Start an amendment that names the `wanted` voters, and return its sequence number.

    It replaces any amendment that is in progress.
    """
    active = tables.active()
    head = tables.head()
    assert active is not None and head is not None, "there was a genesis"
    sequence = tables.read_number("sequence") + 1
    cluster_id = head.content().cluster_id
    manifest = Manifest(MANIFEST, cluster_id, active.number, sequence, txid, head.digest, wanted)
    tables.put_number("sequence", sequence)
    tables.put(FACTS, b"amendment", Amendment(sequence, manifest.pack(), sorted(wanted), {}).pack())
    return sequence


def _amended(tables: WritableClusterTables, time: int, sequence: int, node_id: str, endorsement: list[Value]) -> Value:
    """Store a voter's endorsement. Once a majority has endorsed the amendment, append the amendment to the chain."""
    amendment = tables.amendment()
    voters = tables.chain_voters()
    if amendment is None or amendment.sequence != sequence:
        raise rejected("not-under-way", f"amendment {sequence} is not under way", subject=str(sequence))
    if node_id in amendment.endorsements:
        return None
    if node_id not in voters:
        raise rejected("no-voter", f"{node_id} is no voter of the chain's newest manifest", subject=node_id)
    check_endorsement(voters, node_id, endorsement)
    endorsements = dict(sorted({**amendment.endorsements, node_id: endorsement}.items()))
    if is_endorsed(voters, list(endorsements)):
        tables.put_link(sequence, ManifestLink(amendment.manifest, root=b"", signature=b"", endorsements=endorsements))
        tables.delete(FACTS, b"amendment")
    else:
        tables.put(FACTS, b"amendment", replace(amendment, endorsements=endorsements).pack())
    return None


COMMANDS: Commands = {
    "promoted": (_promoted, (str,)),
    "amend": (_amend, (str, str)),
    "amended": (_amended, (int, str, list)),
}
