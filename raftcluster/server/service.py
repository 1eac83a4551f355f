"""A node with its sockets and its web server. `raftcluster.Service` is `CoreService` plus the mail extensions."""

__lazy_modules__ = [
    "raftcluster.lifecycle.forming.empty_host",
    "raftcluster.lifecycle.forming.mark",
    "raftcluster.lifecycle.forming.roster",
]

import os
import sys
import time
from abc import abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from raftcluster.calls.access import group_socket
from raftcluster.calls.socket_path import CONTROL, WORKERS
from raftcluster.errors import Refusal, Removed, Unavailable
from raftcluster.internal.arguments import to_address
from raftcluster.internal.offers import Right
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import hash_seed, malloc
from raftcluster.internal.system.directory_owner import check_may_run_node
from raftcluster.internal.system.eager_imports import resolve_own_lazy_imports
from raftcluster.internal.system.install_advice import extra_remedy
from raftcluster.internal.system.standard_streams import fill_closed_streams
from raftcluster.lifecycle.forming.empty_host import EmptyHost, Waiting
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.lifecycle.forming.roster import Roster
from raftcluster.lifecycle.last_failure import forget_failure, note_failure, noting_failure
from raftcluster.node.backend import NodeBackend
from raftcluster.node.node import PROMOTION_SECONDS, CoreNode
from raftcluster.server.call_server import CallServer
from raftcluster.server.control_server import ControlServer, GroupServer, HostSteps, WaitingServer
from raftcluster.server.open_files import raise_file_limit
from raftcluster.server.service_manager import ServiceManager
from raftcluster.server.stoppable import LOOK_SECONDS, EndReason, Stoppable
from raftcluster.server.worker_server import WorkerServer
from raftcluster.status import OptionalStatus
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.transport.handover import FormerServer, Handover

if TYPE_CHECKING:
    from raftcluster.server.web.server import WebServer

log = get_queued_logger("raftcluster.service")


READY_SECONDS: Final = 10.0
"""How long an extension may wait for a quorum before it starts listening."""


