"""Next actions of a node, decided from the cluster's tables and the node's own state. Pure.

No process drives a generation from beginning to end. Each node compares the tables (`ClusterView`) with its own state
(`NodeState`) and does its missing part; the leader also does the cluster's part. All actions are idempotent, so after a
crash the same comparison finds what is left to do.

    phase    every node                                                leader
    collect  create a key, request a certificate                       mint when all have; late: exclude, or abort
    trust    verify and store it, trust both roots, endorse, report    switch when all have; late: with a majority
    switch   present the new certificate, replace links, report        the same, last; retire when all have, or late
    active   trust its root only, delete older keys                    promote learners; renew when due
    asleep   follow the public chain, ask for readmission              --

1. A view older than one that this node has acted upon is ignored: tables are written behind the log, and a joiner
   begins with the view in its bundle.
2. A report follows only after its subject is durable on this node.
3. A key is deleted only when the tables show that no node needs it, and never one newer than the tables.
4. A removed member loses its vote first; see `removal`.
5. An observer stores, trusts and presents a generation like any node, but neither requests nor reports; see `roles`.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from raftcluster.membership import destruction, promotion, removal, roles
from raftcluster.membership.actions import (
    Action,
    Alarm,
    DeleteGenerations,
    EndorseAmendment,
    Mint,
    NodeState,
    Propose,
    ProposeAmendment,
    ProposeGenesis,
    Relink,
    Renew,
    RequestCertificate,
    RequestReadmission,
    RequestStanding,
    StopRemoved,
    StoreGeneration,
    TransferLeadership,
    TrustGeneration,
    UseGenerations,
)
from raftcluster.membership.features import reportable
from raftcluster.membership.generations import COLLECT_MS, RETIRE_MS, SWITCH_MS, TRUST_MS
from raftcluster.membership.manifests import is_endorsed, majority
from raftcluster.membership.records import Generation, Member, product_name
from raftcluster.membership.tables import ClusterView

RENEW_MS: Final = 60 * 86_400_000
"""A generation is renewed after two thirds of its certificates' 90 days."""
RETRY_MS: Final = 60_000
"""Pause of the leader after an aborted generation."""
POSTDATED_MS: Final = 3_000
"""A generation is replaced because of its dates only once it is this old.

So a clock that keeps jumping leaves time for other work.
"""
POSTDATED: Final = (
    "this node's certificate is not valid yet: a clock was ahead when it was made, or this host's is behind. "
    "Hosts cannot join, and older versions cannot link. "
    "Check the clocks; the certificate is renewed once a majority of the members runs"
)
GATHER_MS: Final = 3_000
"""A generation with a joiner waits this long for other invited hosts, so that hosts installed together share one
generation."""
ISOLATED_ALARM_SECONDS: Final = 15.0
ISOLATED_ALARM: Final = (
    "this node is linked with less than a majority of the members. "
    "If they have destroyed the cluster, bring their tombstone here with raftcluster destroy --tombstone FILE"
)
RENAMED: Final = (
    "the product of this cluster is {!a}, this node runs {!a}. If the product was renamed: "
    "raftcluster members rename-product"
)
READMISSION_SECONDS: Final = 3.0
"""A node that is isolated for this long tries to be readmitted, because it may have missed a generation.

The time is longer than the pause between two dials.
"""


def decide(view: ClusterView, local: NodeState) -> list[Action]:
    """The next actions, in this order. Empty when this node's part is done until tables or node change."""
    if view.facts is None or view.active is None:
        return [ProposeGenesis()] if local.founder else _check_links(local)
    if view.destruction is not None:  # it cannot be revoked, so it also holds in a view that is out of date
        return destruction.decide(view, view.destruction, local)
    if view.revision < local.revision:
        return _check_links(local)
    me = view.live().get(local.node_id)
    if me is None:
        return [StopRemoved()] if local.node_id in view.members else []
    actions = _certificates(view, view.active, me, local) + _report(view, me, local) + _check_links(local)
    if view.removing == me.node_id and 0 < local.isolated_s < READMISSION_SECONDS:
        # The others may have closed their links before this node has heard that its removal is committed.
        actions.append(RequestReadmission())
    if local.leader:
        actions += _lead(view, local)
    return actions


def renewal_reason(view: ClusterView, local: NodeState | None = None) -> str:
    """The reason to replace the generation in force; "" when there is none."""
    if view.active is None:
        return ""
    if removed := view.certified_removed():
        return f"{', '.join(removed)} removed: a generation without it"
    if local and (stalled := promotion.stalled_learners(view, local)):
        return f"{', '.join(stalled)} down before getting a vote: other members wait for theirs"
    # Cluster time lags when hosts were frozen, or began with old clocks.
    if local and local.expired and not local.clock_ahead and view.time - view.active.minted >= RETRY_MS:
        return "its certificates have expired"
    if local and local.postdated and not local.clock_ahead and view.time - view.active.minted >= POSTDATED_MS:
        return "its certificates are not valid yet"
    return "two thirds of its certificates' life are over" if view.time - view.active.minted >= RENEW_MS else ""


