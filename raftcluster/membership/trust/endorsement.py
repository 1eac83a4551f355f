"""Verification of a minted generation or an amendment before this node trusts and signs it.

These functions run on the reconciler's thread. They raise `Rejected` with the code `bad-generation` if the tables are
inconsistent, which no leader of this version can cause.
"""

from collections.abc import Mapping
from dataclasses import replace

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.membership.state.records import Generation, rejected
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.generations import expected_manifest
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.manifests import Manifest, link_digest
from raftcluster.transport.certificates import (
    fingerprint,
    request_fingerprint,
    root_subject,
    verify_leaf,
    verify_manifest,
)


def manifest(view: ClusterView, requests: Mapping[str, bytes]) -> bytes:
    """Return the manifest that the pending generation's root must sign if it certifies `requests`."""
    return _expected(view, {node_id: request_fingerprint(pem) for node_id, pem in requests.items()}).pack()


def endorse_generation(view: ClusterView, node_id: str, keystore: Keystore) -> list[Value]:
    """Verify the pending generation, and return this node's endorsement as [public key, signature].

    The list is empty if this node is not a voter in the previous manifest, or if the generation is already past the
    `trust` phase.
    """
    pending = view.pending
    assert pending is not None and view.active is not None and view.head is not None, "there is a generation to trust"
    _verify(view, pending)
    if pending.phase != "trust" or node_id not in view.chain_voters():
        return []
    return [*keystore.endorse(pending.sequence, link_digest(pending.manifest, pending.root), view.active.number)]


def endorse_amendment(view: ClusterView, keystore: Keystore) -> list[Value]:
    """Verify the pending amendment, and return this node's endorsement as [public key, signature]."""
    amendment = view.amendment
    assert amendment is not None and view.head is not None and view.active is not None, "there is one to endorse"
    wanted = Manifest.read(amendment.manifest)
    previous = view.head.content()
    live = view.live()
    if wanted.previous != view.head.digest or wanted.generation != previous.generation:
        raise _bad("the amendment does not follow the chain's newest manifest")
    for node_id, pin in wanted.voters.items():
        is_named_already = previous.voters.get(node_id) == pin
        is_members_key = node_id in live and pin in live[node_id].pins
        if not is_named_already and not is_members_key:
            raise _bad(f"the amendment names {node_id}, which is not a member with that key")
    return [*keystore.endorse(amendment.sequence, link_digest(amendment.manifest, b""), view.active.number)]


def _verify(view: ClusterView, pending: Generation) -> None:
    """Raise `Rejected` unless the manifest, the root, the certificates and the members' rows agree with each other."""
    assert view.info is not None
    pins = {node_id: fingerprint(pem) for node_id, pem in pending.certificates.items()}
    if pending.manifest != _expected(view, pins).pack():
        raise _bad(f"the manifest of generation {pending.number} does not match the members")
    try:
        subject = root_subject(pending.root)
        verify_manifest(pending.root, pending.manifest, pending.signature)
        subject_ids = {
            node_id: verify_leaf(pem, pending.root, check_dates=False).node_id
            for node_id, pem in pending.certificates.items()
        }
    except Rejected as error:
        raise _bad(f"generation {pending.number}: {error.message}") from error
    if subject != (view.info.cluster_id, pending.number):
        raise _bad(f"the root of generation {pending.number} is for another cluster or generation")
    live = view.live()
    for node_id, pin in pins.items():
        if subject_ids[node_id] != node_id:
            raise _bad(f"the certificate of {node_id} names another node")
        if node_id in live and pin not in live[node_id].pins:
            raise _bad(f"the certificate of {node_id} is for a key that is not registered for it")


def _expected(view: ClusterView, pins: Mapping[str, bytes]) -> Manifest:
    """Return the manifest that the pending generation must have, given its key fingerprints (`pins`) by node id."""
    assert view.info is not None and view.head is not None and view.pending is not None
    pending = view.pending
    if pending.phase not in ("collect", "trust"):
        # A majority has endorsed the manifest, and it is already in the chain.
        return Manifest.read(pending.manifest)
    # Voters that were removed after the minting still count for the manifest.
    named = Manifest.read(pending.manifest).voters if pending.phase == "trust" else {}
    removed = [member for member in view.members.values() if member.role == "removed" and member.node_id in named]
    voters = [*view.live().values(), *(replace(member, role="voter") for member in removed)]
    return expected_manifest(view.info, view.head, voters, pending, pins)


def _bad(why: str) -> Rejected:
    return rejected("bad-generation", why, subject="manifest", remedy="verify the cluster: raftcluster certs verify")
