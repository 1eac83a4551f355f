"""Commands that introduce a certificate generation: from the cluster's first to its renewal. See `machine` for the
phases and rules."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.membership.features import store_reports
from raftcluster.membership.manifests import MANIFEST, Manifest, ManifestLink, is_endorsed, majority
from raftcluster.membership.records import ClusterFacts, Generation, Member, differences, rejected
from raftcluster.membership.tables import (
    CERTIFICATE_BYTES,
    FACTS,
    GENERATION,
    GENERATIONS,
    MEMBERS,
    REMOVED,
    REQUEST_BYTES,
    ClusterTables,
    Commands,
    WritableClusterTables,
    check_address,
    check_endorsement,
    check_name,
    expect,
)

V = TypeVar("V")

COLLECT_MS: Final = 10_000
"""Members that are up send their requests within a fraction of a second. A member without one after this time is
down."""
TRUST_MS: Final = 5_000
"""After this time a majority of endorsements is enough; before it the leader waits for all members."""
SWITCH_MS: Final = 5_000
"""The leader switches last, but waits no longer than this for the others."""
RETIRE_MS: Final = 10_000
"""After this time a generation that a majority presents comes into force; the others are readmitted through the public
chain."""
ASLEEP_MS: Final = 7 * 86_400_000
"""A member that has missed generations may be readmitted with its last key for this long. Then it needs a token."""


def _genesis(
    tables: WritableClusterTables, time: int, what: list[Value], node: list[Value], minted: list[Value]
) -> Value:
    """The cluster's first command: its facts, its founder and its first generation. Idempotent."""
    wanted = ClusterFacts.of(what)
    known = tables.facts()
    if known is not None:
        if known == wanted:
            return known.cluster_id
        raise rejected(
            "has-genesis", f"this log belongs to cluster {known.cluster_id} already", subject=known.cluster_id
        )
    node_id, name, host, port, product = expect(node, (str, str, str, int, str))
    number, root, certificate, pin, manifest, signature = expect(minted, (int, bytes, bytes, bytes, bytes, bytes))
    check_name(name)
    check_address(host, port)
    if number < 1:
        raise rejected("malformed", "generations count from 1")
    tables.put(FACTS, b"cluster", wanted.pack())
    tables.put_number("active", number)
    tables.put_number("last", number)
    tables.put_member(Member(node_id, name, host, port, "voter", [pin], number, product, time))
    founder = [node_id]
    content = Manifest(MANIFEST, wanted.cluster_id, number, 1, "genesis", b"", {node_id: pin})
    if manifest != content.pack():
        raise rejected("other-manifest", "the manifest is not the one of the first generation", subject=str(number))
    tables.put_link(1, ManifestLink(manifest, root, signature, {}))
    tables.put_number("sequence", 1)
    tables.put_generation(
        Generation(
            number,
            "active",
            "genesis",
            1,
            founder,
            time,
            root=root,
            manifest=manifest,
            signature=signature,
            certificates={node_id: certificate},
            trusted=founder,
            switched=founder,
            minted=time,
            switching=time,
            retired=time,
        ),
    )
    return wanted.cluster_id


