"""The interface for extensions: parts of a program that run inside each node, as the mail features do.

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

from __future__ import annotations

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
from raftcluster.events.audit import Audited, AuditTrail, TrailStep
from raftcluster.events.catalogue import EventKind
from raftcluster.internal.feature_gate import FeatureTable, GatedMachine
from raftcluster.internal.host import Host, Outage
from raftcluster.leases.api import Leases
from raftcluster.machine import StateMachine
from raftcluster.membership.api import Members
from raftcluster.migration import Migration
from raftcluster.notifications.api import Notifications
from raftcluster.objects.handle import ObjectReads
from raftcluster.status import ClusterOverview, NodeStatus
from raftcluster.storage.local import LocalStore
from raftcluster.transport.ports import LinkInfo
from raftcluster.transport.stream import Stream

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
    """The part of `Node` that an extension may use. Handles of replicated objects take it as they take a node."""

    @property
    def config(self) -> Config:
        """The replicated configuration."""

    @property
    def lease(self) -> Leases:
        """The leases, by which one member at a time does a job."""

    @property
    def notifications(self) -> Notifications:
        """The notifications for operators."""

    @property
    def objects(self) -> ObjectReads:
        """What the handles of replicated objects read through."""

    @property
    def members(self) -> Members:
        """The members of the cluster, and their features."""

    @property
    def facts(self) -> Mapping[str, Any]:
        """The content of node.json, such as the cluster's name under `cluster`."""

    @property
    def is_arbiter(self) -> bool:
        """True for a node that only votes."""

    def schemas(self) -> dict[str, int]:
        """Return the schemas of the running state machines by name. One that a `Migration` adds is absent at first."""

    def status(self) -> NodeStatus:
        """Return the node's status. A reporting hook that calls this gets the extensions' last answers in it."""

    def overview(self) -> ClusterOverview:
        """Return each member's status. This waits for the members, so a reporting hook must not call it."""


class TickHost(Host, Protocol):
    """The short way to the thread that applies the log, for an extension that submits very many commands.

    Unlike the node, it copies neither commands nor results, so neither may be changed afterwards.
    """

    def is_tick_thread(self) -> bool:
        """Return True if it is called on that thread, where nothing may wait."""

    def call_soon(self, work: Callable[[], None]) -> None:
        """Have that thread call `work` before it sends the commands that it has collected."""

    def outage(self) -> Outage | None:
        """Return the present outage, or None while this node hears a leader."""

    def has_cluster_time(self) -> bool:
        """Return True if this node has heard the cluster time since its start. Call it inside a `query`.

        Until then, the time that a query gets stands still at the last entry that the node has applied.
        """

    def wait_for_peers(self, deadline: float) -> None:
        """Wait until each linked member has finished the entries that it is applying, but only for some seconds.

        A commit waits only for a majority. Call this between commands that take long to apply, or else a slower member
        falls further and further behind. Observers are not waited for. Do not call it on the thread that applies the
        log.

        Args:
            deadline: The longest wait in seconds. The call then returns without an error.
        """

    def wait_for_lines(self, deadline: float) -> None:
        """Do as `wait_for_peers` does, but skip members that have gone silent. The library paces uploads with this."""


class MemberLinks(Protocol):
    """This node's connections to the other members, which are given by their ids."""

    def links(self) -> dict[str, LinkInfo]:
        """Return the members that have a link now. The key `streams` of each `hello` lists the kinds that it serves."""

    def open_stream(self, peer: str, kind: str) -> Stream:
        """Open a stream to a member's `StreamService` of this kind. The caller closes it.

        Raises `Unavailable` if the member does not answer, and `LinkRefused` if it does not serve the kind now.
        """

    def label(self, peer: str) -> str:
        """Return the member's name and address, for a message."""


@dataclass(frozen=True, slots=True)
class NodeContext:
    """What a node gives to its extensions."""

    node: ExtendedNode
    """The node, with its commands, reads and APIs."""
    directory: Path
    """The data directory. An extension writes only to its own `folders` there."""
    local: LocalStore
    """Rows that only this node has. Begin each key with the extension's name."""
    links: MemberLinks
    """The connections to the other members."""
    host: TickHost
    """The short way for frequent commands."""
    closing: threading.Event
    """This is set when the node begins to close, so that a wait can end."""


class StreamService(NamedTuple):
    """Serves one kind of stream to other members, over the cluster's mutual TLS."""

    serve: Callable[[Stream], None]
    """Answers one stream, on a thread of its own. The stream is closed when it returns."""
    at_once: int
    """This many streams are served at once. Further ones are refused."""


class CheckCounts(NamedTuple):
    """The checks since the start of the node, for an extension that answers them even if the cluster cannot."""

    decided: int = 0
    """The number of checks that the cluster has decided."""
    degraded: int = 0
    """The number of checks that were answered without the cluster."""


