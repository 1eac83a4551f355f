"""Rows of the tables of `cluster`. They are replicated, so they hold no private key and no token's secret."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final, Literal, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError, Rejected

Role = Literal["learner", "voter", "observer", "removed"]
"""A learner is on its way to a vote, or from one. An observer never votes: see `roles`."""
Phase = Literal["collect", "trust", "switch", "active", "retired", "aborted"]
"""A generation is in one of these phases. `generations` describes the steps between them.

In `collect` the members send certificate requests. In `trust` it is minted, and the members come to trust its root. In
`switch` they begin to present its certificates. An `active` generation is in force. A `retired` one has been replaced,
and its certificates are deleted. An `aborted` one has ended before it was minted.
"""

SCHEMA: Final = 1
"""This is the version of all built-in tables together. All members have the same."""


class TableRow:
    """Is the base of the dataclasses that are stored as the list of their fields, in order."""

    __match_args__: ClassVar[tuple[str, ...]]
    NOUN: ClassVar[str]
    """Rejections call the row by this name. They are replicated, so it stays when the class is renamed."""

    def pack(self) -> bytes:
        """Return the row as it is stored."""
        return pack(self.values())

    def values(self) -> list[Value]:
        """Return the values of the fields, in order."""
        return [getattr(self, name) for name in self.__match_args__]

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        """Return the row that `pack` has made these bytes of. Raises `FrameError`."""
        return cls.of(unpack(data))

    @classmethod
    def of(cls, values: Value) -> Self:
        """Return the row whose fields have these values. Raises `FrameError` if their number is wrong."""
        if not isinstance(values, list) or len(values) != len(cls.__match_args__):
            raise FrameError(f"not a {cls.NOUN}", subject=cls.NOUN)
        return cls(*values)


@dataclass(frozen=True, slots=True)
class Member(TableRow):
    """Describes a member, or a removed one."""

    NOUN = "member"

    node_id: str
    """This UUID is also in the certificate's subject alternative name. It stays when the name or the address changes.
    """
    name: str
    host: str
    port: int
    role: Role
    pins: Sequence[bytes]
    """These are the fingerprints of the keys with which it may link. Without one, it has no links.

    While a generation is being introduced, the member has its former key's and, from the minting on, its new key's.
    """
    generation: int
    """This is the newest generation of which it has a certificate, or 0 before its first."""
    product: str
    joined_at: int
    """This is in milliseconds of cluster time."""
    asleep_since: int = 0
    """At this cluster time, in milliseconds, a generation has come into force without it. It is 0 while it is awake."""


@dataclass(frozen=True, slots=True)
class Invitation(TableRow):
    """The public half of a token."""

    NOUN = "invitation"

    token_id: str
    public_key: bytes
    """This key verifies the joiner's proof. It is derived from the token's secret."""
    name: str
    expires: int
    """This is in milliseconds of cluster time."""
    used_by: bytes | None
    """Once the token is used, this is the hash of the joiner's certificate request."""
    revoked: bool
    addresses: Sequence[str]
    """The members' firewall rules admit these addresses of the host. If there are none, its name is resolved."""


@dataclass(frozen=True, slots=True)
class Generation(TableRow):
    """Holds one root with its certificates, and the cluster's progress in introducing them."""

    NOUN = "generation"

    number: int
    phase: Phase
    txid: str
    sequence: int
    """This is the number of its manifest in the chain."""
    members: Sequence[str]
    """These members take part, beside the `joiners`. Those that are `excluded` or `leaving` are not among them."""
    begun: int
    """It has begun at this cluster time. All times here are milliseconds, and 0 for a step that is still to come."""
    patient: bool = True
    """If a request is missing at the deadline, a patient generation is aborted. Any other excludes that member."""
    joiners: Mapping[str, str] = field(default_factory=dict)
    """This maps each joiner's id to the id of its token, or to "" for a member that is readmitted."""
    leaving: Sequence[str] = field(default_factory=list)
    """These members have to endorse it, and are removed when it enters the phase `switch`."""
    excluded: Sequence[str] = field(default_factory=list)
    """These members get no certificate, because their requests were late or they were left out on purpose."""
    requests: Mapping[str, bytes] = field(default_factory=dict)
    """This maps each node id to its certificate request (PEM)."""
    root: bytes = b""
    """This is the root certificate (PEM). It is empty until the generation is minted."""
    manifest: bytes = b""
    signature: bytes = b""
    """This is the root's signature of the manifest."""
    certificates: Mapping[str, bytes] = field(default_factory=dict)
    trusted: Sequence[str] = field(default_factory=list)
    endorsements: Mapping[str, Sequence[bytes]] = field(default_factory=dict)
    """This maps the ids of the voters that have endorsed it to [public key, signature]. See `manifests`."""
    switched: Sequence[str] = field(default_factory=list)
    minted: int = 0
    switching: int = 0
    retired: int = 0
    """At this time it has come into force, and its predecessor was retired."""
    reason: str = ""
    """This says why it was aborted."""

    def holders(self) -> list[str]:
        """Return the ids of the nodes that have, or will have, a certificate of it, in sorted order."""
        return sorted([*self.members, *self.joiners])


@dataclass(frozen=True, slots=True)
class Amendment(TableRow):
    """A pending change of the chain's voters without a new hierarchy: see `promotion`."""

    NOUN = "amendment"

    sequence: int
    manifest: bytes
    voters: Sequence[str]
    endorsements: Mapping[str, Sequence[bytes]]


@dataclass(frozen=True, slots=True)
class ClusterFacts(TableRow):
    """The cluster's identity. After genesis only the product can be renamed."""

    NOUN = "facts"

    cluster_id: str
    name: str
    lab: bool
    product: str
    schema: int
    realm: str
    founder: str
    """This is the node id of the first member, which is the only voter at the log's beginning."""


@dataclass(frozen=True, slots=True)
class Destruction(TableRow):
    """The decision to destroy the cluster."""

    NOUN = "destruction"

    event_id: str
    reason: str
    at: int
    """This is in milliseconds of cluster time."""
    recorded: Sequence[str]
    """These nodes have the tombstone in their archive."""
    signatures: Mapping[str, Sequence[bytes]]
    """This maps a node id to [public key (DER), signature of the tombstone's statement]. They are not verified."""
    keep_software: bool = False
    """True if the software that `push` has installed stays on the hosts."""


def product_name(product: str) -> str:
    """Return the name without the version: `mail-gateway` for `mail-gateway/4.2`. All members have the same name."""
    return product.partition("/")[0]


def differences(facts: ClusterFacts, product: str, schema: int, realm: str) -> list[str]:
    """Return the reasons why a node with these properties cannot join the cluster."""
    reasons = []
    wanted = product_name(facts.product)
    if product_name(product) != wanted:
        reasons.append(
            f"product: the cluster runs {facts.product!a}, this node {product!a}; any version of {wanted!a} may join"
        )
    if schema != facts.schema:
        reasons.append(
            f"schema: the cluster's tables have version {facts.schema}, this node's {schema}; "
            f"only version {facts.schema} may join"
        )
    if realm != facts.realm:
        reasons.append(
            f"trust realm: the cluster belongs to {facts.realm!a}, this node to {realm!a}; one cluster, one realm"
        )
    return reasons


def rejected(code: str, message: str, *, subject: str = "", remedy: str = "") -> Rejected:
    """Return a `Rejected` with a stable code of its own."""
    error = Rejected(message, subject=subject, remedy=remedy)
    error.code = code
    return error