def _begin(tables: WritableClusterTables, time: int, txid: str, joiner: list[Value]) -> Value:
    """Admit a joiner. Returns the number of the generation that will have its certificate."""
    kinds = (str, str, str, int, str, int, str, str, bytes, bytes)
    node_id, name, host, port, product, schema, realm, token_id, request_hash, request = expect(joiner, kinds)
    check_name(name)
    check_address(host, port)
    if not 1 <= len(node_id) <= 64 or len(request_hash) != 32 or not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed joiner", subject=name)
    known = tables.facts()
    differing = differences(known, product, schema, realm) if known is not None else []
    if differing:
        raise rejected("incompatible", f"{name} cannot join: {'; '.join(differing)}", subject=name)
    token = tables.invitation(token_id)
    if token is None:
        raise rejected(
            "token-unknown", f"there is no token {token_id}", subject=token_id, remedy="ask for a new invitation"
        )
    if token.name != name:
        raise rejected("token-name", f"token {token_id} invites {token.name}, not {name}", subject=name)
    if token.used_by is not None:
        if token.used_by == request_hash:
            return _admitted_generation(tables, node_id, name, host, port)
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
    if tables.get(MEMBERS, node_id.encode()) is not None:
        raise rejected(
            "node-known",
            f"node {node_id} was a member before",
            subject=node_id,
            remedy="start with an empty data directory",
        )
    tables.check_name_free(name)
    tables.check_address_free(host, port, node_id)
    observer = token_id in tables.observer_tokens()
    if observer:
        tables.check_room_for_observer(name)
    if not observer and len(tables.live_members()) - len(tables.observers()) >= limits.VOTERS:
        raise rejected("full", f"a cluster has at most {limits.VOTERS} members", subject=name)
    number = _admit(tables, time, txid, node_id, token_id, request)
    tables.put_invitation(replace(token, used_by=request_hash))
    tables.put_member(Member(node_id, name, host, port, "observer" if observer else "learner", [], 0, product, time))
    if observer:
        tables.put_standing(node_id, request)
    return number


def _admit(tables: WritableClusterTables, time: int, txid: str, node_id: str, token_id: str, request: bytes) -> int:
    """Add a joiner to the generation whose requests are being collected, or to a new one."""
    current = tables.pending()
    if current is None:
        current = start_generation(tables, time, txid, patient=True)
    elif current.phase != "collect":
        raise busy(current)
    members = [each for each in current.members if each != node_id]  # An observer takes part even while it is asleep.
    excluded = [each for each in current.excluded if each != node_id]
    joiners = _sorted({**current.joiners, node_id: token_id})
    requests = _sorted({**current.requests, node_id: request})
    tables.put_generation(replace(current, members=members, joiners=joiners, excluded=excluded, requests=requests))
    return current.number


def _admitted_generation(tables: WritableClusterTables, node_id: str, name: str, host: str, port: int) -> int:
    """The result of a repeated `begin`: the generation that admits the joiner. Its address may have changed in
    between."""
    member = tables.check_member(node_id)
    if member.name != name:
        raise rejected("no-member", f"{node_id} is not {name}", subject=node_id)
    if (member.host, member.port) != (host, port):
        tables.check_address_free(host, port, node_id)
        tables.put_member(replace(member, host=host, port=port))
    current = tables.pending()
    return current.number if current is not None and node_id in current.joiners else member.generation


def _return(tables: WritableClusterTables, time: int, txid: str, node_id: str, pin: bytes, request: bytes) -> Value:
    """Admit a member that has missed a generation; `pin` is the fingerprint of the former key with which it has proved
    itself."""
    member = tables.check_member(node_id)
    if pin not in member.pins:
        raise rejected("pin", f"{member.name} is not known by that key", subject=member.name, remedy="join again")
    if not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed certificate request", subject=node_id)
    current = tables.pending()
    if member.role == "observer":
        tables.put_standing(node_id, request)  # It will delete its older keys.
    if current is not None and node_id in current.joiners:
        if current.phase == "collect" and current.requests.get(node_id) != request:
            tables.put_generation(replace(current, requests=_sorted({**current.requests, node_id: request})))
        return current.number
    if member.asleep_since == 0:
        raise rejected(
            "not-asleep",
            f"{member.name} is of the generation in force",
            subject=member.name,
            remedy="nothing to do: its links will come up",
        )
    check_key_accepted(member, time)
    number = _admit(tables, time, txid, node_id, "", request)
    current = tables.check_pending(number)
    tables.put_generation(replace(current, patient=False))  # another member that is down must not keep it out
    return number


def check_key_accepted(member: Member, time: int) -> None:
    """Raise `Rejected` when the member has been asleep for longer than `ASLEEP_MS`."""
    if member.asleep_since and time - member.asleep_since > ASLEEP_MS:
        raise rejected(
            "slept-too-long",
            f"{member.name} has missed the generations of more than {ASLEEP_MS // 86_400_000} days: "
            "its old key is not accepted any more",
            subject=member.name,
            remedy="remove it, invite it again and join with an empty data directory",
        )