class Metric(NamedTuple):
    """A figure for Prometheus. The node adds the labels `cluster` and `node`."""

    name: str
    """The name without the prefix `raftcluster_`. If it ends in `_total`, the metric is a counter, and else a gauge."""
    help: str
    values: float | Mapping[Any, float | None] | None
    """The number; with `labels`, a number for each value or tuple of values of the labels. None is left out."""
    labels: Sequence[str] = ()


class Histogram(NamedTuple):
    """A distribution for Prometheus, named like a `Metric`."""

    name: str
    help: str
    bounds: Sequence[float]
    """The upper bounds of the buckets, ascending."""
    counts: Sequence[int]
    """The number of observations in each bucket, and last the number of those above all bounds."""
    total: float
    """The sum of all observations."""


TokenScope = Literal["page", "metrics", "desk"]
"""The kinds of token that `raftcluster web token` issues."""


class Route(NamedTuple):
    """An address of the node's web server."""

    content_type: str
    body: Callable[..., Awaitable[str | bytes]]
    """Returns the answer. It runs on the web server's event loop, so it must not block.

    An error of raftcluster becomes the status 503. With POST, `Rejected` becomes 422.
    """
    scopes: tuple[TokenScope, ...] = ()
    """The tokens that open it. Without any, it is public."""
    method: Literal["GET", "POST"] = "GET"
    """With POST, `body` gets the name of the token's holder (empty if there is none) and the body of the request."""


class PagePart(NamedTuple):
    """What an extension adds to the status page. It is public, so data must come from the overview or a `Route`.

    The script joins the page with `addPart`. It may import `ask(path)` from `./elements.js`, which returns the text of
    a `Route` and sends the page's token, and `show(id, ...children)`, which fills an element with strings and elements:

        import { ask, show } from "./elements.js";
        import { addPart } from "./parts.js";

        addPart({
          showOverview: (overview) => show("quota-users", overview.quota_users),
          clear: () => show("quota-users"),
        });

    A part may have these functions:

    * `showOverview(overview)` is called every two seconds with `Node.overview`.
    * `clear()` is called when the reader signs out, and removes what was secret.
    * `memberFacts(member)` returns pairs of a name and a string, for the card of a member that answers.
    * `outageNote(member)` returns a sentence about the page's own member, for the time without a leader.
    """

    cards: str = ""
    """The markup below the members, such as `<section class="card">...</section>`. Begin each id with the name."""
    script: str = ""
    """A JavaScript module, which is served as `/NAME.js`. The page runs no script that stands in the markup."""
    style: str = ""
    """A style sheet, which is served as `/NAME.css`."""
    view: str = ""
    """Hidden markup that takes the place of the members and cards, for the tokens of another scope than `page`.

    The script's part then names that `scope`. Its `askSession(signal)` asks a route for JSON at the sign-in, and its
    `openView(session, onRefused)` shows the view. It calls `onRefused` when the token is no longer accepted.
    """


