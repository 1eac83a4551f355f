"""The interface for extensions: parts of an application that run inside each node, as the mail features do.

    class Quota(Extension):
        name = "quota"
        machines = (Usage(),)

        def open(self, context: NodeContext) -> None:
            self.usage = Usage(context.node, consistency="local")

        def status(self) -> dict[str, int]:
            return {"quota_used": self.usage.total()}

    with Node.open(path, extensions=[Quota]) as node: ...

An extension overrides the hooks of `Extension` that it needs. docs/python/extensions.md is the guide.
"""

__lazy_modules__ = ["raftcluster.objects.handle"]

import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Literal, NamedTuple, Protocol

from raftcluster.calls.call import Call
from raftcluster.codec import Value
from raftcluster.config.api import Config
from raftcluster.config.backend import ConfigBackend
from raftcluster.events.audit import Audited, AuditTrail, TrailStep
from raftcluster.events.catalogue import EventKind
from raftcluster.internal import limits
from raftcluster.internal.host import Host, Outage
from raftcluster.internal.machines.feature_gate import FeatureTable, GatedMachine
from raftcluster.leases.api import Leases
from raftcluster.machine import StateMachine
from raftcluster.membership.api import Members
from raftcluster.migration import Migration
from raftcluster.notifications.api import Notifications
from raftcluster.objects.handle import ObjectBackend, ObjectReads
from raftcluster.status import ClusterOverview, NodeStatus
from raftcluster.storage.local import LocalStore
from raftcluster.transport.ports import LinkInfo
from raftcluster.transport.resolver import MemberResolver

__all__ = [
    "AuditTrail",
    "Audited",
    "Call",
    "CheckCounts",
    "EventKind",
    "ExtendedNode",
    "Extension",
    "FeatureTable",
    "GatedMachine",
    "Histogram",
    "MemberLinks",
    "Metric",
    "NodeContext",
    "PagePart",
    "RecordedFiles",
    "Route",
    "Stream",
    "StreamService",
    "TickHost",
    "TrailStep",
]


class ExtendedNode(Host, Protocol):
    """The part of `Node` that an extension may use. Handles of replicated objects accept it in place of a node."""

    @property
    def config(self) -> Config:
        """The replicated configuration."""

    @property
    def lease(self) -> Leases:
        """The leases, which let one member at a time run a job."""

    @property
    def notifications(self) -> Notifications:
        """The notifications for operators."""

    @property
    def objects(self) -> ObjectReads:
        """The interface that handles of replicated objects use for their reads."""

    @property
    def _objects(self) -> ObjectBackend:
        """`objects`, under the name by which a handle finds it in a node or a worker."""

    @property
    def members(self) -> Members:
        """The members of the cluster, and their features."""

    @property
    def facts(self) -> Mapping[str, Any]:
        """The content of node.json, such as the cluster's name under `cluster`."""

    @property
    def is_arbiter(self) -> bool:
        """True if the node is an arbiter, which only votes."""

    def schemas(self) -> dict[str, int]:
        """Return the schema of each running state machine, by name.

        A state machine that a `Migration` adds is included only once the migration has taken effect.
        """

    def status(self) -> NodeStatus:
        """Return the node's status.

        When called from a reporting hook, this method uses the hooks' previous results instead of running them again.
        """

    def overview(self) -> ClusterOverview:
        """Return the status of each member. This waits for their responses, so a reporting hook must not call it."""


class TickHost(Host, Protocol):
    """Direct access to the tick thread, which applies the log, for extensions that submit commands at a high rate.

    Unlike the node, this interface copies neither commands nor results, so neither may be modified afterward.
    """

    def is_tick_thread(self) -> bool:
        """Return True if called on the tick thread, where nothing may block."""

    def call_soon(self, work: Callable[[], None]) -> None:
        """Schedule `work` on the tick thread, to run before that thread sends the commands that it has collected."""

    def outage(self) -> Outage | None:
        """Return the current outage, or None while a leader is committing entries and this node keeps up with it."""

    def has_data(self) -> bool:
        """Return False after `init`, `join` or `rejoin`, until the node has caught up for the first time."""

    def has_cluster_time(self) -> bool:
        """Return True if this node has received the cluster time since it started. Call it inside a `query`.

        Until then, the time passed to a query stays frozen at that of the last entry that the node applied.
        """

    def wait_for_peers(self, deadline: float) -> None:
        """Wait, for a few seconds at most, until each linked member has finished the entries that it is applying.

        A commit waits only for a majority. Call this for backpressure between commands that are slow to apply, or else
        a slower member falls further and further behind. Observers are not waited for. Do not call it on the tick
        thread.

        Args:
            deadline: Timeout in seconds, after which the call returns without an error.
        """

    def wait_for_lines(self, deadline: float) -> None:
        """Like `wait_for_peers`, but do not wait for members that have stopped responding.

        The library uses this method to throttle uploads.
        """


