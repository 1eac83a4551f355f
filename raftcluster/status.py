"""Types of a node's status and the cluster overview, shared by the command line, the web page and the metrics.

The values are plain dicts, which are sent unchanged to workers, members and browsers. Keys are added but never changed,
so the status of a node that runs an older version may lack some. Times are in seconds unless the key says otherwise.
"""

from typing import Literal, NotRequired, TypedDict

from raftcluster.codec import Value

Role = Literal["leader", "voter", "learner", "observer"]
Presence = Literal["up", "silent", "unlinked"]
CopyStep = Literal["sending", "receiving", "installing"]
ConditionCode = Literal[
    "stopped",
    "not-stopped",
    "gone",
    "retired",
    "complete",
    "incomplete",
    "unlisted",
    "points-back",
    "keep",
    "later-host",
    "no-later-host",
    "no-member",
    "other-host",
    "no-copy",
    "rosters-differ",
    "joined",
    "repaired",
    "lasts",
]
"""The kind of a condition about a host. More codes may be added. A condition holds if:

* `stopped`, `not-stopped`: the step on that host has, or does not have, the code `stopped`.
* `gone`: that host or its data is lost for good, or the host was decommissioned but still runs.
* `retired`: that host is not to be a member again.
* `complete`, `incomplete`: that host has, or lacks, a leader and a connection to every member.
* `unlisted`: that host does not list the advising host as a member.
* `points-back`: that host has a leader and a connection to every other voter, and its step is about the advising host.
* `keep`: you choose the data of that host, where two versions exist.
* `later-host`, `no-later-host`: the cluster has, or does not have, a host that is not among the condition's `members`.
  Commands call it `MEMBER`, and its address `ADDRESS`.
* `no-member`: no host has the cluster's data any more.
* `other-host`: a former member still runs with the cluster's data.
* `no-copy`: that host lists held messages whose files are only on hosts that are lost for good.
* `rosters-differ`: the hosts have different lists of peers or different secrets.
* `joined`: that host has finished joining.
* `repaired`, `lasts`: you have fixed the cause, or it stays although you wait.
"""
StepAction = Literal[
    "start", "stop", "restart", "run", "enter-token", "look", "wait", "repair", "network", "roster", "restore"
]
"""The kind of a command. More actions may be added.

`start`, `stop` and `restart` apply to a node, and `run` is any other shell line. A command with `enter-token` reads
what the previous one has printed. `look`, `wait`, `repair`, `network`, `roster` and `restore` are done by hand.
"""


class MemberRow(TypedDict):
    """A member as seen by one node.

    `trails_by` is the number of log entries that the member lacks. It is 0 in the node's own row, and only the leader
    knows it for other members. Only the leader knows `clock_skew`.
    """

    id: str
    name: str
    address: str
    role: Role
    linked: bool
    trails_by: int | None
    generation: int
    clock_skew: float | None
    round_trip: float | None
    product: str
    version: str | None
    """The member's version of raftcluster, or None if the member is not linked."""


class AlarmRow(TypedDict):
    """One alarm, with the fields of a `ClusterAlarm` and its level."""

    code: str
    subject: str
    text: str
    remedy: str
    level: str


class ConditionRow(TypedDict):
    """A condition of an `AlternativeRow`: something that the operator must find out or decide before choosing it."""

    code: ConditionCode
    host: str
    """The host that the condition is about, or empty if there is none."""
    text: str
    members: NotRequired[list[str]]
    """The members known to `host`.

    Present only for `later-host` and `no-later-host`, which ask whether the cluster has a host other than these.
    """


class CommandRow(TypedDict):
    """An action for the operator to take on one host."""

    host: str
    action: StepAction
    text: str
    """What to do, in words. If `command` is set, this is only a remark on that command, and may be empty."""
    command: str
    """The shell command that performs the action. Empty if it must be done by hand."""


class LossRow(TypedDict):
    """The data that is permanently lost if the operator chooses a particular `AlternativeRow`."""

    hosts: list[str]
    """The hosts that have the only copies of the data that is lost."""
    text: str


class AlternativeRow(TypedDict):
    """A course of action: the commands to run if all `conditions` hold."""

    conditions: list[ConditionRow]
    commands: list[CommandRow]
    loss: LossRow | None


class NextStep(TypedDict):
    """What an operator should do next.

    A node that knows a harmless cause offers nothing that loses data. It knows when a firewall on its host closes the
    port, when it cannot look up a member, and when its host has lost the address that the others dial. A node that was
    started with `--no-firewall` does not read the host's firewall.

    If several members are silent, `alternatives` has the commands for the first of them, and for the loss of all.
    `if_gone` has the `alternatives` for the next one, and for a host that has joined since.
    """

    code: str
    """The kind of cause.

    It is the code of an alarm, `member-silent` or another state of a member, `quorum-lost`, `data-lost` or
    `address-changed`. Without a node it may also be `stopped`, `hangs`, `busy`, `start-failed`, `read-only`,
    `disk-full`, `not-mounted`, `no-node`, `waiting`, `outdated` or `not-permitted`. More codes may be added.
    """
    cause: str
    """A description of what is wrong."""
    alternatives: list[AlternativeRow]
    """Possible courses of action, lossless ones first. The operator picks the first whose conditions hold."""
    host: str
    """Name of the member on whose host to run `command`."""
    command: str
    """The most likely alternative as one shell line, assuming the systemd service and SSH. May be empty."""
    if_gone: NextStep | None
    """The step to take instead of `command` if `host` or its data is permanently lost."""


