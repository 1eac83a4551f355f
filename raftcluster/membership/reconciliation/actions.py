"""Input and output types of `decisions`: a node's local state, and the actions that its reconciler performs."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from raftcluster.codec import Value
from raftcluster.membership.state.records import Destruction


@dataclass(frozen=True, slots=True)
class NodeState:
    """The local state of this node: its disk, its links and its Raft engine."""

    node_id: str
    leader: bool
    revision: int
    """Revision of the newest cluster tables that this node has acted on. Survives restarts."""
    requests: Mapping[int, bytes]
    """This node's certificate requests by generation. Their keys are on disk, awaiting the certificates."""
    stored: Collection[int]
    """Generations whose key and certificate are both on disk."""
    on_disk: Collection[int]
    """Generations that have any file on disk."""
    presented: int
    """The generation whose certificate this node presents on new links."""
    trusted: Collection[int]
    links: Mapping[str, int]
    """For each linked peer, the generation that this node presents on that link."""
    rooted: Collection[int] = ()
    """Generations whose root certificate is on disk."""
    isolated_s: float = 0.0
    """How long this node has been without a leader, or without links to a majority, in seconds.

    Links to a minority do not end the isolation, because those peers may have missed the same generations as this node.
    """
    expired: bool = False
    """True if the presented certificate has expired."""
    postdated: bool = False
    """True if the presented certificate is not valid yet."""
    clock_ahead: bool = False
    """True if this node is the leader and its clock may be ahead.

    Certificates that it mints might then not be valid yet according to the clocks of a quorum.
    """
    product: str | None = None
    """The running application, as "name/version". With None, the node reports neither it nor its features."""
    features: Collection[str] = ()
    """The features that the application supports, sorted."""
    founder: bool = False
    """True if this node has the cluster's genesis on its disk."""
    voters: Collection[str] = ()
    """The Raft engine's voters. This field and the next two are set only on the leader."""
    changing: bool = False
    """True while a change of voters is uncommitted, so that the next leader might not have it."""
    caught_up: Collection[str] = ()
    """Learners that have all committed log entries, except those still in flight to them."""
    spare: bytes = b""
    """Certificate request for this node's spare key, if it has a spare key that no certificate uses yet."""
    signed: bool = False
    """True if this node's signature of the tombstone is committed."""
    endorsed: bool = False
    """True if a majority of the voters has signed the tombstone."""
    recorded: bool = False
    """True if the tombstone is in this node's archive."""
    destroying_s: float = 0.0
    """Seconds since this node learned that the cluster is being destroyed."""


@dataclass(frozen=True, slots=True)
class Action:
    """Something that the node must do now. All actions are idempotent."""


@dataclass(frozen=True, slots=True)
class Propose(Action):
    """Propose a command to the `cluster` state machine."""

    command: Value


@dataclass(frozen=True, slots=True)
class ReportBaseline(Action):
    """Propose the commands that `decisions.baseline_reports` returns for the latest tables."""


@dataclass(frozen=True, slots=True)
class Alarm(Action):
    """Alert the operator to a problem that the node cannot solve."""

    code: str
    text: str


# ---- certificates


class ProposeGenesis(Action):
    """Propose the `genesis` command that is stored on this node's disk."""


@dataclass(frozen=True, slots=True)
class RequestCertificate(Action):
    """Create this node's key for a generation, unless it exists, and propose the certificate request."""

    number: int


class RequestStanding(Action):
    """Propose the certificate request from which future generations issue this observer's certificate.

    The request is for a spare key, which is created first unless there is an unused one.
    """


@dataclass(frozen=True, slots=True)
class Mint(Action):
    """Create a generation's root and member certificates, and propose them."""

    number: int
    requests: Mapping[str, bytes]


@dataclass(frozen=True, slots=True)
class StoreGeneration(Action):
    """Store a generation's root, and this node's certificate if it has one."""

    number: int
    root: bytes
    certificate: bytes | None


@dataclass(frozen=True, slots=True)
class UseGenerations(Action):
    """Present the certificate of generation `present` and trust the roots of `trust`. Persists across restarts."""

    present: int
    trust: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class TrustGeneration(Action):
    """Verify the pending generation and report that this node trusts it. A voter also endorses its manifest."""

    number: int


@dataclass(frozen=True, slots=True)
class ProposeAmendment(Action):
    """Propose an update of the manifest chain's voters. `candidate` is a learner that is about to become a voter."""

    candidate: str = ""


@dataclass(frozen=True, slots=True)
class EndorseAmendment(Action):
    """Endorse the pending change to the manifest chain's voters."""

    sequence: int


@dataclass(frozen=True, slots=True)
class Relink(Action):
    """Reconnect to these peers, because this node presents an outdated generation on its links to them."""

    peers: tuple[str, ...]


class Renew(Action):
    """Start a new generation to renew the certificates. Members that do not respond in time are left out."""


@dataclass(frozen=True, slots=True)
class DeleteGenerations(Action):
    """Delete the keys and certificates of the given generations."""

    numbers: tuple[int, ...]


class RequestReadmission(Action):
    """Fetch the manifest chain from the peers, and request a certificate if this node has missed a generation."""


# ---- voters


@dataclass(frozen=True, slots=True)
class AddVoter(Action):
    """Promote a learner to voter in the Raft engine."""

    node_id: str


@dataclass(frozen=True, slots=True)
class RemoveVoter(Action):
    """Remove a node from the Raft engine's voters."""

    node_id: str


class TransferLeadership(Action):
    """Hand leadership to another voter, because this node is being removed."""


class StopRemoved(Action):
    """Stop this node, which has been removed, and prevent it from starting again."""


# ---- destruction of the cluster


class SignTombstone(Action):
    """Propose this node's signature of the tombstone."""


@dataclass(frozen=True, slots=True)
class RecordDestruction(Action):
    """Durably write the destruction event and the tombstone to this host's archive, which survives the teardown."""

    destruction: Destruction


class Wipe(Action):
    """Stop this node and remove its data."""
