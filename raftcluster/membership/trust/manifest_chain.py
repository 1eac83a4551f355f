"""Offline verification of a chain of manifests, from a link that is known to be good to the newest one.

Errors are `Rejected` with a stable code:

    chain-unknown     the chain does not contain the known root or link
    chain-broken      a link does not follow from the previous one
    chain-unendorsed  a link is endorsed by less than a majority of the previous voters
    chain-forked      two different links have the same number; the message names the nodes that endorsed both
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise

from raftcluster.errors import Rejected
from raftcluster.membership.state.records import rejected
from raftcluster.membership.trust.manifests import Manifest, ManifestLink, endorsed, is_endorsed_by_survivor, majority
from raftcluster.transport.certificates import (
    certificate_hash,
    key_fingerprint,
    root_subject,
    verify_key,
    verify_manifest,
)

REMEDY = "ask for a new token and join again"


def first_of(links: Sequence[ManifestLink], root_hash: bytes) -> list[ManifestLink]:
    """Return the chain starting at the link whose root has `root_hash`, the hash given in a token.

    That root must have signed the link's manifest.
    """
    for position, link in enumerate(links):
        if link.root and certificate_hash(link.root) == root_hash:
            check_root(link)
            return list(links[position:])
    raise rejected("chain-unknown", "the chain of manifests has no such root", subject="chain", remedy=REMEDY)


def after(links: Sequence[ManifestLink], known: ManifestLink) -> list[ManifestLink]:
    """Return the chain starting at the link `known`.

    Raises `Rejected` with the code `chain-forked` if a different link has the same sequence number, or `chain-unknown`
    if no link has it.
    """
    ours = known.content()
    for position, link in enumerate(links):
        theirs = link.content()
        if theirs.sequence == ours.sequence:
            if link.digest == known.digest:
                return list(links[position:])
            raise _forked(known, link)
    raise rejected(
        "chain-unknown",
        f"the chain of manifests does not contain number {ours.sequence}, the last one that this node knows",
        subject="chain",
        remedy=REMEDY,
    )


def verify(links: Sequence[ManifestLink], *, cluster_id: str = "") -> Manifest:
    """Verify a chain whose first link is known to be good, and return its newest manifest.

    The dates of the roots are not checked.
    """
    if not links:
        raise rejected("chain-unknown", "the chain of manifests is empty", subject="chain", remedy=REMEDY)
    first = links[0].content()
    if cluster_id and first.cluster_id != cluster_id:
        raise _broken(first, f"belongs to cluster {first.cluster_id}, not to {cluster_id}")
    for previous_link, link in pairwise(links):
        _check_succession(previous_link, link)
    return links[-1].content()


def signers(manifest: Manifest, statement: bytes, signatures: Mapping[str, Sequence[bytes]]) -> list[str]:
    """Return the manifest's voters whose signatures of the statement are valid."""
    node_ids = []
    for node_id, (public, signature) in sorted(signatures.items()):
        if manifest.voters.get(node_id) == key_fingerprint(public):
            try:
                verify_key(public, statement, signature)
            except Rejected:
                continue
            node_ids.append(node_id)
    return node_ids


def endorsers(link: ManifestLink, known: Manifest) -> list[str]:
    """Return the voters of the manifest `known` that have validly endorsed `link`."""
    return signers(known, endorsed(link.digest), link.endorsements)


def _check_succession(previous_link: ManifestLink, link: ManifestLink) -> None:
    """Raise `Rejected` unless `link` follows the previous link, and enough of that link's voters endorse it."""
    previous = previous_link.content()
    manifest = link.content()
    if manifest.cluster_id != previous.cluster_id:
        raise _broken(manifest, f"belongs to cluster {manifest.cluster_id}")
    if manifest.previous != previous_link.digest or manifest.sequence <= previous.sequence:
        raise _broken(manifest, f"does not follow number {previous.sequence}")
    # A link with a root starts a later generation. One without is an amendment within the same generation.
    if link.root:
        if manifest.generation <= previous.generation:
            raise _broken(manifest, f"has a root of generation {manifest.generation} after {previous.generation}")
        check_root(link)
    elif manifest.generation != previous.generation:
        raise _broken(manifest, "amends another generation")
    endorser_ids = endorsers(link, previous)
    needed = majority(len(previous.voters))
    drops_partner = bool(link.root) and is_endorsed_by_survivor(previous.voters, manifest.voters, endorser_ids)
    if len(endorser_ids) < needed and not drops_partner:
        raise rejected(
            "chain-unendorsed",
            f"generation {manifest.generation} is endorsed by {len(endorser_ids)} of {len(previous.voters)} previous "
            f"voters, but {needed} are needed",
            subject="chain",
            remedy=REMEDY,
        )


def check_root(link: ManifestLink) -> None:
    """Check that the link's root belongs to the link's generation, and that it signed the link's manifest.

    Raises `Rejected` with the code `chain-broken` if not.
    """
    manifest = link.content()
    try:
        subject = root_subject(link.root)
        verify_manifest(link.root, link.manifest, link.signature)
    except Rejected as error:
        raise _broken(manifest, f"is not signed by its root: {error.message}") from error
    if subject != (manifest.cluster_id, manifest.generation):
        raise _broken(manifest, f"has a root of cluster {subject[0]}, generation {subject[1]}")


def _forked(one: ManifestLink, other: ManifestLink) -> Rejected:
    both = sorted(set(one.endorsements) & set(other.endorsements))
    number = one.content().sequence
    return rejected(
        "chain-forked",
        f"there are two manifests with the number {number}; both are endorsed by: {', '.join(both) or 'no node'}",
        subject="chain",
        remedy="one of the two clusters is not yours: trust neither until you know which",
    )


def _broken(manifest: Manifest, why: str) -> Rejected:
    return rejected(
        "chain-broken", f"manifest number {manifest.sequence} {why}", subject="chain", remedy="ask another member"
    )