class CopyRow(TypedDict):
    """The progress of a snapshot (a copy of the tables) that a node is sending to or receiving from a member."""

    member: str
    """Name of the member at the other end."""
    step: CopyStep
    """`sending` on the sender. `receiving` and then `installing` on the receiver."""
    bytes: int
    """Bytes processed so far in this step."""
    total_bytes: int | None
    """Approximate size of the copy in bytes, or None if unknown."""
    seconds_left: float | None
    """Estimated time left in this step at its speed so far, or None if unknown."""


class ReplicaStatus(TypedDict):
    """The node's identity and its consensus state."""

    id: str
    """The node's id. It stays the same across restarts, but a node that rejoins receives a new one."""
    name: str
    """The node's name."""
    cluster_id: str
    """The id of the node's cluster."""
    role: Role
    """`leader`, `voter`, `learner` (does not vote yet) or `observer` (never votes)."""
    leader: str | None
    """The id of the leader known to this node, or None."""
    term: int
    """The node's Raft term, which increases with each election."""
    voters: list[str]
    """The ids of the voting members."""
    last_index: int
    """Index of the last entry in the node's log."""
    commit_index: int
    """Highest log index that the node knows to be committed."""
    applied_index: int
    """Highest log index that the node has applied to its tables."""
    durable_index: int
    """Highest log index that is durable on the node's disk."""
    checkpoint_index: int
    """Log index up to which the node's on-disk tables contain all changes."""
    log_entries: int
    """Number of log entries that the node keeps in memory."""
    log_bytes: int
    """Total size of the log entries in memory, in bytes."""
    overlay_keys: int
    """Number of changed rows in memory that are waiting for the next checkpoint."""
    cluster_time_ms: int
    """The cluster time, in milliseconds since 1970."""
    clock_skews: dict[str, float]
    """How far each member's wall clock is ahead of the quorum's median, in seconds, by member id.

    Known only to the leader.
    """
    storage: str
    """Health of the node's storage: `ok`, `full` or `failed`."""
    failure: str | None
    """The reason why the node has stopped permanently, or None."""


class AlarmStatus(TypedDict):
    """A node's alarms, and the measurements on which some of them are based."""

    alarms: dict[str, str]
    """The text of each alarm that this node has detected, by code."""
    cluster_alarms: list[AlarmRow]
    """The alarms of all members."""
    alarms_age: float
    """Seconds since the node last checked for alarms."""
    state_age: float | None
    """Seconds since the node was last known to be up to date, or None if it has not been since it started."""
    disk_free_bytes: int | None
    """Free space available to the data directory at the last successful reading, or None if none has succeeded."""
    certificate_days: NotRequired[float]
    """Days until the earliest expiry among the members' certificates."""


class MailLogStatus(TypedDict):
    """The state of a node's mail log. `MailLog.status` explains the keys."""

    enabled: bool
    first: int
    last: int
    bytes: int
    dropped: int
    unsure: int
    trouble: str
    export: dict[str, Value] | None


class WebStatus(TypedDict):
    """The web page's URL, and the SHA-256 fingerprint of its certificate."""

    url: str
    fingerprint: str


class FilesStatus(TypedDict):
    """The state of the shared files folder, as of a `revision` of the configuration."""

    folder: str
    revision: int
    problems: dict[str, str]
    """The files that could not be brought up to date with the cluster's copy. Maps each name to the reason."""
    warnings: dict[str, str]
    """The files that Postfix cannot use, or whose changes it would miss. Maps each name to the reason and remedy."""
    left_over: list[str]
    """Names of the files that are still in the folder, but are no longer shared."""


class QuarantineStatus(TypedDict):
    """The state of this host's quarantine: its receive and release addresses, size, limit and message copies."""

    address: str
    """Empty if the node has no LMTP port."""
    release: str
    size: int
    limit: int
    to_fetch: int | None
    """The number of messages that this host has yet to fetch. None while it is still counting and has found none.

    Alarms say `left to fetch`. Of these four counts, only this one makes `/ready` fail.
    """
    missing: int
    """The number of messages that neither this host nor a linked member has.

    Alarms say `on no linked member` or `on no member`.
    """
    damaged: int
    """The number of messages whose local file is damaged, and for which no member has supplied an intact copy.

    Alarms say `damaged on this host`.
    """
    only_here: int
    """The number of messages of which no other member is known to have a copy; 0 in a cluster of one.

    Alarms say `on this host only`.
    """