def peers(view: ClusterView, node_id: str) -> dict[str, Member]:
    """The members that may link with `node_id`."""
    return {each.node_id: each for each in view.live().values() if each.pins and each.node_id != node_id}


def has_majority(view: ClusterView, known: Collection[str], linked: Collection[str]) -> bool:
    """Return True if the `linked` members are a majority of the `known` ones. Both include this node.

    Observers are left out of both: a node is neither isolated because they are down, nor in touch because they are up.
    """
    observers = view.observers()
    return len(set(linked) - observers) >= majority(len(set(known) - observers))


def _check_links(local: NodeState) -> list[Action]:
    actions: list[Action] = []
    if local.isolated_s >= ISOLATED_ALARM_SECONDS:
        actions.append(Alarm("alone", ISOLATED_ALARM))
    if local.expired:
        remedy = "it is renewed once a majority of the members runs: start them, and check the clocks"
        actions.append(Alarm("certificate-expired", f"this node's certificate has expired; {remedy}"))
    if local.postdated:
        actions.append(Alarm("certificate-not-yet-valid", POSTDATED))
    return [*actions, RequestReadmission()] if local.isolated_s >= READMISSION_SECONDS else actions


def _report(view: ClusterView, me: Member, local: NodeState) -> list[Action]:
    """Report the running program when the tables have another version or other features of it."""
    features = reportable(view, local.features, local.default_features)
    if not me.generation or not local.product:
        return []
    name = product_name(local.product)
    if name != product_name(me.product) and name not in view.products:
        return [Alarm("incompatible", f"{RENAMED.format(me.product, local.product)} {name!a}")]
    if (me.product, view.reported.get(me.node_id, [])) == (local.product, features):
        return []
    return [Propose(["report", me.node_id, local.product, features])]


def _certificates(view: ClusterView, active: Generation, me: Member, local: NodeState) -> list[Action]:
    coming = view.pending
    actions: list[Action] = []
    is_observer = me.role == "observer"
    if coming is not None and coming.phase == "collect" and coming.number not in local.stored and not is_observer:
        request = local.requests.get(coming.number)
        if me.node_id in coming.members and (request is None or coming.requests.get(me.node_id) != request):
            actions.append(RequestCertificate(coming.number))
    minted = [each for each in (active, coming) if each is not None and each.root]
    for each in minted:
        certificate = each.certificates.get(me.node_id)
        if certificate is None and each is coming and each.number not in local.rooted:
            actions.append(StoreGeneration(each.number, each.root, None))
        elif certificate is not None and each.number not in local.stored:
            if each.number in local.requests or me.node_id in view.standing:
                actions.append(StoreGeneration(each.number, each.root, certificate))
            else:
                text = f"the private key for this node's certificate of generation {each.number} is not on its disk"
                actions.append(Alarm("key-lost", text))
    use = _use(view, active, local)
    if use.present not in local.stored:
        return actions if any(me.node_id in each.certificates for each in minted) else [*actions, RequestReadmission()]
    if (use.present, set(use.trust)) != (local.presented, set(local.trusted)):
        return [*actions, use]
    if coming is not None and coming.number in local.trusted:
        actions += _relink(view, coming, local) if is_observer else _report_generation(view, coming, local)
    elif me.asleep_since and coming is None:
        actions.append(Propose(["awake", me.node_id]))
    if is_observer and coming is None and view.standing.get(me.node_id) != local.spare:
        actions.append(RequestStanding())
    if view.amendment is not None and view.head is not None and me.node_id not in view.amendment.endorsements:
        if me.node_id in view.head.content().voters:
            actions.append(EndorseAmendment(view.amendment.sequence))
    kept = {active.number, coming.number if coming else active.number}
    old = tuple(sorted(each for each in local.on_disk if each <= view.newest and each not in kept))
    return [*actions, DeleteGenerations(old)] if old else actions


def _use(view: ClusterView, active: Generation, local: NodeState) -> UseGenerations:
    """Trust both roots once the new one is stored; present the new certificate once all members trust it."""
    coming = view.pending
    if coming is None or not coming.root or coming.number not in local.rooted:
        return UseGenerations(active.number, (active.number,))
    trust = (active.number, coming.number)
    if local.node_id not in coming.certificates or coming.number not in local.stored:
        return UseGenerations(active.number, trust)
    if local.node_id in coming.switched:
        return UseGenerations(coming.number, trust)
    others = view.awaited() - {local.node_id}
    # Followers switch first, the leader last. A node that has switched does not go back when it is elected meanwhile.
    late = view.time - coming.switching >= SWITCH_MS
    turn = not local.leader or others <= set(coming.switched) or local.presented == coming.number or late
    return UseGenerations(coming.number if coming.phase == "switch" and turn else active.number, trust)


