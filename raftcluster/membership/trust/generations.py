"""Replicated commands that rotate the members' certificates without interrupting the cluster.

A *generation* is one root certificate plus one certificate for each member. The root's key is destroyed once these are
signed, so no certificate can be added later. A joining host therefore needs a new generation, just as a renewal does.

The `genesis` command creates the first generation. Every later one goes through these steps:

1. `begin` (a host joins), `return` (a member is readmitted) or `rotate` (a renewal) starts it in the *collect* phase.
   So can `removed` (see `changes.removal`). Each member sends a certificate request with `csr`. Until the next step,
   `abort` or `overdue` can cancel the generation.
2. The leader *mints* it: it creates the root and signs the certificates. `minted` stores them and starts the *trust*
   phase.
3. Each member adds the new root to its trusted roots, and reports that with `trusted`. The voters also *endorse* the
   generation: they sign its manifest, so that a node that was down can verify the new root later (see `manifests`).
4. The *switch* phase starts once a majority has endorsed it, and either all members trust it or the leader has stopped
   waiting (`switch`). Each member now presents its new certificate, and reports that with `switched`.
5. `retire` puts the generation in force and retires the previous one. A member that has not switched then has an
   *outdated* certificate, which its row records as `asleep_since`. It reports `awake` once it presents a certificate
   from that generation, and needs `return` if it has none.

The trust phase comes before the switch phase so that the members can link at every point of the rotation.

Everything here runs inside `apply`, so it only validates and records what the nodes have done.
`reconciliation.decisions` determines when a node proposes each command, and `state.machine` lists the rules. A
command's handler receives the tables, the cluster time in milliseconds, and the command's arguments. A *pin* is the
fingerprint of a key with which a member may link. A `txid` is a label that the proposer gives to a generation, and that
becomes part of its manifest.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.internal.machines.confinement import has_consistent_results
from raftcluster.membership.state.features import store_reports
from raftcluster.membership.state.records import (
    ClusterFacts,
    Generation,
    Invitation,
    Member,
    Role,
    differences,
    rejected,
)
from raftcluster.membership.state.tables import (
    CERTIFICATE_BYTES,
    FACTS,
    GENERATION,
    MAX_OLD_GENERATIONS,
    MAX_REMOVED_MEMBERS,
    MEMBERS,
    REQUEST_BYTES,
    ClusterTables,
    Commands,
    WritableClusterTables,
    check_address,
    check_endorsement,
    check_name,
    expect,
)
from raftcluster.membership.trust.manifests import (
    MANIFEST,
    Manifest,
    ManifestLink,
    is_endorsed,
    is_endorsed_by_survivor,
    majority,
)

COLLECT_TIMEOUT_MS: Final = 10_000
"""Timeout for certificate requests. A member that has not sent one by then counts as down.