class OptionalStatus(TypedDict, total=False):
    """Status keys that only some nodes have: those of the firewall, the mail features, and a `Service`'s sockets.

    `policy` and `workers` contain a counter for each kind of event that has occurred so far. An extension may add its
    own keys.
    """

    firewall: dict[str, Value]
    """State of the node's firewall, if it has one."""
    maillog: MailLogStatus
    """State of the mail log, in a cluster with mail."""
    files: FilesStatus
    """State of the shared files folder, if the node keeps one."""
    quarantine: QuarantineStatus
    """State of the held mail, if the node keeps any."""
    unready: str
    """The reason why a component, such as the quarantine, is making `/ready` fail. Absent if none is."""
    forming: str
    """What cluster formation is waiting for, or empty once it is complete. Present only with a roster."""
    policy: dict[str, Value]
    """Counters of the policy server, if the service runs one."""
    postfix_line: str | None
    """The Postfix configuration line that makes Postfix query the policy server."""
    workers: dict[str, Value]
    """Counters of the worker socket, if the service has one."""
    web: WebStatus
    """URL and certificate fingerprint of the web page, if the service has one."""
    starting: bool
    """True while the service starts, stops or changes its cluster, so that mail is refused or has to wait."""


class NodeStatus(ReplicaStatus, AlarmStatus, OptionalStatus):
    """A node's view of itself and of the cluster, as returned by `Node.status`.

    It is a plain dict. The keys inherited from `OptionalStatus` are present only on nodes that have the part in
    question, and an extension may add keys of its own.
    """

    config_revision: int
    """Revision of the newest configuration change that the node has applied."""
    config_applied: list[Value]
    """Progress of each member that uses `config.apply`, as returned by `config.reports`."""
    warnings: list[str]
    """Messages for the operator that are not alarms, such as a pending restart."""
    cluster: str
    """The cluster's name."""
    schemas: dict[str, int]
    """Maps the name of each state machine that the node runs to its schema."""
    mail: bool
    """False if the cluster was created without mail."""
    two_hosts: str
    """In a cluster of two voters, a note on what one host can still do if the other fails. Otherwise empty."""
    may_stop: NotRequired[bool]
    """True if the cluster keeps its quorum when this node stops now, or if the node is its only member.

    One of two voters may stop only if it then gives up its vote, as `serve` and a `Service` do by default.
    """
    arbiters: list[str]
    """Names of the arbiters among this node and its linked peers."""
    preferred: NotRequired[list[str]]
    """Names of the members that are preferred as leader."""
    members: list[MemberRow]
    """One row per member, as seen by this node."""
    copies: NotRequired[list[CopyRow]]
    """Copies of the tables that are in transit from or to this node."""
    next_step: NotRequired[NextStep | None]
    """None if all is well. Otherwise the `cause` of the problem, and the `command` to run on `host`.

    Its `if_gone` key holds the step to take instead if that host is permanently lost, or None.
    """


class Rates(TypedDict):
    """Checks and deferrals per second for the most recent complete seconds, oldest first."""

    checks: list[int]
    deferrals: list[int]


class Deferral(TypedDict):
    """A deferred delivery attempt, made `age` seconds ago. All attempts of a message have the same `envelope`."""

    envelope: int
    age: float
    sender: str
    recipient: str
    client: str
    client_name: str
    reason: str
    seconds_left: int


class WaitingRow(Deferral):
    """The latest delivery attempt of a message that has not passed greylisting yet."""

    node: str
    """The node at which the attempt was made, `age` seconds ago."""


class OverviewRow(MemberRow):
    """A member in the overview, with its own status if it is up."""

    state: Presence
    """`up` if the member responded, or `silent` if it did not within a second (longer for a distant member).

    `unlinked` if there is no link to it.
    """
    status: NodeStatus | None
    rates: NotRequired[Rates | None]
    """The greylist's recent activity, in a cluster with mail."""


class ClusterOverview(TypedDict):
    """The status of all members, as returned by `Node.overview`. It is a plain dict."""

    time: float
    """When the overview was collected, in seconds since 1970."""
    cluster: str
    """The cluster's name."""
    node: str
    """The id of the node that queried the other members."""
    members: list[OverviewRow]
    """One row per member, with its own status if it responded."""
    held_messages: NotRequired[int]
    """The number of messages in the quarantine, including those that were released and have not expired."""
    waiting: NotRequired[list[WaitingRow] | None]
    """Deferred senders that have yet to retry.

    None if the `privacy` setting is on, and absent in a cluster without mail.
    """
    waiting_seconds: NotRequired[float]
    """How far back, in seconds, `waiting` is complete for the members that have answered."""
    alarms: NotRequired[list[AlarmRow]]
    """The alarms of all members. Only the web server adds this key."""


def has_leader(status: NodeStatus) -> bool:
    """Return True if the node with this status is the leader or is linked to the leader."""
    return any(row["id"] == status["leader"] and row["linked"] for row in status["members"])