def _rotate(tables: WritableClusterTables, time: int, txid: str, excluded: list[Value], patient: bool) -> Value:
    """Begin a generation that renews all certificates but those of `excluded` (node ids). Returns its number."""
    names = {node_id: tables.check_member(node_id).name for node_id in expect(excluded, (str,) * len(excluded))}
    if (other := tables.pending()) is not None:
        raise busy(other)
    current = start_generation(tables, time, txid, patient=patient)
    if names:
        current = exclude(tables, current, sorted(names))
    tables.put_generation(current)
    return current.number


def start_generation(tables: WritableClusterTables, time: int, txid: str, *, patient: bool) -> Generation:
    """Begin a generation of all members with a certificate that are awake, and of the observers with a standing
    request. Its numbers are taken, but the caller stores it.

    Raises `Rejected` when these members are too few to endorse it, since it would wait forever.
    """
    number, sequence, before = tables.read_number("last") + 1, tables.read_number("sequence") + 1, tables.active()
    awake = [each for each in tables.live_members() if each.generation and not each.asleep_since]
    members = [each.node_id for each in awake if each.role != "observer"]
    voters = tables.chain_voters()
    if voters and not is_endorsed(voters, members):
        asleep = [each for each in tables.live_members() if each.asleep_since and each.node_id in voters]
        raise endorsement_needed(asleep)
    for key, _ in tables.scan(GENERATION, stop=max(0, number - GENERATIONS).to_bytes(4, "big"), limit=GENERATIONS):
        if before is None or key != before.number.to_bytes(4, "big"):
            tables.delete(GENERATION, key)
    tables.put_number("pending", number)
    tables.put_number("last", number)
    tables.put_number("sequence", sequence)
    tables.delete(FACTS, b"amendment")
    requests = standing_requests(tables, time)
    return Generation(
        number, "collect", txid, sequence, sorted([*members, *requests]), time, patient, requests=requests
    )


def standing_requests(tables: ClusterTables, time: int) -> dict[str, bytes]:
    """Return the standing requests of the observers, except of those that have been asleep for `ASLEEP_MS`."""
    accepted = {
        each.node_id
        for each in tables.live_members()
        if each.role == "observer" and not (each.asleep_since and time - each.asleep_since > ASLEEP_MS)
    }
    return {node_id: request for node_id, request in tables.standing().items() if node_id in accepted}


def exclude(tables: ClusterTables, current: Generation, node_ids: Sequence[str]) -> Generation:
    """The generation without these members. Raises `Rejected` when the others are no quorum, or too few to endorse
    it."""
    members = [each for each in current.members if each not in node_ids]
    live = {each.node_id: each for each in tables.live_members()}
    voters = [each for each in live.values() if each.role == "voter" and each.node_id not in current.leaving]
    left = [each for each in members if live[each].role == "voter"]
    if len(left) < majority(len(voters)) or not is_endorsed(tables.chain_voters(), [*members, *current.leaving]):
        names = ", ".join(live[each].name for each in node_ids if each in live)
        raise rejected(
            "no-quorum-left",
            f"without {names} the generation would have {len(left)} of {len(voters)} voters",
            subject=str(current.number),
            remedy="start them; if they are lost for good, see: raftcluster recover",
        )
    excluded = sorted({*current.excluded, *(each for each in current.members if each in node_ids)})
    requests = {each: pem for each, pem in current.requests.items() if each not in node_ids}
    return replace(current, members=members, excluded=excluded, requests=requests)


def endorsement_needed(asleep: Sequence[Member]) -> Rejected:
    """The error when the next generation could not be endorsed without these members."""
    names = ", ".join(each.name for each in asleep)
    return rejected(
        "endorsement-needed",
        f"{names} asleep: the chain's next manifest needs more endorsements than are left without",
        subject=names,
        remedy="start it; if it is lost: raftcluster recover on one node, then join the others anew",
    )


def busy(current: Generation) -> Rejected:
    """The error when another generation is pending."""
    return rejected(
        "generation-under-way",
        f"generation {current.number} is in phase {current.phase}: one at a time",
        subject=str(current.number),
        remedy="try again when it is in force",
    )