Members that are up send theirs within a fraction of a second.
"""
TRUST_TIMEOUT_MS: Final = 5_000
"""How long the leader waits for all members to trust a generation. After that, a majority of endorsements suffices."""
SWITCH_TIMEOUT_MS: Final = 5_000
"""How long the leader, which switches last, waits for the other members to switch."""
RETIRE_TIMEOUT_MS: Final = 10_000
"""Timeout of the `switch` phase. After it, a generation comes into force once a majority of the voters presents it."""
MAX_OUTDATED_MS: Final = 7 * 86_400_000
"""How long a member that missed a generation can still be readmitted with its old key. After that, it needs a token."""


# ---- the first generation


def _genesis(
    tables: WritableClusterTables, time: int, info: list[Value], founder: list[Value], minted: list[Value]
) -> Value:
    """Store the cluster's identity, its founder and its first generation, and return the cluster's id.

    This is the first command of every cluster. Repeating it with the same identity has no effect.
    """
    new_info = ClusterFacts.of(info)
    stored_info = tables.info()
    if stored_info is not None:
        cluster_id = stored_info.cluster_id
        if stored_info == new_info:
            return cluster_id
        raise rejected("has-genesis", f"this log belongs to cluster {cluster_id} already", subject=cluster_id)

    node_id, name, host, port, product = expect(founder, (str, str, str, int, str))
    number, root, certificate, pin, manifest, signature = expect(minted, (int, bytes, bytes, bytes, bytes, bytes))
    check_name(name)
    check_address(host, port)
    if number < 1:
        raise rejected("malformed", "generations count from 1")

    tables.put(FACTS, b"cluster", new_info.pack())
    tables.put_number("active", number)
    tables.put_number("last", number)
    tables.put_member(
        Member(node_id, name, host, port, role="voter", pins=[pin], generation=number, product=product, joined_at=time)
    )

    # The manifest chain starts here. Its first link has no predecessor, so no voter endorses it.
    first_manifest = Manifest(
        MANIFEST, new_info.cluster_id, number, sequence=1, txid="genesis", previous=b"", voters={node_id: pin}
    )
    if manifest != first_manifest.pack():
        raise rejected("other-manifest", "the manifest is not the one of the first generation", subject=str(number))
    tables.put_link(1, ManifestLink(manifest, root, signature, endorsements={}))
    tables.put_number("sequence", 1)

    # The founder has no other member to wait for, so its generation passes through all phases immediately.
    tables.put_generation(
        Generation(
            number,
            phase="active",
            txid="genesis",
            sequence=1,
            members=[node_id],
            begun=time,
            root=root,
            manifest=manifest,
            signature=signature,
            certificates={node_id: certificate},
            trusted=[node_id],
            switched=[node_id],
            minted=time,
            switching=time,
            retired=time,
        ),
    )
    return new_info.cluster_id


# ---- step 1: start a generation and collect certificate requests


def _begin(tables: WritableClusterTables, time: int, txid: str, joiner: list[Any]) -> Value:
    """Admit a host that joins with a token, and return the number of the generation that will have its certificate."""
    token = check_joiner(tables, time, joiner)
    node_id, name, host, port, product, _, _, token_id, request_hash, request = joiner
    if token.used_by == request_hash:
        return _admitted_generation(tables, node_id, name, host, port)

    is_observer = token_id in tables.observer_tokens()
    number = _admit(tables, time, txid, node_id, token_id, request)
    tables.put_invitation(replace(token, used_by=request_hash))
    # The new member has no pin, and so no links, until the generation is minted. A learner gets its vote when it has
    # caught up (see `changes.promotion`).
    role: Role = "observer" if is_observer else "learner"
    tables.put_member(Member(node_id, name, host, port, role, pins=[], generation=0, product=product, joined_at=time))
    if is_observer:
        tables.put_standing(node_id, request)
    return number


def check_joiner(tables: ClusterTables, time: int, joiner: list[Any]) -> Invitation:
    """Return the invitation of the host that `begin` would admit. Raises `Rejected` if the host cannot be a member."""
    kinds = (str, str, str, int, str, int, str, str, bytes, bytes)
    node_id, name, host, port, product, schema, realm, token_id, request_hash, request = expect(joiner, kinds)
    check_name(name)
    check_address(host, port)
    if not 1 <= len(node_id) <= 64 or len(request_hash) != 32 or not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed joiner", subject=name)
    info = tables.info()
    differing = differences(info, product, schema, realm) if info is not None else []
    if differing:
        raise rejected("incompatible", f"{name} cannot join: {'; '.join(differing)}", subject=name)

    token = _check_invited(tables, token_id, name)
    if token.used_by == request_hash:
        # A joiner retries its request after a crash or a lost answer. It is already admitted, so the retry succeeds
        # even if its token has since expired.
        return token
    check_token_usable(token, time)

    if tables.get(MEMBERS, node_id.encode()) is not None:
        raise rejected(
            "node-known",
            f"node {node_id} was a member before",
            subject=node_id,
            remedy="start with an empty data directory",
        )
    tables.check_name_free(name)
    tables.check_address_free(host, port, node_id)
    if token_id in tables.observer_tokens():
        tables.check_room_for_observer(name)
    elif len(tables.live_members()) - len(tables.observers()) >= limits.VOTERS:
        raise rejected("full", f"a cluster has at most {limits.VOTERS} members", subject=name)
    return token


def _check_invited(tables: ClusterTables, token_id: str, name: str) -> Invitation:
    """Return the invitation for `token_id`. Raises `Rejected` if there is none, or if it is for a different name."""
    token = tables.invitation(token_id)
    if token is None:
        raise rejected(
            "token-unknown", f"there is no token {token_id}", subject=token_id, remedy="ask for a new invitation"
        )
    if token.name != name:
        raise rejected("token-name", f"token {token_id} invites {token.name}, not {name}", subject=name)
    return token


def check_token_usable(token: Invitation, time: int) -> None:
    """Raise `Rejected` if the token is used up, revoked or expired."""
    token_id = token.token_id
    if token.used_by is not None:
        raise rejected(
            "token-replayed",
            f"token {token_id} was used already, with another certificate request",
            subject=token_id,
            remedy="if that was not you, remove that member; ask for a new invitation",
        )
    if token.revoked:
        raise rejected(
            "token-revoked", f"token {token_id} was revoked", subject=token_id, remedy="ask for a new invitation"
        )
    if token.expires <= time:
        raise rejected(
            "token-expired",
            f"token {token_id} expired {(time - token.expires) // 1000} s ago",
            subject=token_id,
            remedy="ask for a new invitation",
        )


def _admit(tables: WritableClusterTables, time: int, txid: str, node_id: str, token_id: str, request: bytes) -> int:
    """Add a joiner to the generation that is collecting requests, or to a new one, and return the generation's number.

    `token_id` is empty for a member that is being readmitted.
    """
    pending = tables.pending()
    if pending is None:
        pending = start_generation(tables, time, txid, patient=True)
    elif pending.phase != "collect":
        raise busy(pending)
    # A node being readmitted may already be listed, since an observer takes part even with an outdated certificate.
    # From here on it is listed only as a joiner.
    pending = replace(
        pending,
        members=_ids_without(pending.members, node_id),
        excluded=_ids_without(pending.excluded, node_id),
        joiners=_with_entry(pending.joiners, node_id, token_id),
        requests=_with_entry(pending.requests, node_id, request),
    )
    tables.put_generation(pending)
    return pending.number


def _admitted_generation(tables: WritableClusterTables, node_id: str, name: str, host: str, port: int) -> int:
    """Answer a retried `begin` with the number of the generation that admits the joiner.

    If the joiner's address has changed since its first request, store the new one.
    """
    member = tables.check_member(node_id)
    if member.name != name:
        raise rejected("no-member", f"{node_id} is not {name}", subject=node_id)
    if (member.host, member.port) != (host, port):
        tables.check_address_free(host, port, node_id)
        tables.put_member(replace(member, host=host, port=port))
    pending = tables.pending()
    return pending.number if pending is not None and node_id in pending.joiners else member.generation


def _return(tables: WritableClusterTables, time: int, txid: str, node_id: str, pin: bytes, request: bytes) -> Value:
    """Readmit a member that missed a generation, and return the number of the generation that will certify it.

    The member needs no token, because it has proved that it holds one of its former keys. `pin` is that key's
    fingerprint.
    """
    member = tables.check_member(node_id)
    if pin not in member.pins:
        raise rejected("pin", f"{member.name} is not known by that key", subject=member.name, remedy="join again")
    if not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed certificate request", subject=node_id)
    pending = tables.pending()
    if member.role == "observer":
        # The observer will delete its older keys, and with them the key of its former standing request.
        tables.put_standing(node_id, request)

    if pending is not None and node_id in pending.joiners:
        # This is a retry. The newest request wins, unless the certificates are already signed.
        if pending.phase == "collect" and pending.requests.get(node_id) != request:
            tables.put_generation(replace(pending, requests=_with_entry(pending.requests, node_id, request)))
        return pending.number

    if member.asleep_since == 0:
        raise rejected(
            "not-asleep",
            f"{member.name} is of the generation in force",
            subject=member.name,
            remedy="nothing to do: its links will come up",
        )
    check_key_accepted(member, time)
    number = _admit(tables, time, txid, node_id, "", request)
    # Another member that is down must not keep this one out, so the generation proceeds without late members.
    pending = tables.check_pending(number)
    tables.put_generation(replace(pending, patient=False))
    return number


def check_key_accepted(member: Member, time: int) -> None:
    """Raise `Rejected` if the member's certificate has been outdated for longer than `MAX_OUTDATED_MS`."""
    if _is_key_void(member, time):
        raise rejected(
            "slept-too-long",
            f"{member.name} has missed the generations of more than {MAX_OUTDATED_MS // 86_400_000} days: "
            "its old key is not accepted any more",
            subject=member.name,
            remedy="remove it, invite it again and join with an empty data directory",
        )