def _report_generation(view: ClusterView, coming: Generation, local: NodeState) -> list[Action]:
    me = local.node_id
    if coming.phase == "trust" and me not in coming.trusted and me not in coming.endorsements:
        return [TrustGeneration(coming.number)] if me in coming.certificates or me in coming.leaving else []
    if coming.phase == "switch" and me not in coming.trusted and me in coming.certificates:
        return [TrustGeneration(coming.number)]
    if relink := _relink(view, coming, local):
        return relink
    if local.presented == coming.number and coming.phase == "switch" and me not in coming.switched:
        return [Propose(["switched", coming.number, me])]
    return []


def _relink(view: ClusterView, coming: Generation, local: NodeState) -> list[Action]:
    """Replace the links on which this node does not show the pending generation, once it presents that."""
    # An excluded member or an observer may hang, so a link to it is not waited for.
    part = {*coming.holders(), *coming.leaving} - view.observers()
    old = sorted(peer for peer, shown in local.links.items() if shown != coming.number and peer in part)
    return [Relink(tuple(old))] if old and local.presented == coming.number else []


def _lead(view: ClusterView, local: NodeState) -> list[Action]:
    coming = view.pending
    actions: list[Action] = []
    if coming is not None:
        actions += _advance(view, coming, local)
    elif (view.aborted == 0 or view.time - view.aborted >= RETRY_MS) and renewal_reason(view, local):
        if not view.away(local.voters):  # The chain still names that member, so nothing can be endorsed without it.
            actions.append(Renew())
    if coming is None and view.amendment is None and view.head is not None:
        known = view.head.content().voters
        if promotion.wanted_voters(known, view.live().values()) != known:
            actions.append(ProposeAmendment())
    if not local.changing:
        actions += [*(promotion.decide(view, local) or roles.decide(view, local)), *removal.decide(view, local)]
    return actions


def _missing_endorsers(view: ClusterView, coming: Generation, local: NodeState) -> list[str]:
    """Return the names of the members that are down, if the generation cannot be endorsed without them.

    An excluded member that is back helps to decide, but may not endorse. So a cluster with a quorum could mint a
    generation that neither comes into force nor can be aborted.
    """
    if not coming.excluded or view.head is None:
        return []
    voters = view.head.content().voters
    endorsers = {*coming.holders(), *coming.leaving} & {*voters}
    up = {local.node_id, *local.links}
    if is_endorsed(voters, sorted(endorsers & up)):
        return []
    return sorted(view.members[each].name for each in endorsers - up)


def _advance(view: ClusterView, coming: Generation, local: NodeState) -> list[Action]:
    """Take a generation to its next phase when all members have reported, or at a deadline."""
    if local.node_id in coming.leaving:
        return [TransferLeadership()]
    holders = coming.holders()
    if coming.phase == "collect":
        if view.invited and view.time - coming.begun < GATHER_MS:
            return []
        if all(each in coming.requests for each in holders):
            if down := _missing_endorsers(view, coming, local):
                return [
                    Propose(["abort", coming.number, f"{', '.join(down)} went down, and too few are left to sign it"])
                ]
            if local.clock_ahead:  # It hands leadership over. A minted generation could not be aborted any more.
                return []
            return [Mint(coming.number, {each: coming.requests[each] for each in holders})]
        return [Propose(["overdue", coming.number])] if view.time - coming.begun >= COLLECT_MS else []
    if coming.phase == "trust" and view.head is not None:
        late = view.time - coming.minted >= TRUST_MS
        voters = view.head.content().voters
        if not is_endorsed(voters, list(coming.endorsements)):
            missing = sorted(view.members[each].name for each in voters if each not in coming.endorsements)
            text = (
                "the renewal of the certificates is stuck until a majority of the voters has signed generation "
                f"{coming.number}; missing: {', '.join(missing)}"
            )
            return [Alarm("endorsements", text)] if late else []
        return [Propose(["switch", coming.number])] if late or view.awaited() <= set(coming.trusted) else []
    late = view.time - coming.switching >= RETIRE_MS
    voters_now = [each.node_id for each in view.live().values() if each.role == "voter"]
    if view.awaited() <= set(coming.switched) or (late and is_endorsed(voters_now, coming.switched)):
        return [Propose(["retire", coming.number])]
    return []