def _csr(tables: WritableClusterTables, time: int, number: int, node_id: str, request: bytes) -> Value:
    """Store a member's certificate request. It may be replaced until the generation is minted."""
    current = tables.check_pending(number)
    if current.requests.get(node_id) == request:
        return None
    tables.check_member(node_id)
    if current.phase != "collect":
        raise rejected("minted-already", f"generation {number} is minted: requests come too late", subject=node_id)
    if node_id in current.joiners:
        raise rejected("joiner-bound", f"{node_id} joins with the request that its token is bound to", subject=node_id)
    if node_id not in current.members:
        raise rejected("no-part", f"{node_id} has no part in generation {number}", subject=node_id)
    if not 1 <= len(request) <= REQUEST_BYTES:
        raise rejected("malformed", "malformed certificate request", subject=node_id)
    tables.put_generation(replace(current, requests=_sorted({**current.requests, node_id: request})))
    return None


def _overdue(tables: WritableClusterTables, time: int, number: int) -> Value:
    """Exclude the members without a request after the deadline, or abort the generation. Returns whether it goes on."""
    current = tables.check_pending(number)
    if current.phase != "collect" or time - current.begun < COLLECT_MS:
        raise rejected("out-of-order", f"generation {number} is in phase {current.phase}, or not overdue")
    missing = [each for each in current.members if each not in current.requests]
    if not missing:
        return True
    names = ", ".join(sorted(each.name for each in tables.live_members() if each.node_id in missing))
    reason = f"{names} did not answer within {COLLECT_MS // 1000} s"
    if not current.patient:
        try:
            tables.put_generation(exclude(tables, current, missing))
        except Rejected as error:
            reason = f"{reason}, and {error.message}"
        else:
            return True
    abort_generation(tables, time, current, reason)
    return False


def _abort(tables: WritableClusterTables, time: int, number: int, reason: str) -> Value:
    """Abort a generation that is not minted yet."""
    current = tables.check_pending(number)
    if current.phase != "collect":
        raise rejected(
            "minted-already",
            f"generation {number} is in phase {current.phase}: it only goes forward from there",
            subject=str(number),
        )
    abort_generation(tables, time, current, reason)
    return None


def abort_generation(tables: WritableClusterTables, time: int, current: Generation, reason: str) -> None:
    """Abort a generation. Its joiners may use their tokens again."""
    for node_id, token_id in current.joiners.items():
        token = tables.invitation(token_id) if token_id else None
        if token is not None:
            tables.put_invitation(replace(token, used_by=None))
            tables.delete(MEMBERS, node_id.encode())
    tables.put_generation(replace(current, phase="aborted", requests={}, reason=reason[:1000]))
    tables.put_number("aborted", time)
    tables.delete(FACTS, b"pending")


def expected_manifest(
    known: ClusterFacts, newest: ManifestLink, live: Iterable[Member], current: Generation, pins: Mapping[str, bytes]
) -> Manifest:
    """The only valid manifest of this generation. `pins`: node id -> fingerprint of the key in its certificate."""
    voters = {each.node_id: pins[each.node_id] for each in live if each.role == "voter" and each.node_id in pins}
    position = (current.number, current.sequence, current.txid, newest.digest)
    return Manifest(MANIFEST, known.cluster_id, *position, dict(sorted(voters.items())))


