"""The keys of a node's status and of the cluster's overview, for the terminal, the page and the metrics alike.

The values are plain dicts, which travel as they are to workers, members and browsers. Keys are added but never changed,
so the status of a node that runs an older version may lack some. Times are in seconds unless the key says otherwise.
"""

from typing import Literal, NotRequired, TypedDict

from raftcluster.codec import Value

Role = Literal["leader", "voter", "learner", "observer"]
Presence = Literal["up", "silent", "older", "unlinked"]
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
StepAction = Literal[
    "start", "stop", "restart", "run", "enter-token", "look", "wait", "repair", "network", "roster", "restore"
]


class MemberRow(TypedDict):
    """A member as one node sees it.

    `trails_by` is the number of log entries that it lacks. Only the leader knows that and the `clock_skew` of others.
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


class AlarmRow(TypedDict):
    """One alarm, with the fields of a `ClusterAlarm` and its level."""

    code: str
    subject: str
    text: str
    remedy: str
    level: str


class ConditionRow(TypedDict):
    """Something that the operator has to find out or decide before taking an alternative."""

    code: ConditionCode
    host: str
    """The condition is about this host. It is empty if the condition is about none."""
    text: str
    members: NotRequired[list[str]]
    """The condition is about hosts other than these members. Only `later-host` and `no-later-host` have this key."""


class CommandRow(TypedDict):
    """One thing to do on one host."""

    host: str
    action: StepAction
    text: str
    """This says in words what to do. Beside a `command`, it is a remark, or empty."""
    command: str
    """This is the shell line that does it. It is empty if the work has to be done by hand."""


class LossRow(TypedDict):
    """The data that an alternative gives up for good."""

    hosts: list[str]
    """What is lost lies only on these hosts."""
    text: str


class AlternativeRow(TypedDict):
    """Commands that are right if all `conditions` hold."""

    conditions: list[ConditionRow]
    commands: list[CommandRow]
    loss: LossRow | None


class NextStep(TypedDict):
    """What an operator should do next."""

    code: NotRequired[str]
    """This names the kind of cause. A node of release 0.4 gives neither this nor the `alternatives`."""
    cause: str
    """This says what is wrong."""
    alternatives: NotRequired[list[AlternativeRow]]
    """The operator takes the first one whose conditions hold. Those that lose nothing come first."""
    host: str
    """This is the name of the member on whose host to type the `command`."""
    command: str
    """This is the likeliest alternative as one shell line for the systemd service. It may be empty."""
    if_gone: "NextStep | None"
    """This is the step to take instead of the `command` if that host or its data is lost for good."""


class CopyRow(TypedDict):
    """A copy of the tables that a node sends to a member, or gets from one."""

    member: str
    """This is the name of the member at the other end."""
    step: CopyStep
    """This is `sending` at the one end. At the other it is `receiving`, and then `installing`."""
    bytes: int
    """The step has handled this many bytes."""
    total_bytes: int | None
    """The copy has about this many bytes, or None if that is not known."""
    seconds_left: float | None
    """The step needs this much more time at its speed so far, or None if that is not known."""


class ReplicaStatus(TypedDict):
    """The node's identity, and its part in the consensus."""

    id: str
    """This is the node's id, which never changes."""
    name: str
    """This is the node's name."""
    cluster_id: str
    """This is the id of the node's cluster."""
    lab: bool
    """This is true if the cluster was created with `--lab`, an option that is no longer needed."""
    role: Role
    """This is `leader`, `voter`, `learner` for a member that does not vote yet, or `observer` if it never does."""
    leader: str | None
    """This is the id of the leader that the node knows, or None."""
    term: int
    """This is the node's Raft term, which grows with each election."""
    voters: list[str]
    """These are the ids of the members that vote."""
    last_index: int
    """This is the index of the last entry in the node's log."""
    commit_index: int
    """The node knows that the log is committed up to this index."""
    applied_index: int
    """The node has applied the log to its tables up to this index."""
    durable_index: int
    """The log is safely on the node's disk up to this index."""
    checkpoint_index: int
    """The tables on the node's disk have all changes up to this index."""
    log_entries: int
    """The node keeps this many log entries in memory."""
    log_bytes: int
    """Those log entries have this many bytes."""
    overlay_keys: int
    """This many changed rows are in memory, and wait for the next checkpoint."""
    cluster_time_ms: int
    """This is the cluster time, in milliseconds since 1970."""
    clock_skews: dict[str, float]
    """Maps the id of each member to the seconds by which its wall clock is off. Only the leader knows them."""
    storage: str
    """This is the health of the node's storage: `ok`, `full` or `failed`."""
    failure: str | None
    """This says why the node has stopped for good, or is None."""


class AlarmStatus(TypedDict):
    """The alarms, and the figures that lead to some of them."""

    alarms: dict[str, str]
    """Maps the code of each alarm that this node has found to its text."""
    cluster_alarms: NotRequired[list[AlarmRow]]
    """These are the alarms of all members."""
    alarms_age: NotRequired[float]
    """The node last looked for alarms this many seconds ago."""
    state_age: NotRequired[float | None]
    """The node was last known to be up to date this many seconds ago. It is None if it was not since its start."""
    disk_free_bytes: int | None
    """This is the free space for the data directory, or None if it could not be read."""
    certificate_days: NotRequired[float]
    """The first of the members' certificates expires in this many days."""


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
    """The page's address, and the SHA-256 of its certificate."""

    url: str
    fingerprint: str


