"""Offline verification of a chain of manifests, from a link that is known to be good to the newest one.

Errors are `Rejected` with a stable code:

    chain-unknown     the chain does not contain the known root or link
    chain-broken      a link does not follow from the previous one
    chain-unendorsed  a link is endorsed by less than a majority of the previous voters
    chain-forked      there are two different links with one number; names the nodes that have endorsed both
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from raftcluster.errors import FrameError, Rejected
from raftcluster.membership.manifests import Manifest, ManifestLink, endorsed, majority
from raftcluster.membership.records import rejected
from raftcluster.transport.certificates import (
    certificate_hash,
    key_fingerprint,
    root_subject,
    verify_key,
    verify_manifest,
)

REMEDY = "ask for a new token and join again"


def first_of(links: Sequence[ManifestLink], root_hash: bytes) -> list[ManifestLink]:
    """The chain from the link whose root has this hash, as a token names it. That root must have signed the link's
    manifest."""
    for position, link in enumerate(links):
        if link.root and certificate_hash(link.root) == root_hash:
            check_root(link)
            return list(links[position:])
    raise rejected("chain-unknown", "the chain of manifests has no such root", subject="chain", remedy=REMEDY)


def after(links: Sequence[ManifestLink], known: ManifestLink) -> list[ManifestLink]:
    """The chain from the link `known` on. Raises `chain-forked` when it has another link with that number."""
    ours = known.content()
    for position, link in enumerate(links):
        theirs = link.content()
        if theirs.sequence == ours.sequence:
            if link.digest == known.digest:
                return list(links[position:])
            raise _forked(known, link)
    raise rejected(
        "chain-unknown",
        f"the chain of manifests does not hold number {ours.sequence}, the last one that is known here",
        subject="chain",
        remedy=REMEDY,
    )


def verify(links: Sequence[ManifestLink], *, cluster_id: str = "") -> Manifest:
    """Verify a chain whose first link is known to be good, and return its newest manifest. Dates of roots are not
    checked."""
    if not links:
        raise rejected("chain-unknown", "an empty chain of manifests", subject="chain", remedy=REMEDY)
    before, manifest = links[0], links[0].content()
    if cluster_id and manifest.cluster_id != cluster_id:
        raise _broken(manifest, f"is of cluster {manifest.cluster_id}, not of {cluster_id}")
    for link in links[1:]:
        current = link.content()
        _check_succession(before, manifest, link, current)
        before, manifest = link, current
    return manifest


def signers(manifest: Manifest, statement: bytes, signatures: Mapping[str, Sequence[bytes]]) -> list[str]:
    """The manifest's voters whose signatures of the statement are valid."""
    found = []
    for node_id, (public, given) in sorted(signatures.items()):
        if manifest.voters.get(node_id) == key_fingerprint(public):
            try:
                verify_key(public, statement, given)
            except Rejected:
                continue
            found.append(node_id)
    return found


def endorsers(link: ManifestLink, known: Manifest) -> list[str]:
    """The voters of `known` whose endorsements of the link are valid."""
    return signers(known, endorsed(link.digest), link.endorsements)


def _check_succession(before: ManifestLink, known: Manifest, link: ManifestLink, current: Manifest) -> None:
    if current.cluster_id != known.cluster_id:
        raise _broken(current, f"is of cluster {current.cluster_id}")
    if current.previous != before.digest or current.sequence <= known.sequence:
        raise _broken(current, f"does not follow number {known.sequence}")
    if link.root:
        if current.generation <= known.generation:
            raise _broken(current, f"has a root of generation {current.generation} after {known.generation}")
        check_root(link)
    elif current.generation != known.generation:
        raise _broken(current, "amends another generation")
    found, needed = endorsers(link, known), majority(len(known.voters))
    if len(found) < needed:
        raise rejected(
            "chain-unendorsed",
            f"generation {current.generation} is endorsed by {len(found)} of {len(known.voters)} voters before it, "
            f"{needed} are needed",
            subject="chain",
            remedy=REMEDY,
        )


def check_root(link: ManifestLink) -> None:
    """Raise `chain-broken` unless the root is of the link's generation and has signed its manifest."""
    manifest = link.content()
    try:
        subject = root_subject(link.root)
        verify_manifest(link.root, link.manifest, link.signature)
    except FrameError:
        raise
    except Rejected as error:
        raise _broken(manifest, f"is not signed by its root: {error.message}") from error
    if subject != (manifest.cluster_id, manifest.generation):
        raise _broken(manifest, f"has a root of cluster {subject[0]}, generation {subject[1]}")


def _forked(one: ManifestLink, other: ManifestLink) -> Rejected:
    both = sorted(set(one.endorsements) & set(other.endorsements))
    number = one.content().sequence
    return rejected(
        "chain-forked",
        f"there are two manifests number {number}; both are endorsed by: {', '.join(both) or 'no node'}",
        subject="chain",
        remedy="one of the two clusters is not yours: trust neither before you know which",
    )


def _broken(manifest: Manifest, why: str) -> Rejected:
    return rejected(
        "chain-broken", f"manifest number {manifest.sequence} {why}", subject="chain", remedy="ask another member"
    )