class CoreService[NodeT: CoreNode](Stoppable):
    """A context manager that runs a node and its servers. Subclasses define how the node is opened."""

    node: NodeT
    """The running node. Available once the `with` block has been entered."""
    _backend: NodeBackend
    _waiting: Waiting  # Set only if the host has to wait for its cluster.

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        workers: str | os.PathLike[str] | bool | None,
        workers_group: str | int | None,
        read_group: str | int | None,
        change_group: str | int | None,
        web: str | tuple[str, int] | None,
        mark: Mark | None,
        product: str,
        roster: Roster | None,
        join: Callable[..., object],
        notify: bool,
        dedicated: bool,
        give_up_vote: bool,
    ) -> None:
        """Store the settings, without starting anything.

        `join` is `raftcluster.join` with the application's own arguments bound. See `Service` for the other arguments.
        """
        super().__init__()
        self._path = Path(path)
        self._pid = 0
        self._workers = self._path / WORKERS if workers is True else workers or None
        self._workers_group = workers_group
        self._groups: dict[Right, str | int | None] = {"read": read_group, "change": change_group}
        self._web_address = None if web is None else to_address(web, "web")
        self._mark = mark
        self._product = product
        self._roster = roster
        self._join = join
        self._service_manager = ServiceManager(is_enabled=notify)
        self._is_dedicated = dedicated
        self._gives_up_vote = give_up_vote
        self._running = ExitStack()
        # What runs with the present node, and is closed for a restart.
        self._node_parts = ExitStack()
        self._handover = Handover()
        self._steps: HostSteps | None = None
        self._call_servers: list[CallServer] = []
        self._worker_server: WorkerServer | None = None
        self._web: WebServer | None = None
        self._is_started = False
        # Whether all servers of the present node listen, and its start is complete.
        self._is_serving = False
        self._has_formed = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {str(self._path)!r}, {getattr(self, 'node', 'not started')}>"

    @abstractmethod
    def _open_node(self) -> NodeT:
        """Open the node in the service's directory."""

    def __enter__(self) -> Self:
        try:
            with noting_failure(self._path):
                self._start()
        except Removed:
            # systemd fails a unit that exits before it is ready, even with an exit code that counts as success.
            self._service_manager.notify("READY=1")
            raise
        forget_failure(self._path)
        log.info("node %s (%s) runs in %s", self.node.name, self.node.id, self._path)
        return self

    def _start(self) -> None:
        self._pid = os.getpid()
        if not self.form():
            raise Unavailable("stopped before the cluster was formed", subject=str(self._path))
        with ExitStack() as starting:
            if self._is_dedicated:
                raise_file_limit()
                malloc.lean()
                starting.enter_context(malloc.rare_collections())
            starting.callback(self._stop_node)
            self._run_node(starting)
            self._running = starting.pop_all()

    def _run_node(self, running: ExitStack) -> None:
        """Start the first node. `running` is closed when the service stops, before the node is."""
        self._start_node()

    def _start_node(self) -> None:
        """Open the node, and start its servers."""
        is_restart = self._handover.is_restarting
        self._call_servers = []
        with ExitStack() as starting, self._handover.active():
            probes = starting.enter_context(ExitStack())
            if self._has_formed and not is_restart:
                # `/live` has already succeeded, so not answering would now count as a failure.
                self._answer_probes(probes)
            vote_due = time.monotonic() + PROMOTION_SECONDS  # Time spent waiting for a quorum counts toward this.
            node = self._open_node()
            self._backend = NodeBackend.of(node)
            self._backend.status_reader.of_service = self._status
            self.node = node
            starting.callback(self.node.close)
            self._backend.own_vote.is_given_up_at_stop = self._gives_up_vote
            with self._backend.supervision.adopting():
                if self._is_dedicated:
                    trimmer = malloc.Trimmer()
                    trimmer.start()
                    starting.callback(trimmer.close)
                if is_restart and self._wait_for_quorum():  # The clients are waiting for a node that can decide.
                    self._backend.wait_for_merge()
                self._start_servers(starting, probes)
                for extension in self._backend.extensions:
                    starting.enter_context(extension.serving(self._wait_before_listening))
            resolve_own_lazy_imports()  # The servers have loaded further modules.
            self._handover.end_restart()
            # An administrator may stop another member once this service has started, so this node must vote by then.
            self._backend.own_vote.wait(vote_due, lambda: self.node.closed or not self._stop.empty())
            self._is_started = self._is_serving = True
            if self._gives_up_vote:  # Runs first at shutdown, so the servers keep answering in the meantime.
                starting.callback(self.node.give_up_vote)
            starting.callback(self._notify_stop)
            self._node_parts = starting.pop_all()
        self._backend.replication.seed.check()  # A new member may have learned the seed from its first link.
        self._service_manager.notify("READY=1")

    def _needs_new_process(self) -> bool:
        """Return True if the node can only go on in a process with another hash seed."""
        return hash_seed.is_outdated(hash_seed.read(self._path))

    def _wait_for_calls(self) -> None:
        for server in self._call_servers:
            server.wait_for_calls()

    def _stop_node(self) -> None:
        """Stop the servers and close the node, if it runs."""
        self._is_serving = False
        with self._node_parts:
            for server in self._call_servers if self._handover.is_changing else ():
                server.drain()

    def _notify_stop(self) -> None:
        # After this notice, systemd would kill a service that starts its node again.
        if not (self._backend.is_leaving() or self._handover.is_restarting or self._needs_new_process()):
            self._service_manager.notify("STOPPING=1")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # In a forked child, everything belongs to the parent. At interpreter exit, the threads needed for closing have
        # already been stopped.
        if os.getpid() == self._pid and not sys.is_finalizing():
            log.info("stopping")
            self._running.close()
            self._was_stopped = False  # The closed node now says why it has ended, until the next start.
            if (teardown := self._backend.teardown_thread()) is not None:
                teardown.join()  # The program may use the directory as soon as it has left the block.
            # A second start in this process may have left a note.
            if self._is_started and self.node.failure is None and self.end_reason != "failed":
                forget_failure(self._path)

    def form(self) -> bool:
        """Form the cluster of the roster, if the directory is empty. See `Service.form`."""
        check_may_run_node(self._path)
        fill_closed_streams()  # The servers that answer in the meantime are closed while the node runs.
        if self._roster is None or read_state(self._path) is not HostState.EMPTY:
            return True

        def report(waiting: Waiting) -> None:
            self._waiting = waiting
            self._service_manager.notify(f"READY=1\nSTATUS={' '.join(waiting.text.split())}")

        def is_stopped() -> bool:
            return not self._stop.empty()

        resolve_own_lazy_imports()  # The wait may outlast an upgrade of the package.
        self._waiting = Waiting("asking the listed hosts")
        assert self._mark is not None
        host = EmptyHost(self._path, self._roster, self._mark, self._product, self._join, is_stopped, report)
        with ExitStack() as answering:
            self._answer_while_waiting(answering)
            report(self._waiting)
            self._has_formed = host.form()
        report(Waiting("", public="starting"))
        return self._has_formed

    def _has_ended(self) -> bool:
        if self.node.closed:
            return True
        if self.node.failure is not None:
            note_failure(self._path, self.node.failure)
            raise self.node.failure
        return False

    def _own_end(self) -> EndReason | None:
        if not self._is_started:
            return None
        if self._backend.teardown_thread() is not None:
            return "destroyed"
        if self.node.failure is not None:
            return "removed" if isinstance(self.node.failure, Removed) else "failed"
        return "stopped" if self.node.closed else None

    def _answer_while_waiting(self, answering: ExitStack) -> None:
        """Start the servers that report what this host is waiting for. `answering` will close them."""
        sockets = {group_socket(self._path, right): group for right, group in self._groups.items() if group is not None}
        for path, group in {self._path / CONTROL: None, **sockets}.items():
            server = WaitingServer(path, lambda: self._waiting, group)
            answering.callback(server.close)
            server.start()
        self._answer_probes(answering)

    def _answer_probes(self, answering: ExitStack) -> None:
        """If a web address is configured, answer health probes in place of the web server until `answering` closes."""
        if self._web_address is not None:
            with _needing_web_extra():
                from raftcluster.server.web.waiting import answering_probes

            answering.enter_context(answering_probes(self._web_address, lambda: self._waiting))

    def _start_servers(self, starting: ExitStack, probes: ExitStack) -> None:
        """Start the core's servers, and register their cleanup with `starting`.

        The control socket starts first, so that `status` works as early as possible.
        """

        def start(server: CallServer) -> None:
            server.start()
            starting.callback(self._handover.dispose, FormerServer(server.close, server.is_idle, server.retire))
            self._call_servers.append(server)

        start(ControlServer(self.node, self._path / CONTROL, self._steps))
        for right, group in self._groups.items():
            if group is None:  # A crash may have left the socket of a group that is no longer configured.
                group_socket(self._path, right).unlink(missing_ok=True)
            else:
                start(GroupServer(self.node, self._path, right, group))
        if self._web_address is not None:
            probes.close()  # This frees the port.
            web = self._make_web_server(self._web_address)
            web.start()
            starting.callback(web.close)
            self._web = web
        if self._workers is not None:
            self._worker_server = WorkerServer(self.node, self._workers, group=self._workers_group)
            start(self._worker_server)

    def _make_web_server(self, address: tuple[str, int]) -> WebServer:
        with _needing_web_extra():
            from raftcluster.server.web.server import WebServer

        return WebServer(self._backend, address)

    def _wait_before_listening(self) -> None:
        if not self._handover.is_restarting:  # A restart has already waited.
            self._wait_for_quorum()

    def _wait_for_quorum(self) -> bool:
        """Wait up to `READY_SECONDS` for the node to catch up with a quorum, and return whether it has."""
        end = time.monotonic() + READY_SECONDS
        while time.monotonic() < end and self._stop.empty():
            if self.node.closed or self.node.failure is not None:
                return False
            with suppress(Unavailable):
                self.node.wait_ready(LOOK_SECONDS)
                return True
        log.warning("no quorum yet: requests are answered without the cluster until there is one")
        return False

    def _status(self) -> OptionalStatus:
        """Return the keys that the service adds to the node's status."""
        added: OptionalStatus = {"starting": not self._is_serving or self._handover.is_changing}
        if self._worker_server is not None:
            added["workers"] = {"path": self._worker_server.path, **self._worker_server.stats()}
        if self._web is not None:
            added["web"] = self._web.status()
        return added


@contextmanager
def _needing_web_extra() -> Iterator[None]:
    """Convert a missing module in the block to a `Refusal` that explains how to install the `web` extra."""
    try:
        yield
    except ModuleNotFoundError as error:
        remedy = extra_remedy("web")
        raise Refusal(f"the web server needs {error.name}", subject="web", remedy=remedy) from error