class FilesStatus(TypedDict):
    """The folder of shared files, as it was left at a `revision` of the configuration."""

    folder: str
    revision: int
    problems: dict[str, str]
    """Maps the name of each file that differs from the cluster's to the reason."""
    warnings: dict[str, str]
    """Maps the name of each file that Postfix cannot use, or whose changes it would miss, to the reason and remedy."""
    left_over: list[str]
    """These files are no longer shared."""


class QuarantineStatus(TypedDict):
    """The held mail on this host: where it is taken and released, its bytes with their limit, and its copies."""

    address: str
    release: str
    size: int
    limit: int
    to_fetch: int | None
    """The number of messages that this host has yet to fetch; None while it counts them."""
    missing: int
    """The number of messages that neither this host nor a linked member has."""
    damaged: int
    """The number of messages whose file here was found damaged, and of which no member has given an intact copy."""
    only_here: int
    """The number of messages of which no other member is known to have a copy; 0 in a cluster of one."""


class OptionalStatus(TypedDict, total=False):
    """The keys that only some nodes have: those of the firewall, of the mail features, and of a `Service`'s sockets.

    `policy` and `workers` have a counter for each thing that has happened. An extension may add keys of its own.
    """

    firewall: dict[str, Value]
    """This is the state of the node's firewall, if it has one."""
    maillog: MailLogStatus
    """This is the state of the mail log, in a cluster with mail."""
    files: FilesStatus
    """This is the state of the folder of shared files, if the node keeps one."""
    quarantine: QuarantineStatus
    """This is the state of the held mail, if the node keeps any."""
    unready: str
    """This says why a part of the node, such as the quarantine, makes `/ready` fail. It is absent if none does."""
    forming: str
    """This says what the forming of the cluster waits for, or is empty when it is done. It needs a roster."""
    policy: dict[str, Value]
    """These are the counters of the policy server, if the service runs one."""
    postfix_line: str | None
    """This is the line for Postfix's configuration that makes it ask the policy server."""
    workers: dict[str, Value]
    """These are the counters of the socket for workers, if the service has one."""
    web: WebStatus
    """This has the address of the web page and the fingerprint of its certificate, if the service has a page."""
    starting: bool
    """This is true while the service is still starting."""


class NodeStatus(ReplicaStatus, AlarmStatus, OptionalStatus):
    """A node's view of itself and of the cluster, as `Node.status` returns it.

    It is a plain dict. The keys from `firewall` to `starting` are present only on nodes that have the part in question,
    and an extension may add keys of its own.
    """

    config_revision: int
    """This is the revision of the newest change of the configuration that the node has applied."""
    config_applied: list[Value]
    """This tells how far each member that uses `config.apply` has got, as `config.reports` does."""
    warnings: list[str]
    """These messages tell the operator of things that are no alarm, such as a restart that is due."""
    cluster: str
    """This is the cluster's name."""
    schemas: dict[str, int]
    """Maps the name of each state machine that the node runs to its schema."""
    mail: bool
    """This is false if the cluster was created without mail."""
    two_hosts: str
    """In a cluster of two voters, this says what one can do when the other has failed. Otherwise it is empty."""
    arbiters: list[str]
    """These are the names of the arbiters among this node and its linked peers."""
    preferred: NotRequired[list[str]]
    """These are the names of the members that are preferred as the leader."""
    members: list[MemberRow]
    """This has a row for each member, as this node sees it."""
    copies: NotRequired[list[CopyRow]]
    """These copies of the tables are on their way from this node, or to it."""
    next_step: NotRequired[NextStep | None]
    """This is None if all is OK. Otherwise it has the `cause`, and the `command` to type on the `host`.

    Its key `if_gone` has the step to take instead if that host is lost for good, or None.
    """


class Rates(TypedDict):
    """The counts of each of the last complete seconds, oldest first."""

    checks: list[int]
    deferrals: list[int]


class Deferral(TypedDict):
    """An attempt, `age` seconds ago. All attempts of a mail have the same `envelope`."""

    envelope: int
    age: float
    sender: str
    recipient: str
    client: str
    client_name: str
    reason: str
    seconds_left: int


class WaitingRow(Deferral):
    """The last attempt of a mail that has not passed since."""

    node: str


class OverviewRow(MemberRow):
    """A member, with its own answer if it is up."""

    state: Presence
    """This is `up` if the member has answered, and `silent` if it was asked and has not.

    It is `older` if the member's version cannot be asked, and `unlinked` if there is no link to it.
    """
    status: NodeStatus | None
    rates: NotRequired[Rates | None]


class ClusterOverview(TypedDict):
    """The status of all members, as `Node.overview` returns it. It is a plain dict."""

    time: float
    """The overview was made at this time, in seconds since 1970."""
    cluster: str
    """This is the cluster's name."""
    node: str
    """This is the id of the node that has asked the others."""
    members: list[OverviewRow]
    """This has a row for each member, with its own status if it has answered."""
    held_messages: NotRequired[int]
    """The number of messages in the quarantine, including those that were released and have not expired."""
    waiting: NotRequired[list[WaitingRow] | None]
    """These senders wait for their retry. It is None under the setting `privacy`, and absent without mail."""
    waiting_seconds: NotRequired[float]
    """`waiting` is complete for the attempts of this many past seconds."""
    alarms: NotRequired[list[AlarmRow]]
    """These are the alarms of all members. Only the web server adds this key."""


def has_leader(status: NodeStatus) -> bool:
    """Return True if the node with this status leads or is linked to the leader."""
    return any(row["id"] == status["leader"] and row["linked"] for row in status["members"])