def _is_key_void(member: Member, time: int) -> bool:
    return member.asleep_since != 0 and time - member.asleep_since > MAX_OUTDATED_MS


def _rotate(tables: WritableClusterTables, time: int, txid: str, excluded: list[Value], patient: bool) -> Value:
    """Start a generation that renews the certificates, and return its number.

    `excluded` lists the ids of members to leave out. See `start_generation` for `patient`.
    """
    excluded_ids = set()
    for node_id in expect(excluded, (str,) * len(excluded)):
        tables.check_member(node_id)
        excluded_ids.add(node_id)
    pending = tables.pending()
    if pending is not None:
        raise busy(pending)
    generation = start_generation(tables, time, txid, patient=patient)
    if excluded_ids:
        generation = exclude(tables, generation, sorted(excluded_ids))
    tables.put_generation(generation)
    return generation.number


def start_generation(tables: WritableClusterTables, time: int, txid: str, *, patient: bool) -> Generation:
    """Return a new generation in the `collect` phase. It is registered as pending, but the caller must store it.

    Voters and learners take part if they have a current certificate. Observers take part if `standing_requests` has a
    request for them. If a member's request is still missing at the deadline, a `patient` generation is aborted. A
    generation that is not `patient` proceeds without that member, provided that enough members remain.

    Raises `Rejected` if the participating members are too few to endorse the generation, since it would then wait
    forever.
    """
    # Both counters only increase, so the numbers of an aborted generation are never reused.
    number = tables.read_number("last") + 1
    sequence = tables.read_number("sequence") + 1

    member_ids = []
    for member in tables.live_members():
        has_certificate = member.generation != 0
        if has_certificate and not member.asleep_since and member.role != "observer":
            member_ids.append(member.node_id)
    endorsers = tables.chain_voters()
    if endorsers and not is_endorsed(endorsers, member_ids):
        outdated = [member for member in tables.live_members() if member.asleep_since and member.node_id in endorsers]
        raise endorsement_needed(outdated)

    _forget_old_generations(tables, number)
    tables.put_number("pending", number)
    tables.put_number("last", number)
    tables.put_number("sequence", sequence)
    # An amendment would change the chain under this generation, whose own manifest brings the voters up to date.
    tables.delete(FACTS, b"amendment")

    # A generation never waits for an observer, so observers' requests are included from the start.
    observer_requests = standing_requests(tables, time)
    return Generation(
        number,
        phase="collect",
        txid=txid,
        sequence=sequence,
        members=sorted([*member_ids, *observer_requests]),
        begun=time,
        patient=patient,
        requests=observer_requests,
    )


