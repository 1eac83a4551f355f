"""An in-process cluster of real nodes, with fault injection for tests."""

import math
import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, Unpack

from raftcluster.assembly.client import Client
from raftcluster.assembly.node import Node, NodeSettings
from raftcluster.assembly.operations import join
from raftcluster.calls.socket_path import CONTROL
from raftcluster.consensus.ports import Timing
from raftcluster.errors import (
    DataVersion,
    Excluded,
    OutcomeUnknown,
    RaftclusterError,
    Refusal,
    Rejected,
    Removed,
    Unavailable,
)
from raftcluster.events.system_log import SystemLog
from raftcluster.extension import Extension
from raftcluster.internal import limits
from raftcluster.internal.arguments import invalid
from raftcluster.internal.closing import closed_on_error
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle.app import app_arguments
from raftcluster.lifecycle.standalone import Standalone
from raftcluster.machine import StateMachine
from raftcluster.membership.joining import creation
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.migration import Migration
from raftcluster.node.surroundings import REAL_HOST, Surroundings
from raftcluster.objects import Replicated
from raftcluster.server.control_server import ControlServer
from raftcluster.server.worker_server import WorkerServer
from raftcluster.storage.directory import archive
from raftcluster.testing.agreement import ReplicasDiffer, differences, exclusions
from raftcluster.testing.node import ControlledNode, ControlledService, RecordedMachineSet, sign_in_process
from raftcluster.testing.recording import NodeRecorder
from raftcluster.testing.replay import ClusterReplay, ReplayOutcome
from raftcluster.transport import sockets
from raftcluster.transport.certificates import Token

if TYPE_CHECKING:
    from raftcluster.assembly.worker import Worker

TESTING_SECONDS: Final = 60.0
"""Timeout for each wait in a test cluster. Generous because the test host may be heavily loaded."""

Machine = StateMachine | Migration | Callable[[], StateMachine | Migration]

LOOPBACK: Final = "127.0.0.1"
REALM: Final = "standalone"
POLL_SECONDS: Final = 0.01
JOINERS: Final = limits.JOIN_STREAMS - 1
"""Maximum number of nodes that join concurrently. They share one certificate generation."""
SETTINGS: Final[NodeSettings] = {
    "nameservers": "none",
    "outlet": SystemLog(journal=None, syslog=None),
    # Disable the table comparer, which would stop a diverging node mid-test. `check` names the table at the end.
    "timing": Timing(compare=math.inf),
}


