"""Row types of the `cluster` state machine. Rows are replicated, so they contain no private keys or token secrets."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final, Literal, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError
from raftcluster.internal.machines.machine_parts import rejected as rejected

Role = Literal["learner", "voter", "observer", "removed"]
"""A member's role. A learner is about to gain or lose its vote. An observer never votes (see `changes.roles`)."""
Phase = Literal["collect", "trust", "switch", "active", "retired", "aborted"]
"""The phase of a generation. `trust.generations` describes the transitions.

In `collect`, the members send certificate requests. In `trust`, the generation has been minted and the members add its
root to their trusted roots. In `switch`, they start presenting its certificates. An `active` generation is in force. A
`retired` one has been replaced, and its certificates are deleted. An `aborted` one ended before it was minted.
"""

SCHEMA: Final = 1
"""Schema version of the built-in tables as a whole. It is the same on all members."""


class TableRow:
    """Base class for dataclasses that are stored as a list of their fields, in order."""

    __match_args__: ClassVar[tuple[str, ...]]
    _NOUN: ClassVar[str]
    """What the row type is called in error messages.

    Those messages are part of replicated results, so this name must stay the same if the class is renamed.
    """

    def pack(self) -> bytes:
        """Serialize the row for storage."""
        return pack(self.values())

    def values(self) -> list[Value]:
        """Return the values of the fields, in order."""
        return [getattr(self, name) for name in self.__match_args__]

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        """Deserialize a row from the output of `pack`. Raises `FrameError`."""
        return cls.of(unpack(data))

    @classmethod
    def of(cls, values: Value) -> Self:
        """Build a row from a list of its field values. Raises `FrameError` if the number of values is wrong."""
        if not isinstance(values, list) or len(values) != len(cls.__match_args__):
            raise FrameError(f"not a {cls._NOUN}", subject=cls._NOUN)
        return cls(*values)


@dataclass(frozen=True, slots=True)
class Member(TableRow):
    """A current or removed member of the cluster."""

    _NOUN = "member"

    node_id: str
    """A UUID, also found in the certificate's subject alternative name. It survives name and address changes."""
    name: str
    host: str
    port: int
    role: Role
    pins: Sequence[bytes]
    """Fingerprints of the keys with which the member may link. A member without any has no links.

    During a rollout, this lists the member's old key and, once the new generation is minted, also its new key.
    """
    generation: int
    """The newest generation in which the member has a certificate, or 0 before its first."""
    product: str
    joined_at: int
    """Cluster time at which the member joined, in milliseconds."""
    asleep_since: int = 0
    """Cluster time in milliseconds at which this member first missed a certificate generation.

    It is 0 for a member that has not missed one, or has since caught up with the generation in force.
    """


@dataclass(frozen=True, slots=True)
class Invitation(TableRow):
    """The cluster's record of a join token. It has the token's public key, but not its secret."""

    _NOUN = "invitation"

    token_id: str
    public_key: bytes
    """The key that verifies the joiner's proof, derived from the token's secret."""
    name: str
    expires: int
    """Cluster time at which the token expires, in milliseconds."""
    used_by: bytes | None
    """Hash of the joiner's certificate request, or None while the token is unused."""
    revoked: bool
    addresses: Sequence[str]
    """The host's addresses that the members' firewall rules admit. If empty, the host's name is resolved instead."""

    def is_dead(self, time: int) -> bool:
        """Return True if no host has joined with this token, and none can any more. So no joiner will ask again."""
        return self.used_by is None and (self.revoked or self.expires < time)