class RecordedFiles(ABC):
    """Files that an extension keeps in its folders, each of which is recorded by a row of a replicated table.

    A backup `with_mail` has the files that its rows record. The methods run on the backup's thread, and may wait.
    """

    name: str
    """What the files are, in the plural, such as "held messages". Backups store it, so it must not change."""
    table: str
    """The table with the records, as `MACHINE.TABLE`."""

    @abstractmethod
    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes] | None:
        """Return the name and the SHA-256 digest of the file that this row records, or None if it records none."""

    @abstractmethod
    def copies(self, name: str) -> Iterator[BinaryIO]:
        """Open one copy of a file after the other, the nearest first. The backup takes the first intact one.

        Each copy must be seekable. The caller closes it.
        """

    @abstractmethod
    def is_recorded(self, name: str) -> bool:
        """Return True if the file still has its record. Only then is a backup incomplete without it."""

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
            files: The name of each file, and its content in pieces. Check a name before you use it in a path.
        """

    def count_absent(self, directory: Path, names: Iterable[str]) -> int:
        """Return how many of the files with these names a stopped node lacks, so that `recover` can say so.

        `directory` is the node's data directory. The extension is not open.
        """
        return 0

    def count_only_on(self, node_id: str) -> int:
        """Return the number of recorded files that this member has, and no other member that answers.

        `members.remove` asks this about a running member, on its caller's thread, and refuses unless it falls to 0.
        """
        return 0


class Extension:
    """The base of extensions. Every hook is optional, and by default adds nothing.

    An instance serves one node, from `open` to `close`. The attributes are read before `open`, and also by `join`,
    `restore` and the other functions that work without a running node.

    The hooks from `status` to `destroy_notes` report something. They are called between `start` and `close`, on any
    thread but the one that applies the log, and also several at once. They may read the local tables, but must not wait
    for a quorum, the network or the disk. If one raises, returns something wrong or takes more than a second, the node
    goes on without its answer, and raises the alarm `extension` until the hook works again. If the hook is only late,
    or raises `Unavailable`, its last answer stands.
    """

    name: str
    """The extension's name, unique in the node."""
    machines: Sequence[StateMachine | Migration] = ()
    """Its replicated objects and other state machines, as for `Node.open`. Every member needs the same ones."""
    calls: Iterable[Call] = ()
    """What workers and administrators may ask it over the node's sockets."""
    folders: Collection[str] = ()
    """The names of its folders in the data directory, which it creates itself.

    They belong to the host: `rejoin` keeps them, and `destroy` removes them. A backup can contain only those of
    their files that `recorded_files` describes.
    """
    recorded_files: Sequence[RecordedFiles] = ()
    """The kinds of its files that a backup `with_mail` contains."""
    audit_trails: Sequence[AuditTrail] = ()
    """The numbered changes of its state machines, for `Node.audit` and the events."""
    event_kinds: Sequence[EventKind] = ()
    """The kinds of the events that its audit trails name."""
    cluster_alarms: Collection[str] = ()
    """The codes of those of its alarms that every member finds alike. Each is announced once, not once per member."""

    # ---- Its life

    def open(self, context: NodeContext) -> None:
        """Build the extension's parts. The node does not run yet, so neither send commands nor read tables.

        If this or `start` raises, the node does not start, and `Node.open` raises the same error.
        """

    def start(self) -> None:
        """Start the extension's threads. The node runs, but may not have a leader yet.

        A read in this method does not wait for a node that has just joined, and so may find empty tables. A read on the
        extension's threads, or in `wait_ready`, has the cluster's data.
        """

    def wait_ready(self, seconds: float) -> None:
        """Wait at most `seconds` for what `Node.open` should not return without. The node has a leader.

        Each `Node.wait_ready` calls this, so it may be called often, or with `ready_seconds=0` never.
        """

    def serving(self, wait_for_quorum: Callable[[], None]) -> AbstractContextManager[object]:
        """Return a context in which the extension listens on sockets of its own.

        A `Service` enters it before it reports its start, and leaves it before the node stops. A plain `Node` does
        not use it. `wait_for_quorum` returns when the node has a quorum, or after ten seconds.
        """
        return nullcontext()

    def close(self) -> None:
        """End the extension's threads and waits. This is called once if `open` was called, even if that has failed.

        Extensions are closed in reverse order, after `NodeContext.closing` was set.
        """

    # ---- What it reports

    def status(self) -> Mapping[str, Any]:
        """Return the keys that it adds to the node's status, with values that JSON can hold.

        Begin them with the extension's name. A key that the node or an earlier extension has is a wrong answer.
        """
        return {}

    def warnings(self) -> Sequence[str]:
        """Return advice that `raftcluster status` shows. It does not affect the node's health."""
        return ()

    def alarms(self) -> Mapping[str, str]:
        """Return its present faults, each as a code and a message that names the remedy.

        This is asked twice a second, and for each status. A fault that lasts for two seconds becomes an alarm on all
        members, until it is gone. A code has up to 63 lower case letters, digits, `_` and `-`. Begin it with the
        extension's name.
        """
        return {}

    def unready_reason(self) -> str | None:
        """Return why `/ready` must fail on this node, or None. The text is public."""
        return None

    def check_counts(self) -> CheckCounts:
        """Return the counts from which the node raises the alarms `degraded` and `checks-late`."""
        return CheckCounts()

    def metrics(self) -> Iterable[Metric | Histogram]:
        """Return its figures for `/metrics`."""
        return ()

    def worker_facts(self) -> Mapping[str, Value]:
        """Return what workers must know even while the node is down. They find it in `Worker.about`.

        This is asked once a second. The keys are missing there while the hook fails.
        """
        return {}

    def overview_answer(self) -> Mapping[str, Any]:
        """Return the keys that it adds to this node's answer when a member makes an overview."""
        return {}

    def complete_overview(self, overview: ClusterOverview, answers: Mapping[str, Mapping[str, Any]]) -> None:
        """Add its keys to `overview`. `answers` has the answer of each member that has given one, by its id."""

    def destroy_notes(self) -> Sequence[str]:
        """Return what `raftcluster destroy` tells the operator: what stays on this host, and what is left to do."""
        return ()

    # ---- What it serves

    def streams(self) -> Mapping[str, StreamService]:
        """Return the kinds of stream that it serves to other members. This is asked once, after `open`.

        A stream may arrive before `start`, and while the node closes.
        """
        return {}

    def routes(self) -> Mapping[str, Route]:
        """Return the addresses that it adds to the web server, by their paths. This is asked when that starts.

        A path begins with a slash and the extension's name, and does not end in a slash.
        """
        return {}

    def page_part(self) -> PagePart:
        """Return what it adds to the status page, such as a card. This is asked when the web server starts."""
        return PagePart()