def _minted(
    tables: WritableClusterTables,
    time: int,
    number: int,
    root: bytes,
    manifest: bytes,
    signature: bytes,
    issued: dict[str, Value],
) -> Value:
    """Store the minted hierarchy: root, manifest and its signature, and node id -> [request, certificate, pin].
    Accepted once."""
    current = tables.check_pending(number)
    if current.phase != "collect":
        raise rejected("minted-already", f"generation {number} is minted already", subject=str(number))
    if sorted(issued) != current.holders():
        raise rejected(
            "incomplete",
            f"generation {number} must have a certificate for every member, and for nobody else",
            subject=str(number),
        )
    if not 1 <= len(root) <= CERTIFICATE_BYTES or not 1 <= len(signature) <= CERTIFICATE_BYTES:
        raise rejected("malformed", "malformed root", subject=str(number))
    live = {member.node_id: member for member in tables.live_members()}
    certificates: dict[str, bytes] = {}
    pins: dict[str, bytes] = {}
    for node_id in sorted(issued):
        request, certificate, pin = expect(issued[node_id], (bytes, bytes, bytes))
        if request != current.requests.get(node_id):
            raise rejected("other-request", f"{node_id} has sent another request since", subject=node_id)
        if len(pin) != 32 or not 1 <= len(certificate) <= CERTIFICATE_BYTES:
            raise rejected("malformed", "malformed certificate", subject=node_id)
        certificates[node_id], pins[node_id] = certificate, pin
    known, newest = tables.facts(), tables.head()
    assert known is not None and newest is not None, "there was a genesis"
    if manifest != expected_manifest(known, newest, live.values(), current, pins).pack():
        raise rejected("other-manifest", f"the manifest is not the one of generation {number}", subject=str(number))
    for node_id, pin in pins.items():
        member = live[node_id]
        tables.put_member(replace(member, pins=[*member.pins[-1:], pin], generation=number))
    for node_id in current.excluded:
        if node_id in live and live[node_id].role == "voter":
            tables.put_member(replace(live[node_id], role="learner"))
    joiners = sorted(current.joiners)
    current = replace(current, phase="trust", root=root, manifest=manifest, signature=signature, minted=time)
    advance(tables, time, replace(current, certificates=certificates, trusted=joiners, switched=joiners))
    return None


def _trusted(tables: WritableClusterTables, time: int, number: int, node_id: str, endorsement: list[Value]) -> Value:
    """Note that a member trusts the new root. Voters of the previous manifest endorse the new one: [public key,
    signature]."""
    current = tables.check_pending(number)
    if node_id in current.trusted or node_id in current.endorsements:
        return None
    tables.check_member(node_id)
    if current.phase not in ("trust", "switch") or node_id not in [*current.holders(), *current.leaving]:
        raise rejected(
            "out-of-order",
            f"generation {number} is in phase {current.phase}: there is nothing to trust",
            subject=node_id,
        )
    if current.phase == "trust":
        check_endorsement(tables.chain_voters(), node_id, endorsement)
    if current.phase == "trust" and endorsement:  # later it is not needed any more
        current = replace(current, endorsements=_sorted({**current.endorsements, node_id: endorsement}))
    if node_id not in current.leaving:
        current = replace(current, trusted=sorted([*current.trusted, node_id]))
    advance(tables, time, current)
    return None


def _switch(tables: WritableClusterTables, time: int, number: int) -> Value:
    """Go on with a majority of endorsements, without waiting for members that are down."""
    current = tables.check_pending(number)
    if current.phase == "switch":
        return None
    if current.phase != "trust" or not is_endorsed(tables.chain_voters(), list(current.endorsements)):
        raise rejected(
            "out-of-order", f"generation {number} is in phase {current.phase} and not endorsed by a majority"
        )
    enter_switch(tables, time, current)
    return None


def _switched(tables: WritableClusterTables, time: int, number: int, node_id: str) -> Value:
    current = tables.check_pending(number)
    if node_id in current.switched:
        return None
    tables.check_member(node_id)
    if current.phase != "switch" or node_id not in current.trusted:
        raise rejected(
            "out-of-order",
            f"generation {number} is in phase {current.phase}: not every member trusts it",
            subject=node_id,
        )
    tables.put_generation(replace(current, switched=sorted([*current.switched, node_id])))
    return None