class BuiltInHost(TickHost, Protocol):
    """The `TickHost` of the library's own extensions. Not public."""

    def call_after_turn(self, work: Callable[[], None]) -> None:
        """Run `work` on the tick thread when it next finishes a turn, in which it sends messages and applies entries.

        This does not wake that thread. If it exits, `work` runs then. If it has exited already, `work` is dropped.
        An exception from `work` stops the node.
        """

    def is_up_to_date(self) -> bool:
        """Return True if this node has a leader, and has applied every entry that it knows to be committed.

        Call it on the tick thread.
        """


class Stream(Protocol):
    """Sends and receives values over one TLS connection to another member.

    Only one thread at a time may use it, and never the tick thread. Any other thread may call `abort` concurrently.
    """

    peer: str = ""
    """The member's id, from its verified certificate."""
    label: str = ""
    """The member's name for logs."""

    def send(self, value: Value, timeout: float = limits.FRAME_SECONDS) -> None:
        """Send one value within `timeout` seconds.

        Sending is paced to the capacity of the network path, so that the cluster's other messages do not queue behind
        it. Raises `Unavailable` if the connection is lost or too slow, and `FrameError` if the value does not fit into
        a frame.
        """

    def receive(self, timeout: float = limits.FRAME_SECONDS) -> Value:
        """Return the next value, which must be complete within `timeout` seconds.

        Raises `Unavailable` if the connection is lost or too slow, `FrameError` for a malformed or oversized frame, and
        `Refused` if the peer has rejected this node's certificate.
        """

    def close(self) -> None:
        """Close the connection, dropping unread values. Idempotent."""

    def abort(self) -> None:
        """Make the thread that is using the stream fail immediately; that thread closes it. Thread-safe."""


class MemberLinks(Protocol):
    """This node's connections to the other members, which are identified by id."""

    def links(self) -> dict[str, LinkInfo]:
        """Return the currently linked members.

        The `streams` key of each `hello` lists the stream kinds that the member serves.
        """

    def open_stream(self, peer: str, kind: str) -> Stream:
        """Open a stream to a member's `StreamService` of this kind. The caller closes it.

        Raises `Unavailable` if the member does not answer, and `LinkRefused` if it does not serve the kind now.
        """

    def label(self, peer: str) -> str:
        """Return the member's name for use in messages, or its id if the name is not known."""


@dataclass(frozen=True, slots=True)
class NodeContext:
    """The resources that a node provides to its extensions."""

    node: ExtendedNode
    """The node, with its commands, reads and APIs."""
    directory: Path
    """The data directory. An extension writes only to its own `folders` there."""
    local: LocalStore
    """Unreplicated rows of this node, for small values. Prefix each key with the extension's name.

    `rejoin` keeps them, a backup does not contain them, and `destroy` removes them.
    """
    links: MemberLinks
    """The connections to the other members."""
    host: TickHost
    """Direct access to the tick thread, as a fast path for frequent commands."""
    closing: threading.Event
    """Set when the node starts closing, so that waits can be interrupted."""


@dataclass(frozen=True, slots=True)
class BuiltInContext(NodeContext):
    """The context of the library's own extensions, which also get some of the node's working objects. Not public."""

    host: BuiltInHost
    config: ConfigBackend
    resolver: MemberResolver
    """The node's one memory of the members' IP addresses."""

    def public(self) -> NodeContext:
        """Return the context for an application's extension."""
        return NodeContext(self.node, self.directory, self.local, self.links, self.host, self.closing)