def _forget_old_generations(tables: WritableClusterTables, newest: int) -> None:
    """Delete the generations more than `MAX_OLD_GENERATIONS` older than `newest`, except the one in force."""
    active = tables.active()
    oldest_kept = max(0, newest - MAX_OLD_GENERATIONS)
    for key, _ in tables.scan(GENERATION, stop=oldest_kept.to_bytes(4, "big"), limit=MAX_OLD_GENERATIONS):
        # After many aborted generations, even the one in force can be that old.
        is_in_force = active is not None and key == active.number.to_bytes(4, "big")
        if not is_in_force:
            tables.delete(GENERATION, key)


def standing_requests(tables: ClusterTables, time: int) -> dict[str, bytes]:
    """Return the observers' standing requests, omitting those of observers whose old key is void."""
    observers = [member for member in tables.live_members() if member.role == "observer"]
    accepted_ids = {observer.node_id for observer in observers if not _is_key_void(observer, time)}
    return {node_id: request for node_id, request in tables.standing().items() if node_id in accepted_ids}


def exclude(tables: ClusterTables, generation: Generation, node_ids: Sequence[str]) -> Generation:
    """Return a copy of the generation without the given members, which then get no certificate in it.

    Raises `Rejected` if the remaining members are not a quorum, or are too few to endorse the generation.
    """
    live = {member.node_id: member for member in tables.live_members()}
    remaining = _ids_without(generation.members, *node_ids)

    # Two majorities are needed: one of the current voters, and one of the voters that the newest manifest names. A
    # leaving member does not count toward the first, but still endorses.
    voters = [node_id for node_id in live if live[node_id].role == "voter" and node_id not in generation.leaving]
    remaining_voters = [node_id for node_id in remaining if live[node_id].role == "voter"]
    has_quorum = len(remaining_voters) >= majority(len(voters))
    if not has_quorum or not is_endorsed(tables.chain_voters(), [*remaining, *generation.leaving]):
        names = ", ".join(live[node_id].name for node_id in node_ids if node_id in live)
        raise rejected(
            "no-quorum-left",
            f"without {names} the generation would have {len(remaining_voters)} of {len(voters)} voters",
            subject=str(generation.number),
            remedy="start them; if they are lost for good, see: raftcluster recover",
        )

    newly_excluded = set(generation.members) & set(node_ids)
    return replace(
        generation,
        members=remaining,
        excluded=sorted(set(generation.excluded) | newly_excluded),
        requests=_entries_without(generation.requests, *node_ids),
    )


