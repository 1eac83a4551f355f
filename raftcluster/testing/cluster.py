"""A cluster of real nodes in one process, with the faults that a test may cause."""

from __future__ import annotations

import math
import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, Unpack

from raftcluster.assembly.node import Node, NodeSettings
from raftcluster.assembly.operations import join
from raftcluster.consensus.ports import Timing
from raftcluster.errors import DataVersion, Excluded, OutcomeUnknown, Rejected, Removed, Unavailable
from raftcluster.events.system_log import SystemLog
from raftcluster.extension import Extension
from raftcluster.internal import limits
from raftcluster.internal.arguments import invalid
from raftcluster.internal.file_status import exists
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.threads import ThreadPool
from raftcluster.machine import StateMachine
from raftcluster.membership import creation
from raftcluster.migration import Migration
from raftcluster.node.surroundings import Surroundings
from raftcluster.objects import Replicated
from raftcluster.server.call_server import WorkerServer
from raftcluster.testing.agreement import ReplicasDiffer, differences, exclusions
from raftcluster.testing.node import ControlledNode, sign_in_process
from raftcluster.testing.recording import NodeRecorder
from raftcluster.testing.replay import ClusterReplay, ReplayOutcome
from raftcluster.transport import sockets
from raftcluster.transport.certificates import Token

if TYPE_CHECKING:
    from raftcluster.assembly.worker import Worker

TESTING_SECONDS: Final = 60.0
"""Each wait of a test's cluster may take this long, because its host may have much other work."""

T = TypeVar("T")
Machine = StateMachine | Migration | Callable[[], StateMachine | Migration]

LOOPBACK: Final = "127.0.0.1"
REALM: Final = "standalone"
LOOK_SECONDS: Final = 0.01
JOINERS: Final = limits.JOIN_STREAMS - 1
"""This many nodes join at once, and share one generation of certificates."""
SETTINGS: Final[NodeSettings] = {
    "nameservers": "none",
    "outlet": SystemLog(journal=None, syslog=None),
    # The table comparer would stop a node that differs at some moment of the test. `check` names the table at its end.
    "timing": Timing(compare=math.inf),
}


