"""The types of the dicts that the core's calls return to workers and clients.

Where the node returns a record, the record's class documents the fields, and a test keeps the two in sync.
"""

from typing import Literal, NotRequired, TypedDict

from raftcluster.codec import Value


class ConfigVersionDict(TypedDict):
    """The fields of `config.machine.ConfigVersion`."""

    key: str
    revision: int
    value: Value
    author: str
    reason: str
    node: str
    time: int
    number: int
    deleted: bool


class DifferenceDict(TypedDict):
    """The fields of `config.history.Difference`."""

    key: str
    before: ConfigVersionDict | None
    after: ConfigVersionDict | None


class ProofDict(TypedDict):
    """The fields of `config.change_chain.Proof`."""

    first: int
    last: int
    digest: str
    bad: int | None
    reason: str


class SchemaDict(TypedDict):
    """The fields of `config.machine.Schema`."""

    prefix: str
    version: int
    document: dict[str, Value]


class ApplyReportDict(TypedDict):
    """The fields of `config.machine.ApplyReport`."""

    node_id: str
    node: str
    revision: int
    problem: str
    time: int


class TenureDict(TypedDict):
    """The fields of `leases.machine.Tenure`."""

    name: str
    token: int
    node_id: str
    node: str
    since: int
    expires: int
    kept_until: int
    released: bool


class NotificationDict(TypedDict):
    """The fields of `notifications.machine.Notification`."""

    position: int
    severity: str
    text: str
    key: str
    payload: Value
    node: str
    time: int
    expires: int
    repeats: int
    acknowledged: list[Value] | None


class ClusterFactsDict(TypedDict):
    """The fields of `membership.state.records.ClusterFacts`."""

    cluster_id: str
    name: str
    lab: bool
    product: str
    schema: int
    realm: str
    founder: str


class FeatureDict(TypedDict):
    """The fields of `membership.state.features.Feature`."""

    name: str
    enabled: bool
    missing: list[str]


class MemberDict(TypedDict):
    """The fields of `membership.state.records.Member`."""

    node_id: str
    name: str
    host: str
    port: int
    role: Literal["learner", "voter", "observer", "removed"]
    pins: list[bytes]
    generation: int
    product: str
    joined_at: int
    asleep_since: int


class InvitationDict(TypedDict):
    """The fields of `membership.state.records.Invitation`."""

    token_id: str
    public_key: bytes
    name: str
    expires: int
    used_by: bytes | None
    revoked: bool
    addresses: list[str]


class CertificateDict(TypedDict):
    """The fields of `membership.certs.Certificate`."""

    node_id: str
    name: str
    pin: str
    not_before: float
    not_after: float
    days_left: float


class GenerationDict(TypedDict):
    """The fields of `membership.state.records.Generation`."""

    number: int
    phase: Literal["collect", "trust", "switch", "active", "retired", "aborted"]
    txid: str
    sequence: int
    members: list[str]
    begun: int
    patient: bool
    joiners: dict[str, str]
    leaving: list[str]
    excluded: list[str]
    requests: dict[str, bytes]
    root: bytes
    manifest: bytes
    signature: bytes
    certificates: dict[str, bytes]
    trusted: list[str]
    endorsements: dict[str, list[bytes]]
    switched: list[str]
    minted: int
    switching: int
    retired: int
    reason: str


class GenerationSummaryDict(TypedDict):
    """The fields of `membership.certs.GenerationSummary`."""

    generation: int
    phase: str
    root: str
    members: list[str]
    endorsed_by: list[str]
    excluded: list[str]
    reason: str
    begun: str
    took_s: float | None
    days_left: float | None


class HierarchyDict(TypedDict):
    """The fields of `membership.certs.Hierarchy`."""

    cluster_id: str
    generation: int
    root_hash: str
    root: bytes
    certificates: list[CertificateDict]
    pending: GenerationDict | None
    asleep: list[str]
    due: bool
    generations: list[GenerationSummaryDict]


class CertificateReportDict(TypedDict):
    """The fields of `membership.certs.CertificateReport`."""

    node_id: str
    cluster_id: str
    presented: int
    trusted: list[int]
    manifests: int
    first_generation: int
    last_generation: int
    voters: list[str]
    files: int
    expires: str
    problems: list[str]


class AuditedDict(TypedDict):
    """The fields of `events.audit.Audited`."""

    time: int
    log: str
    number: int
    action: str
    subject: str
    author: str
    origin: str
    reason: str


class IssuedInvitationDict(TypedDict):
    """An invitation with its secret token, and the address at which to join."""

    name: str
    token: str
    host: str
    port: int
    needs_app: NotRequired[bool]
    """Present if `raftcluster join` needs the --app option."""


class BackupScheduleDict(TypedDict, total=False):
    """The backup schedule and its files. Empty if there is no schedule."""

    folder: str
    every: float
    keep: int
    with_mail: bool
    files: list[str]
    next: float | None
    failure: str


class WebTokenDict(TypedDict):
    """A token for the web server. Only a link to the help desk has an `id`."""

    token: str
    expires: int | None
    id: NotRequired[str]


class RevokedLinksDict(TypedDict):
    """The number of help desk links that were revoked. A node of 1.0 gives None if it has no quorum."""

    links: int | None


class DeskLinkDict(TypedDict):
    """A link to the help desk, without its secret."""

    id: str
    name: str
    issued: int
    expires: int
    author: str


class TeardownProgressDict(TypedDict, total=False):
    """The progress of `destroy`. Before it starts, `event_id` is None and there are no other keys."""

    event_id: str | None
    signed: list[str]
    needed: int
    recorded: list[str]
    missing: list[str]
    tombstone: str
    notes: list[str]