def endorsement_needed(outdated: Sequence[Member]) -> Rejected:
    """Return the error for a manifest that too few voters are able to endorse.

    `outdated` lists the voters that cannot endorse it because they missed a generation.
    """
    names = ", ".join(member.name for member in outdated)
    return rejected(
        "endorsement-needed",
        f"{names} asleep: the chain's next manifest needs more endorsements than are left without",
        subject=names,
        remedy="start it; if it is lost: raftcluster recover on one node, then join the others anew",
    )


def busy(pending: Generation) -> Rejected:
    """Return the error for a change that must wait until the `pending` generation is in force."""
    return rejected(
        "generation-under-way",
        f"generation {pending.number} is in phase {pending.phase}: one at a time",
        subject=str(pending.number),
        remedy="try again when it is in force",
    )


def _csr(tables: WritableClusterTables, time: int, number: int, node_id: str, request: bytes) -> Value:
    """Store a member's certificate signing request (CSR). The member may replace it until the generation is minted."""
    pending = tables.check_pending(number)
    # A retried command succeeds even if the generation has been minted in the meantime.
    if pending.requests.get(node_id) == request:
        return None
    tables.check_member(node_id)
    if pending.phase != "collect":
        raise rejected("minted-already", f"generation {number} is minted: requests come too late", subject=node_id)
    if node_id in pending.joiners:
        raise rejected("joiner-bound", f"{node_id} joins with the request that its token is bound to", subject=node_id)
    if node_id not in pending.members:
        raise rejected("no-part", f"{node_id} has no part in generation {number}", subject=node_id)
    if not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed certificate request", subject=node_id)
    tables.put_generation(replace(pending, requests=_with_entry(pending.requests, node_id, request)))
    return None


def _overdue(tables: WritableClusterTables, time: int, number: int) -> Value:
    """Stop waiting for certificate requests: exclude the members that have not sent one, or abort the generation.

    The leader proposes this after `COLLECT_TIMEOUT_MS`. Returns True if the generation continues.
    """
    pending = tables.check_pending(number)
    if pending.phase != "collect" or time - pending.begun < COLLECT_TIMEOUT_MS:
        raise rejected("out-of-order", f"generation {number} is in phase {pending.phase}, or not overdue")
    late_ids = [node_id for node_id in pending.members if node_id not in pending.requests]
    if not late_ids:
        # The last request reached the log just before this command.
        return True

    late_names = sorted(member.name for member in tables.live_members() if member.node_id in late_ids)
    reason = f"{', '.join(late_names)} did not answer within {COLLECT_TIMEOUT_MS // 1000} s"
    if not pending.patient:
        try:
            tables.put_generation(exclude(tables, pending, late_ids))
        except REFUSALS as error:
            # Too few members would be left, so this generation is aborted as well.
            reason = f"{reason}, and {error.message}"
        else:
            return True
    abort_generation(tables, time, pending, reason)
    return False


def _abort(tables: WritableClusterTables, time: int, number: int, reason: str) -> Value:
    """Abort a generation that has not been minted yet."""
    pending = tables.check_pending(number)
    if pending.phase != "collect":
        raise rejected(
            "minted-already",
            f"generation {number} is in phase {pending.phase}: it only goes forward from there",
            subject=str(number),
        )
    abort_generation(tables, time, pending, reason)
    return None


def abort_generation(tables: WritableClusterTables, time: int, pending: Generation, reason: str) -> None:
    """Abort the pending generation. The hosts that were to join with it may use their tokens again."""
    for node_id, token_id in pending.joiners.items():
        # A joiner without a token was being readmitted. It remains a member, with its outdated certificate.
        token = tables.invitation(token_id) if token_id else None
        if token is not None:
            tables.put_invitation(replace(token, used_by=None))
            # The row is deleted rather than marked as removed, because `begin` refuses every id that has a row.
            tables.delete(MEMBERS, node_id.encode())
    tables.put_generation(replace(pending, phase="aborted", requests={}, reason=reason[:1000]))
    # The leader's pause before its next automatic renewal is measured from this time.
    tables.put_number("aborted", time)
    tables.delete(FACTS, b"pending")


# ---- step 2: the leader mints the generation


def expected_manifest(
    info: ClusterFacts, head: ManifestLink, live: Iterable[Member], generation: Generation, pins: Mapping[str, bytes]
) -> Manifest:
    """Return the only valid manifest for `generation`. It names the voters that get a certificate.

    `head` is the newest link of the chain. `pins` maps each node id to the pin of its new certificate.
    """
    voters = {}
    for member in live:
        if member.role == "voter" and member.node_id in pins:
            voters[member.node_id] = pins[member.node_id]
    return Manifest(
        context=MANIFEST,
        cluster_id=info.cluster_id,
        generation=generation.number,
        sequence=generation.sequence,
        txid=generation.txid,
        previous=head.digest,
        voters=dict(sorted(voters.items())),
    )