class Cluster:
    """A cluster of real nodes in this process, for tests. The nodes use TLS and files, and need no privileges.

    `cluster[0]` is the first `Node`. Iteration yields the running nodes, and `len` counts all. When a `with` block ends
    without an error, it calls `check`. In any case it closes the cluster.

    If a majority of the voters runs and is connected, a method that changes the cluster returns only when these nodes,
    and the observers on their side, have a leader and have applied all that it has committed. It raises `TimeoutError`
    if that takes a minute.

    Only one thread at a time may call the methods. Any thread may use the nodes and the workers.
    """

    def __init__(
        self,
        size: int = 3,
        *state_machines: Machine,
        directory: str | os.PathLike[str] | None = None,
        product: str = PRODUCT,
        mail: bool = True,
        replay: bool = True,
        observers: int = 0,
        **settings: Unpack[NodeSettings],
    ) -> None:
        """Form a cluster, and wait until all its nodes vote or observe.

        Args:
            size: The number of voters. They are numbered from 0, and named mx0, mx1 and so on.
            *state_machines: The program's state machines or `Migration`s. A class or function is called at each start
                of a node, whereas an instance is shared by all nodes.
            directory: The directory for the nodes' data, which stays there. By default a temporary one is used.
            product: The product's name and version, as for `Node.open`.
            mail: False for a cluster without mail, as for `init`.
            replay: False if `check` shall not repeat the commands in another process.
            observers: The number of further nodes that never vote. Their numbers and names follow those of the voters.
            **settings: Further keywords for `Node.open`. Give `extensions` as classes or functions, since each start
                of a node needs instances of its own.

        Raises:
            Rejected: `size` or `observers` is not a possible number, the state machines are given in a list, or an
                extension is given as an instance.
        """
        if type(size) is not int or not 1 <= size <= limits.VOTERS:
            raise invalid("size", size, f"begin with the number of nodes, 1 to {limits.VOTERS}: Cluster(3, Limits)")
        if type(observers) is not int or not 0 <= observers <= limits.OBSERVERS:
            raise invalid("observers", observers, f"give their number, 0 to {limits.OBSERVERS}")
        self._first_observer = size
        size += observers
        _check_extensions(settings.get("extensions", ()))
        self._has_mail = mail
        self._replay = ClusterReplay() if replay else None
        self._machines: list[Sequence[Machine]] = [(*state_machines, *settings.pop("machines", ()))] * size
        self._settings: dict[str, Any] = {**SETTINGS, **settings, "product": product}
        self._own_settings: dict[int, dict[str, Any]] = {}
        self._nodes: dict[int, ControlledNode] = {}
        self._numbers: dict[str, int] = {}
        """The number of each node by its id."""
        self._sides: Counter[int] = Counter()
        """The side of the partition for each node's number, 0 by default. Nodes on the same side reach each other."""
        self._advanced_ms = 0
        self._workers: dict[int, Worker] = {}
        self._servers: dict[int, WorkerServer] = {}
        self._undo = ExitStack()
        try:
            self._temporary = Path(self._undo.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-")))
            self._directory = self._temporary if directory is None else Path(directory)
            self._ports = self._reserve_ports(size)
            self._undo.callback(self._close_nodes)
            self._form()
        except BaseException:
            self.close()
            raise

    # ---- nodes

    def __len__(self) -> int:
        """Return the number of nodes, whether they run or not."""
        return len(self._machines)

    def __iter__(self) -> Iterator[Node]:
        return iter([self._nodes[number] for number in sorted(self._nodes)])

    def __getitem__(self, number: int) -> Node:
        """Return the node with this number, which is a new object after `start`. Raises `Rejected` if it is stopped."""
        return self._running(number)

    def path(self, number: int) -> Path:
        """Return the data directory of the node with this number."""
        return self._directory / f"node{number}"

    def leader(self) -> int:
        """Return the number of the node that leads.

        Raises:
            Unavailable: No majority of the voters runs and is connected.
        """
        if (number := self._wait_for_majority()) is None:
            raise Unavailable("no majority of the nodes is connected", subject="cluster", remedy="call start or heal")
        return number

    def worker(self, number: int) -> Worker:
        """Return a `Worker` of the node with this number.

        The worker connects again when the node is restarted. Other processes may open workers at its `path`.

        Raises:
            Rejected: The node does not run.
        """
        from raftcluster.assembly.worker import Worker  # This loads the mail code, which the nodes may do without.

        self._running(number)
        if number not in self._workers:
            self._serve_workers(number)
            self._workers[number] = self._undo.enter_context(closing(Worker(self._socket(number))))
        return self._workers[number]

    # ---- faults and time

    def stop(self, number: int) -> None:
        """Close the node with this number in good order. Raises `Rejected` if it does not run."""
        self._end(number, ControlledNode.close)
        self._wait_for_majority()

    def kill(self, number: int) -> None:
        """End the node with this number as if its process were killed. Raises `Rejected` if it does not run.

        The node does not hand over its leadership, and writes no last checkpoint.
        """
        self._end(number, ControlledNode.kill)
        self._wait_for_majority()

    def start(self, number: int, *state_machines: Machine, **settings: Any) -> Node:
        """Start a node that was stopped or killed.

        If `Node.open` raises, so does this. The node then stays stopped, and keeps its former program.

        Args:
            number: The number of the node.
            *state_machines: If any are given, they replace the node's state machines from now on.
            **settings: Keywords for `Node.open`, which replace the node's own from now on.

        Returns:
            The started node.

        Raises:
            Rejected: The node runs already.
        """
        if self._known(number) in self._nodes:
            raise Rejected(f"node {number} is running", subject=f"mx{number}", remedy=f"call stop({number}) first")
        machines = (*state_machines, *settings.pop("machines", ())) or self._machines[number]
        node = self._open(number, machines=_instances(machines), **settings)
        try:
            self._wait_for_majority()
            if node.failure is not None:
                raise node.failure
        except BaseException:
            self._end(number, ControlledNode.close)
            raise
        self._machines[number] = machines
        self._own_settings.setdefault(number, {}).update(settings)
        return node

    def partition(self, *groups: Collection[int]) -> None:
        """Cut the links between groups of nodes. This replaces any earlier partition.

        Args:
            *groups: Lists of the nodes' numbers, as in `partition([0], [1, 2])`. The nodes that are in no list form one
                more group.

        Raises:
            Rejected: A group is no list, or a number is unknown or named twice.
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
            node.mesh.recheck()
        self._wait(self._is_cut, "the links between the groups to end")
        self._wait_for_majority()

    def heal(self) -> None:
        """End the partition, so that all running nodes reach each other again."""
        self.partition()

    def advance(self, seconds: float) -> None:
        """Move the cluster time ahead by `seconds`, so that rows expire, leases end and state machines tick.

        It holds for all nodes, including those that start later. The clocks of the process do not move. So deadlines
        are not affected, nor is the time for which a holder trusts its lease.

        Raises:
            Rejected: `seconds` is negative, or all jumps together would exceed about 2,000 years.
        """
        if type(seconds) not in (int, float) or not 0 <= seconds * 1000 < limits.TIME_MS / 2 - self._advanced_ms:
            raise invalid("seconds", seconds, "give 0 or more, and at most 2,000 years in all")
        self._advanced_ms += math.ceil(seconds * 1000)
        if (leader := self._wait_for_majority()) is not None:
            self._wait(partial(self._mark, leader), "an entry with the new time")
            self._wait_for_majority()

    # ---- the end

    def check(self) -> None:
        """End any partition, start the stopped nodes, and check that all nodes have the same tables and results.

        A node is not compared if it was removed, or if its program is too old for the cluster.

        The commands of the program's own state machines are then repeated in another process, which has another hash
        seed, clock and time zone. It imports their modules; from a script it takes only the definitions. The warning
        `NotReplayed` names a state machine for which this is not possible.

        Raises:
            ReplicasDiffer: The nodes differ, one has been excluded, or a command differs in another process.
            Damaged: A node has stored data that cannot be read.
        """
        if not exists(self._temporary):  # It was closed.
            return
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
            except (DataVersion, Removed):
                continue
        leader = self._wait_for_majority()
        excluded += [each.failure.message for each in self if isinstance(each.failure, Excluded)]
        if excluded:
            raise ReplicasDiffer([*exclusions(map(self.path, range(len(self)))), *excluded])
        if leader is not None:
            report = self._wait(partial(self[leader].verify, deadline=TESTING_SECONDS), "the comparison")
            of_extensions = [machine for extension in self[leader].extensions for machine in extension.machines]
            program = [*self._program(leader), *of_extensions]
            machines = [each.latest if isinstance(each, Migration) else each for each in program]
            if found := differences(report, [each.name for each in machines if isinstance(each, Replicated)]):
                # After the first command that differs, the nodes had different tables, so later ones prove nothing.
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
        """End all nodes without a `check`, and remove the temporary directory. A second call does nothing."""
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
            for number in self._nodes:
                ending.callback(self._end, number, ControlledNode.close)

    # ---- forming

    def _reserve_ports(self, count: int) -> list[int]:
        return [sockets.bound(self._undo.enter_context(sockets.reserve(LOOPBACK)))[1] for _ in range(count)]

    def _form(self) -> None:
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

    def _found(self, *, lab: bool = False) -> None:
        address = (LOOPBACK, self._ports[0])
        product = self._settings["product"]
        sign = self._surroundings(0).sign
        creation.init(
            self.path(0),
            "mx0",
            address,
            address,
            product,
            cluster="test",
            lab=lab,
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
        surroundings = Surroundings(lambda: self._advanced_ms, partial(self._can_reach, number), sign_in_process)
        if self._replay is None:
            return surroundings
        recorder = NodeRecorder(self._replay.recording)
        return replace(surroundings, wrap_machine=recorder.wrap, on_entry=recorder.on_entry)

    def _can_reach(self, number: int, peer: str) -> bool:
        return self._sides[self._numbers.get(peer, number)] == self._sides[number]

    def _open(self, number: int, **settings: Any) -> ControlledNode:
        settings = {
            "machines": self._program(number),
            **self._settings,
            **self._own_settings.get(number, {}),
            **settings,
        }
        node = ControlledNode(self.path(number), self._surroundings(number), **settings)
        self._nodes[number] = node
        self._numbers[node.id] = number
        for other in self._healthy().values():
            other.mesh.recheck()  # The others dial at once.
        if number in self._workers:
            self._serve_workers(number)
        return node

    def _end(self, number: int, how: Callable[[ControlledNode], None]) -> None:
        node = self._running(number)
        del self._nodes[number]
        with ExitStack() as ending:
            ending.callback(how, node)
            if number in self._servers:
                self._servers.pop(number).close()

    def _socket(self, number: int) -> Path:
        return self._temporary / f"workers{number}.sock"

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

    def _wait(self, attempt: Callable[[], T | None], what: str) -> T:
        """Repeat `attempt` until its result is true, and return that. `what` names the goal in a `TimeoutError`.

        An attempt is also repeated if the cluster has not answered it in time.
        """
        end = time.monotonic() + TESTING_SECONDS
        cause = None
        while time.monotonic() < end:
            try:
                if result := attempt():
                    return result
            except (Unavailable, OutcomeUnknown) as error:
                cause = error
            time.sleep(LOOK_SECONDS)
        failures = "".join(f"; {each.name} has failed: {each.failure}" for each in self if each.failure is not None)
        raise TimeoutError(f"waited {TESTING_SECONDS:g} s for {what}{failures}") from cause

    def _mark(self, number: int) -> bool:
        self[number].propose("cluster", ["mark"])
        return True

    def _is_cut(self) -> bool:
        nodes = self._healthy().items()
        return all(self._can_reach(number, peer) for number, node in nodes for peer in node.mesh.links())

    def _is_settled(self) -> bool:
        """Return whether the running nodes follow one leader, have applied its log, and have no membership work."""
        nodes = list(self._nodes.values())
        ids = {each.id for each in nodes}
        if not all([each.is_reconciled(ids) for each in nodes]):  # noqa: C419 - each call wakes a reconciler
            return False
        positions = [each.position() for each in nodes]
        indexes = {index for each in positions for index in each.indexes}
        return _common_leader(nodes) is not None and len(indexes) == 1

    def _wait_for_majority(self) -> int | None:
        """Wait until a majority has a ready leader, and return its number. Without a majority, return None at once."""
        (leader,) = self._wait(self._look_at_majority, "a majority of the nodes to have a leader")
        return leader

    def _look_at_majority(self) -> tuple[int | None] | None:
        """Return the result for `_wait_for_majority` in a tuple, or None while there is something to wait for."""
        healthy = self._healthy()
        try:
            for side in {0, *self._sides.values()}:
                nodes = [node for number, node in healthy.items() if self._sides[number] == side]
                if self._is_majority(nodes):
                    leader = _ready_leader(nodes)
                    return None if leader is None else (self._numbers[leader],)
        except Rejected:
            if healthy == self._healthy():
                raise
            return None  # A node has just stopped for good, and counts no more.
        return (None,)

    def _is_majority(self, nodes: Sequence[ControlledNode]) -> bool:
        """Return whether these nodes are a majority. The longest log names the voters, as a test may remove members."""
        if not nodes:
            return False
        voters = max((each.position() for each in nodes), key=lambda each: max(each.indexes)).voters
        return 2 * len(voters & {each.id for each in nodes}) > len(voters)


def _check_extensions(extensions: object) -> None:
    """Raise `Rejected` for an instance of an extension, which all nodes would share. `Node` finds other mistakes."""
    if not isinstance(extensions, Iterable):
        return
    for each in extensions:
        if isinstance(each, Extension):
            kind = type(each).__name__
            raise Rejected(
                f"each node needs its own instance of the extension {kind}",
                subject="extensions",
                remedy=f"give the class, or a function that makes one: extensions=[{kind}]",
            )


def _instances(machines: Iterable[Machine]) -> list[StateMachine | Migration]:
    given: list[Any] = list(machines)
    if any(isinstance(each, list | tuple) for each in given):
        raise Rejected("the state machines are in a list", subject="machines", remedy="write Cluster(3, Limits, Jobs)")
    return [each() if callable(each) else each for each in given]


def _common_leader(nodes: Sequence[ControlledNode]) -> str | None:
    """Return the leader's id if these nodes are linked with each other and all follow one of them, or else None."""
    ids = {each.id for each in nodes}
    positions = [each.position() for each in nodes]
    leader = positions[0].leader
    is_followed = all(each.leader == leader and ids <= each.reached for each in positions)
    return leader if leader in ids and is_followed else None


def _ready_leader(nodes: Sequence[ControlledNode]) -> str | None:
    """Return the id of the common leader if it is ready, or else None.

    It is ready when the cluster knows each node's program, and each node has applied all that is committed.
    """
    if _common_leader(nodes) is None:
        return None
    for node in nodes:
        node.wait_ready(LOOK_SECONDS)
    if not all(each.has_reported() for each in nodes):
        return None
    for node in nodes:
        node.query("cluster", lambda tables, now: None, consistency="linearizable")
    return _common_leader(nodes)