class StreamService(NamedTuple):
    """A handler that serves one kind of stream to other members, over the cluster's mutual TLS."""

    serve: Callable[[Stream], None]
    """Handles one stream, on its own thread. The stream is closed when the function returns."""
    at_once: int
    """Maximum number of streams served concurrently. Any more are refused."""


class CheckCounts(NamedTuple):
    """Counts of checks since the node started, for an extension that answers checks even when the cluster cannot."""

    decided: int = 0
    """The number of checks that the cluster decided."""
    degraded: int = 0
    """The number of checks that were answered without the cluster."""


class Metric(NamedTuple):
    """A Prometheus metric. The node adds the labels `cluster` and `node`."""

    name: str
    """The name without the prefix `raftcluster_`. A name ending in `_total` is a counter, any other a gauge."""
    help: str
    values: float | Mapping[Any, float | None] | None
    """A number or, with `labels`, a mapping from label values (or tuples of them) to numbers.

    A value of None is omitted from the output.
    """
    labels: Sequence[str] = ()


class Histogram(NamedTuple):
    """A Prometheus histogram, named like a `Metric`."""

    name: str
    help: str
    bounds: Sequence[float]
    """The upper bounds of the buckets, ascending."""
    counts: Sequence[int]
    """The number of observations in each bucket, followed by the number above all bounds."""
    total: float
    """The sum of all observations."""


TokenScope = Literal["page", "metrics", "desk"]
"""The kinds of token that `raftcluster web token` issues."""


class Route(NamedTuple):
    """An endpoint of the node's web server."""

    content_type: str
    body: Callable[..., Awaitable[str | bytes]]
    """Returns the response body. It runs on the web server's event loop, so it must not block.

    A raftcluster error results in status 503. For POST, `Rejected` results in 422.
    """
    scopes: tuple[TokenScope, ...] = ()
    """The token scopes that grant access. If empty, the route is public."""
    method: Literal["GET", "POST"] = "GET"
    """The HTTP method. For POST, `body` receives the token holder's name (empty if none) and the request body."""


class PagePart(NamedTuple):
    """An extension's part of the status page. It is public, so any data must come from the overview or a `Route`.

    The script registers with the page through `addPart`. From `./elements.js` it may import `ask(path)`, which fetches
    the text of a `Route` using the page's token, and `show(id, ...children)`, which fills an element with strings and
    elements:

        import { ask, show } from "./elements.js";
        import { addPart } from "./parts.js";

        addPart({
          showOverview: (overview) => show("quota-users", overview.quota_users),
          clear: () => show("quota-users"),
        });

    A part may define these functions:

    * `showOverview(overview)` is called with `Node.overview` every two seconds, or every 30 in a hidden tab.
    * `clear()` is called when the user signs out, and removes any secret data.
    * `memberFacts(member, overview)` returns pairs of a name and a string, for the card of a member that responds.
    * `outageNote(member)` returns a sentence about the page's own member, shown while there is no leader.
    """

    cards: str = ""
    """Markup shown below the members, such as `<section class="card">...</section>`.

    Prefix each id with the extension's name.
    """
    script: str = ""
    """A JavaScript module, served as `/NAME.js`. The page does not run inline scripts in the markup."""
    style: str = ""
    """A style sheet, served as `/NAME.css`."""
    view: str = ""
    """Hidden markup that replaces the members and cards for tokens with a scope other than `page`.

    The script's part then specifies that `scope`. Its `askSession(signal)` fetches JSON from a route at sign-in, and
    its `openView(session, onRefused)` shows the view, and calls `onRefused` when the token is no longer accepted.
    """