def _minted(
    tables: WritableClusterTables,
    time: int,
    number: int,
    root: bytes,
    manifest: bytes,
    signature: bytes,
    issued: dict[str, Value],
) -> Value:
    """Store the root and the certificates that the leader minted, and start the `trust` phase.

    `signature` is the root's signature of the manifest. `issued` maps each node id to [request, certificate, pin].
    """
    pending = tables.check_pending(number)
    # A new leader may have minted the same generation again. Only the first root that reaches the log counts.
    if pending.phase != "collect":
        raise rejected("minted-already", f"generation {number} is minted already", subject=str(number))

    # The tables may have changed while the leader was minting. So the nodes, their requests and the manifest are all
    # compared with the tables as they are now. After a rejection the leader mints again.
    if sorted(issued) != pending.holders():
        raise rejected(
            "incomplete",
            f"generation {number} must have a certificate for every member, and for nobody else",
            subject=str(number),
        )
    if not 1 <= len(root) <= CERTIFICATE_BYTES or not 1 <= len(signature) <= CERTIFICATE_BYTES:
        raise rejected("malformed", "malformed root", subject=str(number))
    certificates: dict[str, bytes] = {}
    pins: dict[str, bytes] = {}
    for node_id in sorted(issued):
        request, certificate, pin = expect(issued[node_id], (bytes, bytes, bytes))
        if request != pending.requests.get(node_id):
            raise rejected("other-request", f"{node_id} has sent another request since", subject=node_id)
        if len(pin) != 32 or not 1 <= len(certificate) <= CERTIFICATE_BYTES:
            raise rejected("malformed", "malformed certificate", subject=node_id)
        certificates[node_id] = certificate
        pins[node_id] = pin
    live = {member.node_id: member for member in tables.live_members()}
    info = tables.info()
    head = tables.head()
    assert info is not None and head is not None, "there was a genesis"
    if manifest != expected_manifest(info, head, live.values(), pending, pins).pack():
        raise rejected("other-manifest", f"the manifest is not the one of generation {number}", subject=str(number))

    # A member may link with either its old key or its new one, so that members can switch independently.
    for node_id, pin in pins.items():
        member = live[node_id]
        tables.put_member(replace(member, pins=[*member.pins[-1:], pin], generation=number))
    # An excluded voter will have no links, so it would only count as a missing vote. Once it is a learner without a
    # certificate, the leader removes its vote (see `changes.promotion`).
    for node_id in pending.excluded:
        if node_id in live and live[node_id].role == "voter":
            tables.put_member(replace(live[node_id], role="learner"))

    # The joiners have no other generation, so they count as trusting and presenting this one from the start.
    joiner_ids = sorted(pending.joiners)
    pending = replace(
        pending,
        phase="trust",
        root=root,
        manifest=manifest,
        signature=signature,
        minted=time,
        certificates=certificates,
        trusted=joiner_ids,
        switched=joiner_ids,
    )
    advance(tables, time, pending)
    return None


# ---- step 3: the members trust its root


def _trusted(tables: WritableClusterTables, time: int, number: int, node_id: str, endorsement: list[Value]) -> Value:
    """Record that a member trusts the new root, and store its endorsement.

    `endorsement` is [public key, signature] if the previous manifest names the member as a voter, and empty otherwise.
    It is ignored after the `trust` phase.
    """
    pending = tables.check_pending(number)
    if node_id in pending.trusted or node_id in pending.endorsements:
        # The member has reported this before.
        return None
    tables.check_member(node_id)
    takes_part = node_id in pending.holders() or node_id in pending.leaving
    if pending.phase not in ("trust", "switch") or not takes_part:
        raise rejected(
            "out-of-order",
            f"generation {number} is in phase {pending.phase}: there is nothing to trust",
            subject=node_id,
        )
    # In the `switch` phase the manifest is already in the chain, so a late endorsement is not needed.
    if pending.phase == "trust":
        check_endorsement(tables.chain_voters(), node_id, endorsement)
        if endorsement:
            pending = replace(pending, endorsements=_with_entry(pending.endorsements, node_id, endorsement))
    # A member that is leaving only endorses. It has no certificate to which it could switch.
    if node_id not in pending.leaving:
        pending = replace(pending, trusted=sorted([*pending.trusted, node_id]))
    advance(tables, time, pending)
    return None


