"""Manifests, which name a generation's voters and form a chain that proves the succession of roots offline.

A root's key is deleted at the start of its generation, so it cannot sign the next root. Instead:

* the *manifest* of a generation is signed with its root's key, inside the child process that mints the generation, so
  that each root has only one manifest;
* a majority of the voters named by the **previous** link endorse the manifest with their node keys. The one exception
  is a manifest that drops one of two voters (`is_endorsed_by_survivor`).

A link without a root is an *amendment*: the same generation with different voters. Without amendments, a cluster that
has grown could no longer replace its roots once its original members were gone. `manifest_chain` verifies a chain.
"""

import hashlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError
from raftcluster.membership.state.records import TableRow

MANIFEST: Final = "raftcluster-manifest-v1"
ENDORSEMENT: Final = "raftcluster-endorsement-v1"
LINK: Final = "raftcluster-link-v1"


@dataclass(frozen=True, slots=True)
class Manifest(TableRow):
    """The content that a root signs and the previous voters endorse."""

    _NOUN = "manifest"

    context: str
    """Always `MANIFEST`."""
    cluster_id: str
    generation: int
    sequence: int
    """Sequence number in the chain, greater than all earlier ones. A node endorses only one manifest per number."""
    txid: str
    previous: bytes
    """Hash of the previous link. Empty in the first manifest."""
    voters: Mapping[str, bytes]
    """The SHA-256 of each voter's public key in this generation. Keyed by node id, in sorted order."""

    @classmethod
    def read(cls, data: bytes) -> Self:
        """Parse and check a manifest. Raises `FrameError`."""
        manifest = cls.unpack(data)
        if (
            not _has_types(manifest.values(), (str, str, int, int, str, bytes, dict))
            or manifest.context != MANIFEST
            or not all(_has_types([node_id, pin], (str, bytes)) for node_id, pin in manifest.voters.items())
        ):
            raise FrameError("not a manifest", subject="manifest")
        return manifest


@dataclass(frozen=True, slots=True)
class ManifestLink(TableRow):
    """One link of the manifest chain, as stored and sent. It contains nothing secret."""

    _NOUN = "link"

    manifest: bytes
    root: bytes
    """The generation's root certificate (PEM). Empty in an amendment."""
    signature: bytes
    """The root's signature of the manifest. Empty in an amendment."""
    endorsements: Mapping[str, Sequence[bytes]]
    """[public key (DER), signature] from voters of the previous link, by node id."""

    @classmethod
    def read(cls, data: bytes) -> Self:
        """Parse and check a link. Raises `FrameError`."""
        return cls.check(unpack(data))

    @classmethod
    def check(cls, values: Value) -> Self:
        """Build a link from a list of its fields. Raises `FrameError` if any has the wrong type."""
        link = cls.of(values)
        if not _has_types(link.values(), (bytes, bytes, bytes, dict)) or not are_signatures(link.endorsements):
            raise FrameError("not a link of a chain of manifests", subject="chain")
        return link

    @property
    def digest(self) -> bytes:
        """The hash of the manifest and the root, which the voters endorse and the next manifest refers to."""
        return link_digest(self.manifest, self.root)

    def content(self) -> Manifest:
        """Return the parsed manifest. Raises `FrameError`."""
        return Manifest.read(self.manifest)


def link_digest(manifest: bytes, root: bytes) -> bytes:
    """Return the `ManifestLink.digest` of the link that will have this manifest and root."""
    return hashlib.sha256(pack([LINK, manifest, root])).digest()


def endorsed(digest: bytes) -> bytes:
    """Return the bytes that an endorsement signs."""
    return pack([ENDORSEMENT, digest])


def majority(voters: int) -> int:
    """Return the smallest majority of the given number of voters: 1 of 1, 2 of 2, 2 of 3."""
    return voters // 2 + 1


def is_endorsed(voters: Collection[str], endorsers: Collection[str]) -> bool:
    """Return True if a majority of `voters` is among `endorsers`."""
    return len(set(voters) & set(endorsers)) >= majority(len(voters))


def is_endorsed_by_survivor(voters: Collection[str], next_voters: Collection[str], endorsers: Collection[str]) -> bool:
    """Return True if a manifest keeps one of two `voters`, names no other, and that voter is among `endorsers`.

    That is enough, or a partner that was switched off could never be removed. The two voters cannot drop each other,
    because a node endorses only what is committed, and a voter commits alone only after its partner has lost its vote.
    Nor does a thief gain by it: a node that still knows both voters would link with the stolen key anyway.
    """
    return len(voters) == 2 and len(next_voters) == 1 and set(next_voters) <= set(voters) & set(endorsers)


def are_signatures(signatures: Mapping[Value, Value]) -> bool:
    """Return True if `signatures` has the form {node id: [public key, signature]}. Nothing is verified."""
    return all(isinstance(node_id, str) and _has_types(pair, (bytes, bytes)) for node_id, pair in signatures.items())


def _has_types(values: Value, kinds: tuple[type, ...]) -> bool:
    """Return True if `values` is a list whose items have exactly the types in `kinds`."""
    return isinstance(values, list) and len(values) == len(kinds) and all(map(_has_type, values, kinds, strict=True))


def _has_type(value: Value, kind: type) -> bool:
    """Return True if `value` has type `kind`. Bools and negative ints never match, since the ints here are counts."""
    is_negative = isinstance(value, int) and value < 0
    return isinstance(value, kind) and not isinstance(value, bool) and not is_negative