class RecordedFiles(ABC):
    """Files that an extension keeps in its folders. Each file has a record in a replicated table.

    A backup made `with_mail` contains the files whose records are in that backup. The methods run on the backup's
    thread unless they specify otherwise, and may block.
    """

    name: str
    """A plural name for the files, such as "held messages". Backups store it, so it must not change."""
    table: str
    """The table with the records, as `MACHINE.TABLE`."""

    @abstractmethod
    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes] | None:
        """Return the name and the SHA-256 digest of the file that this row refers to, or None if it refers to none."""

    @abstractmethod
    def copies(self, name: str) -> Iterator[BinaryIO]:
        """Open and yield the copies of a file one at a time, nearest first. The backup uses the first intact one.

        Each copy must be seekable. The caller closes it.
        """

    @abstractmethod
    def is_recorded(self, name: str) -> bool:
        """Return True if the file still has its record.

        A missing file makes a backup incomplete only if the file is still recorded.
        """

    def count_expired(self, rows_of: Callable[[str], Iterable[tuple[bytes, bytes]]], time: int) -> int:
        """Return how many restored files have expired, so that `restore` can warn. The extension is not open.

        Args:
            rows_of: Returns the keys and values of the table with the name `MACHINE.TABLE`.
            time: The host's clock, in milliseconds since the epoch.
        """
        return 0

    @abstractmethod
    def restore(self, directory: Path, files: Iterable[tuple[str, Iterable[bytes]]]) -> None:
        """Write the files durably into the data directory of a new cluster. The extension is not open.

        Args:
            directory: The data directory.
            files: The name of each file, and its content in chunks. Validate a name before you use it in a path.
        """

    def count_absent(self, directory: Path, names: Iterable[str]) -> int:
        """Return how many of the named files a stopped node lacks, so that `recover` can report it.

        `directory` is the node's data directory. The extension is not open.
        """
        return 0

    def stored_copies(self, directory: Path, name: str) -> Iterator[BinaryIO]:
        """Like `copies`, but from a stopped node, for the backup that `join` makes with `keep_data`.

        `directory` is the node's data directory. The extension is not open. By default, that backup lacks the files.
        """
        return iter(())

    def count_only_on(self, node_id: str) -> int:
        """Return the number of recorded files that the member `node_id` has and no other responding member has.

        Before it removes a running member, `members.remove` calls this method on its caller's thread, and refuses the
        removal if the number does not drop to 0. A forced removal skips this check.
        """
        return 0