def awaited_members(tables: ClusterTables, generation: Generation) -> set[str]:
    """Return the ids of the nodes whose reports a generation waits for: its `members`, except observers."""
    return set(generation.members) - tables.observers()


def advance(tables: WritableClusterTables, time: int, pending: Generation) -> None:
    """Store the generation, and enter the `switch` phase once all members trust it and a majority has endorsed it.

    If a member is leaving with this generation, only the `switch` command enters that phase. Entering the phase removes
    the leaving member, so that member must not be the leader at the time. Waiting for `switch` ensures this, because a
    leader that is leaving never proposes that command.
    """
    if (
        pending.phase == "trust"
        and not pending.leaving
        and awaited_members(tables, pending) <= set(pending.trusted)
        and is_endorsed(tables.chain_voters(), pending.endorsements)
    ):
        enter_switch(tables, time, pending)
    else:
        tables.put_generation(pending)


# ---- step 4: the members present their new certificates


def _switch(tables: WritableClusterTables, time: int, number: int) -> Value:
    """Enter the `switch` phase if a majority has endorsed the generation, even if some members do not trust it yet."""
    pending = tables.check_pending(number)
    if pending.phase == "switch":
        return None
    if has_consistent_results() and can_drop_partner(tables.chain_voters(), pending, time):
        enter_switch(tables, time, pending)
        return None
    if pending.phase != "trust" or not is_endorsed(tables.chain_voters(), pending.endorsements):
        raise rejected(
            "out-of-order", f"generation {number} is in phase {pending.phase} and not endorsed by a majority"
        )
    enter_switch(tables, time, pending)
    return None


def can_drop_partner(voters: Mapping[str, bytes], pending: Generation, time: int) -> bool:
    """Return True if the generation removes one of the chain's two `voters`, and may do without its endorsement.

    A partner that is up endorses as usual, so it has until the deadline of the phase.
    """
    if pending.phase != "trust" or not pending.leaving or time - pending.minted < TRUST_TIMEOUT_MS:
        return False
    return is_endorsed_by_survivor(voters, Manifest.unpack(pending.manifest).voters, pending.endorsements)


def enter_switch(tables: WritableClusterTables, time: int, pending: Generation) -> None:
    """Append the endorsed manifest to the chain, and start the `switch` phase."""
    link = ManifestLink(pending.manifest, pending.root, pending.signature, dict(pending.endorsements))
    tables.put_link(pending.sequence, link)
    # Leaving members were kept only because the manifest needed their endorsements (see `changes.removal`).
    for node_id in pending.leaving:
        member = tables.members().get(node_id)
        if member is not None and member.role != "removed":
            remove_member(tables, member)
    tables.put_generation(replace(pending, phase="switch", switching=time))


def _switched(tables: WritableClusterTables, time: int, number: int, node_id: str) -> Value:
    """Record that a member now presents its certificate from the pending generation."""
    pending = tables.check_pending(number)
    if node_id in pending.switched:
        return None
    tables.check_member(node_id)
    if pending.phase != "switch" or node_id not in pending.trusted:
        raise rejected(
            "out-of-order",
            f"generation {number} is in phase {pending.phase}: not every member trusts it",
            subject=node_id,
        )
    tables.put_generation(replace(pending, switched=sorted([*pending.switched, node_id])))
    return None


# ---- step 5: the generation comes into force


def _retire(tables: WritableClusterTables, time: int, number: int) -> Value:
    """Put the pending generation in force and retire the previous one, whose certificates are outdated from now on."""
    previous = tables.active()
    if previous is not None and previous.number == number:
        # A retried command: the generation is already in force.
        return None
    pending = tables.check_pending(number)
    live = tables.live_members()

    # All members must have switched. After the deadline, a majority of the voters is enough.
    late_ids = awaited_members(tables, pending) - set(pending.switched)
    late_names = sorted(member.name for member in live if member.node_id in late_ids)
    voters = [member.node_id for member in live if member.role == "voter"]
    has_majority_switched = is_endorsed(voters, pending.switched)
    is_overdue = time - pending.switching >= RETIRE_TIMEOUT_MS
    is_ready = not late_names or (is_overdue and has_majority_switched)
    if pending.phase != "switch" or not is_ready:
        raise rejected(
            "not-switched",
            f"generation {number} is in phase {pending.phase}; not switched: {', '.join(late_names) or 'nobody'}",
            subject=str(number),
        )

    if previous is not None:
        tables.put_generation(replace(previous, phase="retired", requests={}, certificates={}))
    for member in live:
        tables.put_member(_after_retirement(member, pending, time))
    tables.put_generation(replace(pending, phase="active", requests={}, retired=time))
    tables.put_number("active", number)
    tables.delete(FACTS, b"pending")
    return None


