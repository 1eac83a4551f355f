"""The records that the calls of `node.certs` return. Those of `node.members` are in `state`."""

from dataclasses import dataclass, field

from raftcluster.membership.state.records import Generation


@dataclass(frozen=True, slots=True)
class Certificate:
    """One node's certificate in a generation."""

    node_id: str
    name: str
    pin: str
    """SHA-256 of the public key, hexadecimal."""
    not_before: float
    not_after: float
    """End of the validity period, in seconds since the epoch."""
    days_left: float


@dataclass(frozen=True, slots=True)
class GenerationSummary:
    """Summary of one certificate generation, as listed by `Certs.show`."""

    generation: int
    phase: str
    root: str
    """Hex SHA-256 of the root certificate, or "" if the root has not been created yet."""
    members: list[str]
    """Names of the nodes that have, or will have, a certificate."""
    endorsed_by: list[str]
    excluded: list[str]
    reason: str
    """Why the generation was aborted, if it was."""
    begun: str
    took_s: float | None
    """How long the rollout took, in seconds of cluster time. None if the generation has not come into force."""
    days_left: float | None
    """Days until the generation's first certificate expires; None if it has no certificates."""


@dataclass(frozen=True, slots=True)
class Hierarchy:
    """The generation in force, the pending one, and a summary of every generation still on record."""

    cluster_id: str
    generation: int
    root_hash: str
    """Hex SHA-256 of the root certificate. A join token ends with the same hash, encoded as base64url."""
    root: bytes
    certificates: list[Certificate]
    pending: Generation | None
    asleep: list[str]
    """Names of members that have no certificate of the generation in force, or do not use it."""
    due: bool
    """True if the certificates are due for renewal.

    That is the case if the generation in force includes a removed member, is past two thirds of its lifetime, or has a
    certificate that has expired or is not valid yet.
    """
    generations: list[GenerationSummary]


@dataclass(frozen=True, slots=True)
class CertificateReport:
    """The result of checking the keys and certificates in a node's data directory (see `verify`)."""

    node_id: str
    cluster_id: str
    presented: int
    """The generation whose certificate the node presents."""
    trusted: list[int]
    manifests: int
    """Number of links in the manifest chain, or 0 if the chain failed verification.

    Each link after the first is verified to be endorsed by a majority of the preceding voters.
    """
    first_generation: int
    last_generation: int
    voters: list[str]
    """The node ids of the voters in the newest manifest."""
    files: int
    """Number of files searched for a root's private key."""
    expires: str
    """Expiry time of the presented certificate."""
    problems: list[str] = field(default_factory=list)