class Extension:
    """Base class for extensions. Every hook is optional, and by default adds nothing.

    An instance serves one node, from `open` to `close`. The attributes are read before `open`, and also by `join`,
    `restore` and the other functions that work without a running node.

    The node calls `open`, `start`, `wait_ready`, `serving` and `close` in this order, on the thread that opens or
    closes it. The mail extensions are opened and started first, and then yours in the order of your list.

    The hooks from `status` to `destroy_notes` are the reporting hooks. They are called between `start` and `close`, on
    any thread except the tick thread, and possibly concurrently. They may read the local tables, but must not wait for
    a quorum, the network or the disk. If a hook raises, returns an invalid answer or takes more than a second, the node
    logs the fault and continues without its answer. It retries the hook twice a second, and raises the `extension`
    alarm until the hook works again. If the hook is merely late, or raises `Unavailable`, its previous answer is used.

    If a call, a stream or a route raises an unexpected exception, only that request fails. The caller gets an error,
    and the node logs the traceback.
    """

    name: str
    """The extension's name, unique within the node."""
    machines: Sequence[StateMachine | Migration] = ()
    """The extension's replicated objects and other state machines, as for `Node.open`.

    Every member must have the same ones.
    """
    calls: Iterable[Call] = ()
    """The calls that workers and administrators may make to the extension over the node's sockets."""
    folders: Collection[str] = ()
    """The names of the extension's folders in the data directory. The extension creates them in `open`.

    The folders belong to the host: `rejoin` keeps them, and `destroy` removes them. Files in these folders can be
    backed up only if `recorded_files` describes them.
    """
    recorded_files: Sequence[RecordedFiles] = ()
    """The kinds of files that the extension contributes to a backup made `with_mail`."""
    audit_trails: Sequence[AuditTrail] = ()
    """The audit trails of the extension's state machines, for `Node.audit` and for events."""
    event_kinds: Sequence[EventKind] = ()
    """The event kinds that the extension's audit trails use."""
    cluster_alarms: Collection[str] = ()
    """Codes of the extension's alarms that apply to the whole cluster. Each is announced once, not once per member."""

    # ---- Lifecycle

    def open(self, context: NodeContext) -> None:
        """Set up the extension. The node is not running yet, so do not send commands or read tables.

        If this or `start` raises, the node does not start, and `Node.open` raises the same error.
        """

    def start(self) -> None:
        """Start the extension's threads. All extensions are open and the node is running, but may have no leader yet.

        A read in this method does not wait for a newly joined node to catch up, so it may find empty tables. A read on
        the extension's threads, or in `wait_ready`, sees the cluster's data.
        """

    def wait_ready(self, seconds: float) -> None:
        """Wait up to `seconds` for whatever must be ready before `Node.open` returns. The node has a leader.

        Each call of `Node.wait_ready` runs this hook, so it may run many times. With `ready_seconds=0`, it may not run
        at all.

        Register typed settings here, because `config.register` needs a leader. The reporting hooks may run earlier, so
        let them use your defaults until then.
        """

    def serving(self, wait_for_quorum: Callable[[], None]) -> AbstractContextManager[object]:
        """Return a context manager within which the extension listens on its own sockets.

        A `Service` enters it before reporting that it has started, and exits it before the node stops. A plain `Node`
        does not use it. `wait_for_quorum` returns when the node has a quorum, or after ten seconds.
        """
        return nullcontext()

    def close(self) -> None:
        """Stop the extension's threads and waits. Called once if `open` was called, even if `open` failed.

        Extensions are closed in reverse order, after `NodeContext.closing` has been set.
        """

    # ---- Reporting hooks

    def status(self) -> Mapping[str, Any]:
        """Return the keys to add to the node's status, with JSON-serializable values.

        Called whenever the status is read. Prefix the keys with the extension's name. A key that the node or an earlier
        extension already uses makes the answer invalid.
        """
        return {}

    def warnings(self) -> Sequence[str]:
        """Return advice that `raftcluster status` shows. It does not affect the node's health."""
        return ()

    def alarms(self) -> Mapping[str, str]:
        """Return the extension's current faults, as a mapping from code to a message that includes the remedy.

        Called twice a second, and for each status. A fault that persists for two seconds becomes an alarm on all
        members until it clears. The alarm is a warning, and names this node unless its code is in `cluster_alarms`.

        A code starts with a letter, and consists of up to 63 lowercase letters, digits, `_` and `-`. Prefix it with the
        extension's name.
        """
        return {}

    def unready_reason(self) -> str | None:
        """Return the reason why `/ready` must fail on this node, or None. The reason is publicly visible.

        Called together with `status`.
        """
        return None

    def check_counts(self) -> CheckCounts:
        """Return the counts from which the node decides whether to raise the `degraded` and `checks-late` alarms.

        Called together with `alarms`.
        """
        return CheckCounts()

    def metrics(self) -> Iterable[Metric | Histogram]:
        """Return the extension's metrics. Called whenever `/metrics` is read."""
        return ()

    def worker_facts(self) -> Mapping[str, Value]:
        """Return facts that workers need even while the node is down. Workers find them in `Worker.about`.

        Called once a second if the node has a worker socket. If the hook times out or raises `Unavailable`, its
        previous result is kept. After any other error, or an invalid result, its keys are missing from `Worker.about`
        until it works again.
        """
        return {}

    def overview_answer(self) -> Mapping[str, Any]:
        """Return the keys to add to this node's response when a member collects an overview."""
        return {}

    def complete_overview(self, overview: ClusterOverview, answers: Mapping[str, Mapping[str, Any]]) -> None:
        """Add the extension's keys to `overview`. Called on the member that collects it.

        `answers` maps the id of each responding member to its answer. The answer of a member that runs an older
        program lacks your keys.
        """

    def destroy_notes(self) -> Sequence[str]:
        """Return what `raftcluster destroy` tells the operator: what stays on this host, and what is left to do.

        A note that starts with `for you to do: ` is printed just before the prompt, once for all hosts.
        """
        return ()

    # ---- Services

    def streams(self) -> Mapping[str, StreamService]:
        """Return the kinds of stream that the extension serves to other members. Called once, after `open`.

        A stream may arrive before `start`, and while the node is closing.
        """
        return {}

    def routes(self) -> Mapping[str, Route]:
        """Return the routes to add to the web server, by path. Called when the web server starts.

        A path starts with a slash and the extension's name, and does not end in a slash.
        """
        return {}

    def page_part(self) -> PagePart:
        """Return the extension's part of the status page, such as a card. Called when the web server starts."""
        return PagePart()