class Cluster:
    """An in-process cluster of real nodes, for tests. The nodes use TLS and files, and need no privileges.

    `cluster[0]` is the first `Node`. Iterating yields the running nodes, while `len` counts all of them. Leaving a
    `with` block calls `check` unless an exception was raised, and always closes the cluster.

    If a majority of the voters is running and connected, a method that changes the cluster returns only when those
    nodes, and the observers on their side of any partition, have a leader and have applied everything it has committed.
    It raises `TimeoutError` if that takes more than a minute.

    The methods must not be called concurrently. The nodes and workers may be used from any thread.
    """

    def __init__(
        self,
        size: int = 3,
        *state_machines: Machine,
        app: str | None = None,
        standalone: bool = False,
        name: str = "test",
        directory: str | os.PathLike[str] | None = None,
        product: str = PRODUCT,
        mail: bool = True,
        replay: bool = True,
        observers: int = 0,
        **settings: Unpack[NodeSettings],
    ) -> None:
        """Form a cluster, and wait until every node is a voter or an observer.

        Args:
            size: The number of voters. They are numbered from 0, and named mx0, mx1 and so on.
            *state_machines: The application's state machines or `Migration`s. A class or function is called each time a
                node starts, whereas an instance is shared by all nodes.
            app: The application as "MODULE:NAME", as for `Node.open`.
            standalone: Form no cluster, but run each node as a service with `standalone` would, so that the test can
                take the steps of `client(n).cluster`. Nothing is then replayed.
            name: The name of the cluster, or of each standalone host's.
            directory: The directory for the nodes' data, which is kept afterward. By default, a temporary one is used.
            product: The product's name and version, as for `Node.open`.
            mail: False for a cluster without mail, as for `init`.
            replay: If false, `check` does not replay the commands in another process.
            observers: The number of additional nodes that never vote. Their numbers and names follow the voters'.
            **settings: Additional keyword arguments for `Node.open`. Pass `extensions` as classes or functions, since a
                node needs new instances each time it starts.

        Raises:
            Rejected: `size` or `observers` is invalid, the state machines are passed as a list, or an extension is
                passed as an instance.
        """
        if type(size) is not int or not 1 <= size <= limits.VOTERS:
            raise invalid("size", size, f"begin with the number of nodes, 1 to {limits.VOTERS}: Cluster(3, Limits)")
        if type(observers) is not int or not 0 <= observers <= limits.OBSERVERS:
            raise invalid("observers", observers, f"give their number, 0 to {limits.OBSERVERS}")
        if standalone and observers:
            raise invalid("observers", observers, "leave them out, because standalone hosts form no cluster")
        self._first_observer = size
        size += observers
        _check_extensions(settings.get("extensions", ()))
        given: dict[str, Any] = {**settings, **({} if product == PRODUCT else {"product": product})}
        machines, given = _application(app, state_machines, given)
        self._name = name
        self._has_mail = mail
        self._is_standalone = standalone
        self._replay = ClusterReplay() if replay and not standalone else None  # It follows a single log.
        self._machines: list[Sequence[Machine]] = [machines] * size
        self._settings: dict[str, Any] = {**SETTINGS, "product": PRODUCT, **given}
        self._own_settings: dict[int, dict[str, Any]] = {}
        self._nodes: dict[int, ControlledNode] = {}
        # Node numbers by node id.
        self._numbers: dict[str, int] = {}
        # Partition side by node number, 0 by default. Nodes on the same side can reach each other.
        self._sides: Counter[int] = Counter()
        self._advanced_ms = 0
        self._workers: dict[int, Worker] = {}
        self._servers: dict[int, WorkerServer] = {}
        self._clients: dict[int, Client] = {}
        self._control_servers: dict[int, ControlServer] = {}
        self._services: dict[int, ControlledService] = {}
        self._undo = ExitStack()
        with closed_on_error(self):
            self._temporary = Path(self._undo.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-")))
            self._directory = self._temporary if directory is None else Path(directory)
            self._ports = self._reserve_ports(size)
            self._undo.callback(self._close_nodes)
            self._form()

    def __repr__(self) -> str:
        return f"<Cluster: {len(self._nodes)} of {len(self._machines)} nodes running>"

    # ---- nodes

    def __len__(self) -> int:
        """Return the number of nodes, including stopped ones."""
        return len(self._machines)

    def __iter__(self) -> Iterator[Node]:
        return iter([self._nodes[number] for number in sorted(self._nodes)])

    def __getitem__(self, number: int) -> Node:
        """Return the node with this number (a new object after each `start`). Raises `Rejected` if it is stopped."""
        return self._running(number)

    def path(self, number: int) -> Path:
        """Return the data directory of the node with this number."""
        return self._directory / f"node{number}"

    def leader(self) -> int:
        """Return the number of the leader. If standalone hosts have formed several clusters, it is that of the first.

        Raises:
            Unavailable: No majority of the voters is running and connected.
        """
        if (number := self._wait_for_majority()) is None:
            raise Unavailable("no majority of the nodes is connected", subject="cluster", remedy="call start or heal")
        return number

    def worker(self, number: int) -> "Worker":
        """Return a `Worker` connected to the node with this number.

        The worker reconnects when the node is restarted. Other processes may connect their own workers to the same
        socket, which is the worker's `path`.

        Raises:
            Rejected: The node is not running.
        """
        from raftcluster.assembly.worker import Worker  # Imports mail code, which the nodes may not need.

        self._running(number)
        if number not in self._workers:
            if not self._is_standalone:
                self._serve_workers(number)
            self._workers[number] = self._undo.enter_context(closing(Worker(self._socket(number))))
        return self._workers[number]

    def client(self, number: int) -> Client:
        """Return a `Client` of the node with this number. Like a worker, it outlasts the node's restarts.

        Raises:
            Rejected: The node is not running.
        """
        self._running(number)
        if number not in self._clients:
            if not self._is_standalone:
                self._serve_control(number)
            self._clients[number] = self._undo.enter_context(closing(Client(self.path(number))))
        return self._clients[number]

    # ---- faults and time

    def stop(self, number: int) -> None:
        """Shut down the node with this number gracefully. Raises `Rejected` if it is not running."""
        self._end(number, ControlledNode.close)
        self._wait_for_majority()

    def kill(self, number: int) -> None:
        """Stop the node with this number as if its process had been killed. Raises `Rejected` if it is not running.

        The node does not transfer leadership or write a final checkpoint.
        """
        self._end(number, ControlledNode.kill)
        self._wait_for_majority()

    def start(self, number: int, *state_machines: Machine, app: str | None = None, **settings: Any) -> Node:
        """Start a node that was stopped or killed.

        Errors from `Node.open` propagate. The node then stays stopped, and keeps its previous state machines and
        settings.

        Args:
            number: The number of the node.
            *state_machines: If given, these replace the node's state machines for this and later starts.
            app: If given, this application replaces the node's for this and later starts, as in an upgrade.
            **settings: Keyword arguments for `Node.open`, which override the node's own for this and later starts.

        Returns:
            The started node.

        Raises:
            Rejected: The node is already running.
        """
        if self._known(number) in self._nodes:
            raise Rejected(f"node {number} is running", subject=f"mx{number}", remedy=f"call stop({number}) first")
        machines, settings = _application(app, state_machines, settings)
        if app is None:
            machines = machines or self._machines[number]
        self._open(number, machines=_instances(machines), **settings)
        try:
            self._wait_for_majority()
            node = self._nodes[number]  # A standalone host may have found that it has lost its cluster.
            if node.failure is not None:
                raise node.failure
        except BaseException:
            self._end(number, ControlledNode.close)
            raise
        self._machines[number] = machines
        self._own_settings.setdefault(number, {}).update(settings)
        return node

    def partition(self, *groups: Collection[int]) -> None:
        """Cut the links between groups of nodes, replacing any earlier partition.

        Args:
            *groups: Lists of node numbers, as in `partition([0], [1, 2])`. Any unlisted nodes form one more group.

        Raises:
            Rejected: A group is not a list, or a number is unknown or appears twice.
        """
        sides: Counter[int] = Counter()
        for side, group in enumerate(groups, 1):
            if not isinstance(group, Collection):
                raise invalid("group", group, "give lists of numbers: partition([0], [1, 2])")
            for number in group:
                if sides[self._known(number)]:
                    raise invalid("group", group, f"name node {number} only once")
                sides[number] = side
        self._sides = sides
        for node in self._healthy().values():
            node.recheck_links()
        self._wait(self._is_partitioned, "the links between the groups to close")
        self._wait_for_majority()

    def heal(self) -> None:
        """Remove the partition, so that all running nodes can reach each other again."""
        self.partition()

    def advance(self, seconds: float) -> None:
        """Advance cluster time by `seconds`, so that rows and leases expire and state machines tick.

        This applies to all nodes, including those started later. The process's own clocks do not move, so deadlines are
        not affected, and neither is the time for which a holder trusts its lease.

        Raises:
            Rejected: `seconds` is negative, or the total of all advances would exceed about 2,000 years.
        """
        if type(seconds) not in (int, float) or not 0 <= seconds * 1000 < limits.TIME_MS / 2 - self._advanced_ms:
            raise invalid("seconds", seconds, "give 0 or more, and at most 2,000 years in total")
        self._advanced_ms += math.ceil(seconds * 1000)
        for leader in self._wait_for_leaders():
            self._wait(partial(self._mark, leader), "an entry with the new time")
            self._wait_for_majority()

    # ---- checking and shutdown

    def check(self) -> None:
        """Heal any partition, start the stopped nodes, and check that all nodes have the same tables and results.

        A node is not compared if it was removed, or if its application is too old for the cluster.

        The commands of the application's own state machines are then replayed in another process with a different hash
        seed, clock and time zone. That process imports their modules, or extracts only the definitions from a script. A
        `NotReplayed` warning names each state machine that cannot be replayed.

        Raises:
            ReplicasDiffer: The nodes differ, a node was excluded, or a command has a different outcome in another
                process.
            Damaged: A node's stored data cannot be read.
        """
        if not exists(self._temporary):  # already closed
            return
        self._wait(self._are_hosts_settled, "the hosts to restart their nodes")
        for number in self._nodes.keys() - self._healthy().keys():
            self._end(number, ControlledNode.close)
        self.heal()
        excluded = []
        for number in range(len(self)):
            try:
                if number not in self._nodes:
                    self._open(number)
            except Excluded as error:
                excluded.append(error.message)
            except DataVersion, Removed:
                continue
        leaders = self._wait_for_leaders()
        excluded += [each.failure.message for each in self if isinstance(each.failure, Excluded)]
        if excluded:
            raise ReplicasDiffer([*exclusions(map(self.path, range(len(self)))), *excluded])
        for leader in leaders:
            report = self._wait(partial(self[leader].verify, deadline=TESTING_SECONDS), "the comparison")
            of_extensions = self._running(leader).extension_machines()
            program = [*self._program(leader), *of_extensions]
            machines = [each.latest if isinstance(each, Migration) else each for each in program]
            if found := differences(report, [each.name for each in machines if isinstance(each, Replicated)]):
                # Report only the first differing command: after it, the tables had already diverged.
                raise ReplicasDiffer([*found, *self._run_replay().findings[:1]])
            if report.verdict == "damaged":
                report.check()
        outcome = self._run_replay()
        if outcome.findings:
            raise ReplicasDiffer(outcome.findings)
        outcome.warn()

    def _run_replay(self) -> ReplayOutcome:
        return ReplayOutcome([], []) if self._replay is None else self._replay.run()

    def close(self) -> None:
        """Stop all nodes without running `check`, and remove the temporary directory. Idempotent."""
        self._undo.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with closing(self):
            if kind is None:
                self.check()

    def _close_nodes(self) -> None:
        with ExitStack() as ending:
            for number in list(self._nodes):
                ending.callback(self._end, number, ControlledNode.close)

    # ---- forming

    def _reserve_ports(self, count: int) -> list[int]:
        return [sockets.bound(self._undo.enter_context(sockets.reserve(LOOPBACK)))[1] for _ in range(count)]

    def _form(self) -> None:
        if self._is_standalone:
            for number in range(len(self)):
                self._found(number)
                self._open(number)
            self._wait_for_majority()
            return
        self._found()
        self._open(0, ready_seconds=TESTING_SECONDS)
        for first in range(1, len(self), JOINERS):
            numbers = range(first, min(first + JOINERS, len(self)))
            tokens = [self._wait(partial(self._invite, each), "an invitation") for each in numbers]
            with ThreadPool(JOINERS, "raftcluster-join") as pool:
                list(pool.map(self._join, numbers, map(str, tokens)))
            for number in numbers:
                self._open(number)
            self._wait(self._is_settled, "all nodes to vote")
        self._wait_for_majority()

    def _found(self, number: int = 0) -> None:
        address = (LOOPBACK, self._ports[number])
        product = self._settings["product"]
        sign = self._surroundings(number).sign
        creation.init(
            self.path(number),
            f"mx{number}",
            address,
            address,
            product,
            cluster=self._name,
            mail=self._has_mail,
            realm=REALM,
            sign=sign,
        )

    def _invite(self, number: int) -> Token:
        return self[0].members.invite(f"mx{number}", observer=number >= self._first_observer)

    def _join(self, number: int, token: str) -> None:
        attempt = partial(
            join,
            self.path(number),
            address=(LOOPBACK, self._ports[0]),
            token=token,
            node=f"mx{number}",
            listen=(LOOPBACK, self._ports[number]),
            product=self._settings["product"],
            machines=self._program(number),
            extensions=self._settings.get("extensions", ()),
            features=self._settings.get("features") or (),
            realm=REALM,
        )
        self._wait(attempt, f"mx{number} to join")

    # ---- one node

    def _program(self, number: int) -> Sequence[StateMachine | Migration]:
        return _instances(self._machines[number])

    def _surroundings(self, number: int) -> Surroundings:
        surroundings = replace(
            REAL_HOST,
            advanced_ms=lambda: self._advanced_ms,
            can_reach=partial(self._can_reach, number),
            sign=sign_in_process,
        )
        if self._replay is None:
            return surroundings
        recorder = NodeRecorder(self._replay.recording)
        return replace(surroundings, machine_set=partial(RecordedMachineSet, recorder), on_entry=recorder.on_entry)

    def _can_reach(self, number: int, peer: str) -> bool:
        return self._sides[self._numbers.get(peer, number)] == self._sides[number]

    def _open(self, number: int, **settings: Any) -> ControlledNode:
        settings = {
            "machines": self._program(number),
            **self._settings,
            **self._own_settings.get(number, {}),
            **settings,
        }
        if self._is_standalone:
            self._start_service(number, settings)
            return self._nodes[number]
        node = self._open_node(number, **settings)
        if number in self._workers:
            self._serve_workers(number)
        if number in self._clients:
            self._serve_control(number)
        return node

    def _start_service(self, number: int, settings: dict[str, Any]) -> None:
        address = (LOOPBACK, self._ports[number])
        service = ControlledService(
            self.path(number),
            partial(self._open_node, number, **settings),
            standalone=Standalone(
                cluster=self._name, node=f"mx{number}", listen=address, mail=self._has_mail, realm=REALM
            ),
            workers=self._socket(number),
            **settings,
        )
        try:
            self._services[number] = service.__enter__()
        except BaseException:
            self._nodes.pop(number, None)
            raise

    def _open_node(self, number: int, **settings: Any) -> ControlledNode:
        node = ControlledNode(self.path(number), self._surroundings(number), **settings)
        self._nodes[number] = node
        self._numbers[node.id] = number
        for other in self._healthy().values():
            other.recheck_links()  # Make the other nodes dial immediately.
        return node

    def _end(self, number: int, how: Callable[[ControlledNode], None]) -> None:
        node = self._running(number)
        with ExitStack() as ending:
            if number in self._services:
                ending.callback(self._nodes.pop, number)  # Not earlier, because a running step may still open a node.
                self._services.pop(number).end(how)
                return
            del self._nodes[number]
            ending.callback(how, node)
            for servers in (self._servers, self._control_servers):
                if number in servers:
                    ending.callback(servers.pop(number).close)

    def _socket(self, number: int) -> Path:
        return self._temporary / f"workers{number}.sock"

    def _serve_control(self, number: int) -> None:
        server = ControlServer(self._nodes[number], self.path(number) / CONTROL)
        server.start()
        self._control_servers[number] = server

    def _serve_workers(self, number: int) -> None:
        server = WorkerServer(self._nodes[number], self._socket(number))
        server.start()
        self._servers[number] = server

    def _known(self, number: int) -> int:
        if type(number) is not int or not 0 <= number < len(self):
            raise invalid("node", number, f"give a number from 0 to {len(self) - 1}")
        return number

    def _running(self, number: int) -> ControlledNode:
        if number not in self._nodes:
            text = f"node {self._known(number)} is not running"
            raise Rejected(text, subject=f"mx{number}", remedy=f"call start({number})")
        return self._nodes[number]

    def _healthy(self) -> dict[int, ControlledNode]:
        nodes = self._nodes.copy()  # Nodes may be opened by several threads.
        return {number: node for number, node in nodes.items() if not node.closed and node.failure is None}

    # ---- waiting

    def _wait[T](self, attempt: Callable[[], T | None], what: str) -> T:
        """Retry `attempt` until it returns a true value, and return that. `what` describes the goal for `TimeoutError`.

        An attempt that raises `Unavailable` or `OutcomeUnknown` is also retried.
        """
        end = time.monotonic() + TESTING_SECONDS
        cause = None
        while time.monotonic() < end:
            try:
                if result := attempt():
                    return result
            except (Unavailable, OutcomeUnknown) as error:
                cause = error
            time.sleep(POLL_SECONDS)
        failures = "".join(f"; {each.name} has failed: {each.failure}" for each in self if each.failure is not None)
        raise TimeoutError(f"waited {TESTING_SECONDS:g} s for {what}{failures}") from cause

    def _mark(self, number: int) -> bool:
        self[number].propose("cluster", ["mark"])
        return True

    def _is_partitioned(self) -> bool:
        nodes = self._healthy().items()
        return all(self._can_reach(number, peer) for number, node in nodes for peer in node.linked_peers())

    def _is_settled(self) -> bool:
        """Return whether all running nodes follow one leader, are caught up, and have no membership changes pending."""
        nodes = list(self._nodes.values())
        ids = {each.id for each in nodes}
        if not all([each.is_reconciled(ids) for each in nodes]):  # noqa: C419 - each call wakes a reconciler
            return False
        positions = [each.position() for each in nodes]
        indexes = {index for each in positions for index in each.indexes}
        return _common_leader(nodes) is not None and len(indexes) == 1

    def _wait_for_majority(self) -> int | None:
        """Wait until a majority of the voters has a leader that is ready (see `_ready_leader`), and return its number.

        Returns None if no majority is running and connected.
        """
        return next(iter(self._wait_for_leaders()), None)

    def _wait_for_leaders(self) -> list[int]:
        """Like `_wait_for_majority`, for each of the clusters that standalone hosts have formed."""
        (leaders,) = self._wait(self._poll_leaders, "a majority of the nodes to have a leader")
        return leaders

    def _poll_leaders(self) -> tuple[list[int]] | None:
        """Poll once for `_wait_for_leaders`. Return its result in a 1-tuple, or None to keep waiting."""
        if not self._are_hosts_settled():
            return None
        healthy = self._healthy()
        groups: dict[tuple[int, str], list[ControlledNode]] = {}
        for number, node in sorted(healthy.items(), key=lambda each: (self._sides[each[0]], each[0])):
            groups.setdefault((self._sides[number], node.cluster_id if self._is_standalone else ""), []).append(node)
        leaders: list[int] = []
        try:
            for nodes in filter(self._is_majority, groups.values()):
                if (leader := _ready_leader(nodes)) is None:
                    return None
                leaders.append(self._numbers[leader])
                if not self._is_standalone:  # A node that has missed a change of the voters may count another majority.
                    break
        except Refusal:
            if healthy == self._healthy():
                raise
            return None  # A node has just stopped permanently and no longer counts.
        return (leaders,)

    def _are_hosts_settled(self) -> bool:
        return not any(each.is_changing or self._will_learn_of_end(number) for number, each in self._services.items())

    def _will_learn_of_end(self, number: int) -> bool:
        """Return whether a host has missed the end of its cluster, and can reach another one that will tell it."""
        healthy = self._healthy()
        if (node := healthy.get(number)) is None:
            return False
        try:
            voters = node.position().voters
        except RaftclusterError:  # It has just stopped, and the next poll shows why.
            return True
        peers = {self._numbers[each] for each in voters if self._can_reach(number, each)}
        archives = [Archive(archive(self.path(each))) for each in peers.intersection(healthy) - {number}]
        return any(each.find(node.cluster_id) for each in archives)

    def _is_majority(self, nodes: Sequence[ControlledNode]) -> bool:
        """Return whether `nodes` include a majority of the voters.

        The set of voters is taken from the node with the highest log index, because a test may remove members.
        """
        if not nodes:
            return False
        voters = max((each.position() for each in nodes), key=lambda each: max(each.indexes)).voters
        return 2 * len(voters & {each.id for each in nodes}) > len(voters)


def _check_extensions(extensions: object) -> None:
    """Reject extension instances, which all nodes would share. Other mistakes are left for `Node` to detect."""
    if not isinstance(extensions, Iterable):
        return
    for each in extensions:
        if isinstance(each, Extension):
            kind = type(each).__name__
            raise Rejected(
                f"each node needs its own instance of the extension {kind}",
                subject="extensions",
                remedy=f"give the class, or a function that creates one: extensions=[{kind}]",
            )


def _application(
    app: str | None, state_machines: Sequence[Machine], settings: Mapping[str, Any]
) -> tuple[Sequence[Machine], dict[str, Any]]:
    """Return all state machines, and the other arguments of `Node.open`, including those that `app` names."""
    settings = dict(settings)
    machines = (*state_machines, *settings.pop("machines", ()))
    if app is None:
        return machines, settings
    named = app_arguments(app)
    settings["extensions"] = [*_factories(app, "extensions"), *settings.get("extensions", ())]
    settings.setdefault("features", named.get("features"))
    if "product" in named:
        settings.setdefault("product", named["product"])
    return (*_factories(app, "machines"), *machines), settings


def _factories(app: str, key: str) -> list[Callable[[], Any]]:
    """Return a function for each of the application's machines or extensions, so that every node gets new instances."""

    def create(index: int) -> Any:
        part = app_arguments(app)[key][index]
        return part() if isinstance(part, type) else part

    return [partial(create, index) for index in range(len(app_arguments(app).get(key, ())))]


def _instances(machines: Iterable[Machine]) -> list[StateMachine | Migration]:
    given: list[Any] = list(machines)
    if any(isinstance(each, list | tuple) for each in given):
        raise Rejected("the state machines are in a list", subject="machines", remedy="write Cluster(3, Limits, Jobs)")
    return [each() if callable(each) else each for each in given]


def _common_leader(nodes: Sequence[ControlledNode]) -> str | None:
    """Return the leader's id if `nodes` are fully connected and all follow the same one of them, otherwise None."""
    ids = {each.id for each in nodes}
    positions = [each.position() for each in nodes]
    leader = positions[0].leader
    is_followed = all(each.leader == leader and ids <= each.reached for each in positions)
    return leader if leader in ids and is_followed else None


def _ready_leader(nodes: Sequence[ControlledNode]) -> str | None:
    """Return the id of the common leader if it is ready, otherwise None.

    The leader is ready once every node has reported its application's features and migrations, and has applied all
    committed entries.
    """
    if _common_leader(nodes) is None:
        return None
    for node in nodes:
        node.wait_ready(POLL_SECONDS)
    if not all(each.has_reported() for each in nodes):
        return None
    for node in nodes:
        node.query("cluster", lambda tables, now: None, consistency="linearizable")
    return _common_leader(nodes)
