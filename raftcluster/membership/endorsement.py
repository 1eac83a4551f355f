"""Endorsement: verification of a minted generation, or of an amendment, before this node trusts and signs it.

Thread: the reconciler's. Raises `Rejected` with the code `bad-generation` when the tables contradict themselves, which
no leader of this version causes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.membership.generations import expected_manifest
from raftcluster.membership.keystore import Keystore
from raftcluster.membership.manifests import Manifest, link_digest
from raftcluster.membership.records import Generation, rejected
from raftcluster.membership.tables import ClusterView
from raftcluster.transport.certificates import (
    fingerprint,
    request_fingerprint,
    root_subject,
    verify_leaf,
    verify_manifest,
)


def manifest(view: ClusterView, requests: Mapping[str, bytes]) -> bytes:
    """The manifest that the root of the pending generation has to sign, if it certifies these requests."""
    return _expected(view, {node_id: request_fingerprint(pem) for node_id, pem in requests.items()}).pack()


def endorse_generation(view: ClusterView, node_id: str, keystore: Keystore) -> list[Value]:
    """Verify the pending generation and endorse it: [public key, signature].

    Empty when this node is no voter of the previous manifest, or the generation is endorsed already.
    """
    coming = view.pending
    assert coming is not None and view.active is not None and view.head is not None, "there is a generation to trust"
    _verify(view, coming)
    if coming.phase != "trust" or node_id not in view.head.content().voters:
        return []
    return [*keystore.endorse(coming.sequence, link_digest(coming.manifest, coming.root), view.active.number)]


def endorse_amendment(view: ClusterView, keystore: Keystore) -> list[Value]:
    """Verify the pending amendment and endorse it: [public key, signature]."""
    change = view.amendment
    assert change is not None and view.head is not None and view.active is not None, "there is one to endorse"
    wanted, known = Manifest.read(change.manifest), view.head.content()
    live = view.live()
    if wanted.previous != view.head.digest or wanted.generation != known.generation:
        raise _bad("the amendment does not follow the chain's newest manifest")
    for each, pin in wanted.voters.items():
        if known.voters.get(each) != pin and (each not in live or pin not in live[each].pins):
            raise _bad(f"the amendment names {each}, which is no member with that key")
    return [*keystore.endorse(change.sequence, link_digest(change.manifest, b""), view.active.number)]


def _verify(view: ClusterView, coming: Generation) -> None:
    assert view.facts is not None
    pins = {each: fingerprint(pem) for each, pem in coming.certificates.items()}
    if coming.manifest != _expected(view, pins).pack():
        raise _bad(f"the manifest of generation {coming.number} is not what follows from the members")
    try:
        subject = root_subject(coming.root)
        verify_manifest(coming.root, coming.manifest, coming.signature)
        named = {
            each: verify_leaf(pem, coming.root, check_dates=False).node_id for each, pem in coming.certificates.items()
        }
    except Rejected as error:
        raise _bad(f"generation {coming.number}: {error.message}") from error
    if subject != (view.facts.cluster_id, coming.number):
        raise _bad(f"the root of generation {coming.number} is another one's")
    live = view.live()
    for each, pin in pins.items():
        if named[each] != each:
            raise _bad(f"the certificate of {each} names another node")
        if each in live and pin not in live[each].pins:
            raise _bad(f"{each} is not known by the key that its certificate is for")


def _expected(view: ClusterView, pins: Mapping[str, bytes]) -> Manifest:
    assert view.facts is not None and view.head is not None and view.pending is not None
    coming = view.pending
    if coming.phase not in ("collect", "trust"):
        return Manifest.read(coming.manifest)  # a majority has endorsed it: it is in the chain
    # Voters that were removed after the minting still count for the manifest.
    named = Manifest.read(coming.manifest).voters if coming.phase == "trust" else {}
    removed = [each for each in view.members.values() if each.role == "removed" and each.node_id in named]
    voters = [*view.live().values(), *(replace(each, role="voter") for each in removed)]
    return expected_manifest(view.facts, view.head, voters, coming, pins)


def _bad(why: str) -> Rejected:
    return rejected("bad-generation", why, subject="manifest", remedy="verify the cluster: raftcluster certs verify")