def _after_retirement(member: Member, generation: Generation, time: int) -> Member:
    """Return the member's row as it must be once `generation` is in force."""
    newest_pin_only = list(member.pins[-1:])
    if member.node_id in generation.switched:
        return replace(member, pins=newest_pin_only, asleep_since=0)
    # An earlier timestamp is kept, so that `MAX_OUTDATED_MS` counts from the member's first missed generation.
    outdated_since = member.asleep_since or time
    if member.node_id in generation.certificates:
        # The member has not reported using its new key, so it keeps both pins and can be readmitted with either key.
        return replace(member, asleep_since=outdated_since)
    return replace(member, pins=newest_pin_only, asleep_since=outdated_since)


def _awake(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Record that a member whose certificate was outdated now presents the generation in force.

    The member then takes part in the next generation.
    """
    member = tables.check_member(node_id)
    active = tables.active()
    if active is None or node_id not in active.certificates:
        raise rejected(
            "no-certificate", f"{member.name} has no certificate of the generation in force", subject=node_id
        )
    # A slow observer may report this after the next generation has been minted. It then needs the keys of both.
    needs_both_keys = member.role == "observer" and member.generation > active.number
    pins = member.pins if needs_both_keys else member.pins[-1:]
    tables.put_member(replace(member, pins=list(pins), asleep_since=0))
    return None


# ---- removal of members


def without(generation: Generation, node_id: str) -> Generation:
    """Return a copy of the generation without a member that was removed while the generation was pending."""
    return replace(
        generation,
        members=_ids_without(generation.members, node_id),
        leaving=_ids_without(generation.leaving, node_id),
        joiners=_entries_without(generation.joiners, node_id),
        requests=_entries_without(generation.requests, node_id),
    )


def with_leaving(generation: Generation, node_id: str) -> Generation:
    """Return a copy of the generation in which the member `node_id` is leaving.

    Such a member gets no certificate. It endorses the generation, and is then removed.
    """
    return replace(
        generation,
        members=_ids_without(generation.members, node_id),
        requests=_entries_without(generation.requests, node_id),
        leaving=sorted([*generation.leaving, node_id]),
    )


def remove_member(tables: WritableClusterTables, member: Member) -> None:
    """Mark a member as removed. From this entry on, none of its keys is accepted."""
    # Keep at most `MAX_REMOVED_MEMBERS` such rows, evicting the member that joined first.
    removed = [row for row in tables.members().values() if row.role == "removed"]
    if len(removed) >= MAX_REMOVED_MEMBERS:
        oldest = min(removed, key=lambda row: (row.joined_at, row.node_id))
        tables.delete(MEMBERS, oldest.node_id.encode())
    tables.put_member(replace(member, role="removed", pins=[]))
    # This member may have been the only one that lacked a feature. Storing the reports again enables that feature.
    store_reports(tables, tables.reported())
    # A pending amendment may name this member, which would no longer be able to endorse the next link.
    tables.delete(FACTS, b"amendment")


# ---- modified copies of a generation's lists and mappings


def _ids_without(node_ids: Sequence[str], *unwanted: str) -> list[str]:
    return [node_id for node_id in node_ids if node_id not in unwanted]


def _entries_without[V](by_node: Mapping[str, V], *unwanted: str) -> dict[str, V]:
    return {node_id: value for node_id, value in by_node.items() if node_id not in unwanted}


def _with_entry[V](by_node: Mapping[str, V], node_id: str, value: V) -> dict[str, V]:
    """Return a copy of `by_node` with the entry set, sorted by node id so that equal contents pack to equal bytes."""
    entries = {**by_node, node_id: value}
    return dict(sorted(entries.items()))


COMMANDS: Commands = {
    "genesis": (_genesis, (list, list, list)),
    "begin": (_begin, (str, list)),
    "return": (_return, (str, str, bytes, bytes)),
    "rotate": (_rotate, (str, list, bool)),
    "abort": (_abort, (int, str)),
    "csr": (_csr, (int, str, bytes)),
    "overdue": (_overdue, (int,)),
    "minted": (_minted, (int, bytes, bytes, bytes, dict)),
    "trusted": (_trusted, (int, str, list)),
    "switch": (_switch, (int,)),
    "switched": (_switched, (int, str)),
    "retire": (_retire, (int,)),
    "awake": (_awake, (str,)),
}