@dataclass(frozen=True, slots=True)
class Generation(TableRow):
    """One root with its member certificates, and the cluster's progress in rolling them out."""

    _NOUN = "generation"

    number: int
    phase: Phase
    txid: str
    sequence: int
    """Sequence number of the generation's manifest in the chain."""
    members: Sequence[str]
    """Ids of the participating members, not counting `joiners` or those that are `excluded` or `leaving`."""
    begun: int
    """Cluster time at which the generation started, in milliseconds.

    `minted`, `switching` and `retired` use the same unit, and are 0 until the generation reaches that step.
    """
    patient: bool = True
    """Whether a certificate request that is still missing at the deadline aborts the generation.

    If False, the late members are excluded instead, provided that enough members remain.
    """
    joiners: Mapping[str, str] = field(default_factory=dict)
    """Each joiner's token id by node id, or "" for a member that is being readmitted."""
    leaving: Sequence[str] = field(default_factory=list)
    """Members that must endorse the generation, and are removed when it enters the `switch` phase."""
    excluded: Sequence[str] = field(default_factory=list)
    """Members that get no certificate, because their requests were late or they were deliberately left out."""
    requests: Mapping[str, bytes] = field(default_factory=dict)
    """Certificate requests (PEM) by node id."""
    root: bytes = b""
    """The root certificate (PEM). Empty until the generation is minted."""
    manifest: bytes = b""
    signature: bytes = b""
    """The root's signature of the manifest."""
    certificates: Mapping[str, bytes] = field(default_factory=dict)
    trusted: Sequence[str] = field(default_factory=list)
    endorsements: Mapping[str, Sequence[bytes]] = field(default_factory=dict)
    """[public key, signature] from each voter that endorsed the generation, by node id (see `trust.manifests`)."""
    switched: Sequence[str] = field(default_factory=list)
    minted: int = 0
    switching: int = 0
    retired: int = 0
    """Cluster time at which the generation came into force and its predecessor was retired."""
    reason: str = ""
    """Why the generation was aborted, if it was."""

    def holders(self) -> list[str]:
        """Return the sorted ids of the nodes that have, or will have, a certificate in this generation."""
        return sorted([*self.members, *self.joiners])


@dataclass(frozen=True, slots=True)
class Amendment(TableRow):
    """A pending change to the manifest chain's voters that issues no new certificates (see `changes.promotion`)."""

    _NOUN = "amendment"

    sequence: int
    manifest: bytes
    voters: Sequence[str]
    endorsements: Mapping[str, Sequence[bytes]]


@dataclass(frozen=True, slots=True)
class ClusterFacts(TableRow):
    """The cluster's identity. After genesis, only the product can change."""

    _NOUN = "facts"

    cluster_id: str
    name: str
    lab: bool
    product: str
    schema: int
    realm: str
    founder: str
    """Node id of the first member, which is the only voter at the start of the log."""


@dataclass(frozen=True, slots=True)
class Destruction(TableRow):
    """The decision to destroy the cluster."""

    _NOUN = "destruction"

    event_id: str
    reason: str
    at: int
    """Cluster time of the decision, in milliseconds."""
    recorded: Sequence[str]
    """Ids of the nodes that have the tombstone in their archive."""
    signatures: Mapping[str, Sequence[bytes]]
    """Unverified [public key (DER), signature of the tombstone's statement] by node id."""
    keep_software: bool = False
    """True if the software installed by `push` stays on the hosts."""


def product_name(product: str) -> str:
    """Return a product's name, which all members share, without its version: `gateway` for `gateway/4.2`."""
    return product.partition("/")[0]


def differences(info: ClusterFacts, product: str, schema: int, realm: str) -> list[str]:
    """Return the reasons why a node with these properties cannot join the cluster."""
    reasons = []
    wanted = product_name(info.product)
    if product_name(product) != wanted:
        reasons.append(
            f"product: the cluster runs {info.product!a}, this node {product!a}; any version of {wanted!a} may join"
        )
    if schema != info.schema:
        reasons.append(
            f"schema: the cluster's tables have version {info.schema}, this node's {schema}; "
            f"only version {info.schema} may join"
        )
    if realm != info.realm:
        reasons.append(
            f"trust realm: the cluster belongs to {info.realm!a}, this node to {realm!a}; one cluster, one realm"
        )
    return reasons