def _retire(tables: WritableClusterTables, time: int, number: int) -> Value:
    """Put the generation in force and delete its predecessor's certificates. Members that have not switched are asleep
    now."""
    before = tables.active()
    if before is not None and before.number == number:
        return None
    current = tables.check_pending(number)
    live = tables.live_members()
    awaited = awaited_members(tables, current)
    missing = sorted(each.name for each in live if each.node_id in awaited and each.node_id not in current.switched)
    voters = [each.node_id for each in live if each.role == "voter"]
    enough = is_endorsed(voters, current.switched) and time - current.switching >= RETIRE_MS
    if current.phase != "switch" or (missing and not enough):
        raise rejected(
            "not-switched",
            f"generation {number} is in phase {current.phase}; not switched: {', '.join(missing) or 'nobody'}",
            subject=str(number),
        )
    if before is not None:
        tables.put_generation(replace(before, phase="retired", requests={}, certificates={}))
    for member in live:
        awake = member.node_id in current.switched
        asleep_since = 0 if awake else member.asleep_since or time
        pins = member.pins[-1:] if awake or member.node_id not in current.certificates else member.pins
        tables.put_member(replace(member, pins=list(pins), asleep_since=asleep_since))
    tables.put_generation(replace(current, phase="active", requests={}, retired=time))
    tables.put_number("active", number)
    tables.delete(FACTS, b"pending")
    return None


def _awake(tables: WritableClusterTables, time: int, node_id: str) -> Value:
    """Note that a member that was too late to switch presents the generation in force now, so that the next one
    includes it."""
    member, current = tables.check_member(node_id), tables.active()
    if current is None or node_id not in current.certificates:
        raise rejected(
            "no-certificate", f"{member.name} has no certificate of the generation in force", subject=node_id
        )
    # A slow observer may report this when the next generation is minted. It needs the keys of both then.
    pins = member.pins if member.role == "observer" and member.generation > current.number else member.pins[-1:]
    tables.put_member(replace(member, pins=list(pins), asleep_since=0))
    return None


def awaited_members(tables: ClusterTables, current: Generation) -> set[str]:
    """Return the members that a generation waits for: all that take part, except for the observers."""
    return set(current.members) - tables.observers()


def advance(tables: WritableClusterTables, time: int, current: Generation) -> None:
    """Store the generation, and enter the phase `switch` once all members trust it and a majority has endorsed it.

    While a member is being removed with it, only the command `switch` does so: that member must not lead then.
    """
    if (
        current.phase == "trust"
        and not current.leaving
        and awaited_members(tables, current) <= set(current.trusted)
        and is_endorsed(tables.chain_voters(), list(current.endorsements))
    ):
        enter_switch(tables, time, current)
    else:
        tables.put_generation(current)


def enter_switch(tables: WritableClusterTables, time: int, current: Generation) -> None:
    """Append the manifest to the chain, and remove the members that were to endorse it before their removal."""
    tables.put_link(
        current.sequence,
        ManifestLink(current.manifest, current.root, current.signature, dict(current.endorsements)),
    )
    for node_id in current.leaving:
        row = tables.members().get(node_id)
        if row is not None and row.role != "removed":
            remove_member(tables, row)
    tables.put_generation(replace(current, phase="switch", switching=time))


def without(current: Generation, node_id: str) -> Generation:
    """The generation without a removed member."""
    return replace(
        current,
        members=[each for each in current.members if each != node_id],
        leaving=[each for each in current.leaving if each != node_id],
        joiners={each: token for each, token in current.joiners.items() if each != node_id},
        requests={each: pem for each, pem in current.requests.items() if each != node_id},
    )


def _sorted(items: Mapping[str, V]) -> dict[str, V]:
    """A copy in key order: equal contents have equal bytes on every node."""
    return dict(sorted(items.items()))


def remove_member(tables: WritableClusterTables, member: Member) -> None:
    """Remove a member: from this entry on no key of it is accepted. Forgets the oldest removed member beyond
    `REMOVED`."""
    removed = [each for each in tables.members().values() if each.role == "removed"]
    if len(removed) >= REMOVED:
        oldest = min(removed, key=lambda each: (each.joined_at, each.node_id))
        tables.delete(MEMBERS, oldest.node_id.encode())
    tables.put_member(replace(member, role="removed", pins=[]))
    store_reports(tables, tables.reported())  # a feature may have waited for this member only
    tables.delete(FACTS, b"amendment")  # it may name this member, which could not endorse the next link any more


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
