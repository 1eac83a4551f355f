"""The thread with which a service restarts its node when the host changes its cluster.

A restart stops the node, applies one of the operations of `lifecycle` to its directory, and starts the node again, also
if the operation has failed. `transport.handover` keeps the clients waiting meanwhile. Nothing is stored here: each
operation is either repeatable or completed by the next start, and the rules for the port follow from the node's tables.
"""

import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Final, NamedTuple

from raftcluster.assembly.host_directory import HostDirectory
from raftcluster.errors import RaftclusterError, Removed, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.concurrency.threads import run_on_thread
from raftcluster.internal.own_state import reading_own_state
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import hash_seed
from raftcluster.lifecycle.last_failure import note_failure
from raftcluster.membership.state import audit_trail
from raftcluster.membership.state.records import Invitation
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.trust.recovery_statement import given_up_members
from raftcluster.node.backend import NodeBackend
from raftcluster.node.firewall_rules import RemovalWatch
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.transport.handover import Handover

log = get_queued_logger("raftcluster.service")

PORT_SECONDS: Final = 60.0
"""Interval at which a host checks whether its open port is still needed, since the reasons for it expire silently."""
_IDLE_SECONDS: Final = 0.5
_POLL_SECONDS: Final = 0.05


class NodeRunner(NamedTuple):
    """The parts of a service that a restart needs."""

    handover: Handover
    node: Callable[[], NodeBackend]
    start_node: Callable[[], None]
    wait_for_calls: Callable[[], None]
    stop_node: Callable[[], None]
    needs_new_process: Callable[[], bool]
    end_wait: Callable[[], None]


def read_own_view(node: NodeBackend) -> tuple[ClusterView, list[Invitation]]:
    """Return the cluster's tables and the open invitations as `node` has them, even if it has no state yet."""
    with reading_own_state():
        view, invitations = node.api.query(
            "cluster",
            lambda rows, now: (ClusterView.read(rows, now), ClusterTables(rows).invitations()),
            consistency="local",
        )
    return view, [each for each in invitations if each.used_by is None and not each.is_dead(view.time)]


class Restarter:
    """Runs the steps that change a service's cluster, one at a time, and follows the changes that other hosts make."""

    def __init__(self, service: NodeRunner, directory: HostDirectory) -> None:
        self.directory = directory
        self.handover = service.handover
        self.is_running = False
        """False once the service has ended."""
        self.failure: Exception | None = None
        """The error that has prevented a restart."""
        self._service = service
        # None only wakes the thread.
        self._steps: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._is_closing = False
        self._has_finished = False
        """Unlike `not is_running`, it is False during the start, when the first calls already arrive."""
        self._check_port_at = 0.0

    @property
    def node(self) -> NodeBackend:
        """The service's latest node."""
        return self._service.node()

    # ---- For the service

    def start(self) -> None:
        """Start the first node, and the thread."""
        self.handover.enable()
        self.handover.survives_removal = self.directory.standalone is not None
        try:
            self._start_node()
            self.is_running = True
            self._thread = run_on_thread("raftcluster-restarts", self._run)
        except BaseException:
            self._finish()
            raise

    def follow(self, node: NodeBackend) -> None:
        """Watch a node that has just been opened."""
        replication = node.replication
        applier = replication.replica.applier
        self.handover.is_departing = False
        self._removals = removals = RemovalWatch(replication.runtime, node.mesh)

        def on_members_changed(index: int) -> None:
            if ClusterTables(applier.tables("cluster")).removing() == node.api.id or applier.is_dismantled:
                self.handover.is_departing = True
            if self.directory.can_close_port:
                removals.on_apply()
                self.keep_port_open()  # A removal may have taken long, and its host may not know of it yet.

        def is_ending() -> bool:
            is_removed = self.handover.is_departing or isinstance(node.api.failure, Removed)
            is_leaving = applier.is_dismantled or node.is_leaving()
            has_other_seed = hash_seed.is_outdated(replication.seed.record)
            return is_leaving or has_other_seed or (is_removed and self.handover.survives_removal)

        replication.runtime.on_apply("cluster", on_members_changed)
        replication.runtime.on_end(partial(self._steps.put, None))
        self.handover.is_node_ending = is_ending

    def close(self) -> None:
        """Let the current step finish, and restart the node no more."""
        self._is_closing = True
        self._steps.put(None)
        self._thread.result()

    # ---- For the steps

    def take[T](self, step: Callable[[], T]) -> T:
        """Run `step` on the thread, and return its result. Only such a step may call `restart`."""
        done: Future[T] = Future()
        self._steps.put((step, done))
        while not (self._has_finished or done.done()):
            wait([done], _IDLE_SECONDS)
        if not done.done():
            raise Unavailable("the service is stopping", subject=str(self.directory.path), remedy="start it again")
        return done.result()

    def wait_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Poll `condition` for up to `seconds`, or until the service ends. Return whether it holds."""
        end = time.monotonic() + seconds
        while not condition():
            if time.monotonic() >= end or self._is_closing or self._has_finished:
                return False
            time.sleep(_POLL_SECONDS)
        return True

    def suspend(self, reason: str) -> None:
        """Have the node refuse all changes until `restart`, which must follow.

        The running calls get a moment to finish, because some make several changes. A release that is stopped between
        its claim and its outcome could not record that the message was delivered.
        """
        self.handover.begin_restart()
        self.handover.is_departing = True
        try:
            self._service.wait_for_calls()
            self.node.replication.replica.suspend(reason)
        finally:
            self.handover.is_departing = False  # The calls of an extension may be reads, which the node can answer.

    def restart[T](self, change: Callable[[], T]) -> T:
        """Stop the node, call `change`, and start the node again. Return the result of `change`, or raise its error."""
        self.handover.begin_restart()
        try:
            self._stop_node()
            return change()
        finally:
            try:
                self.directory.prepare()
                self._start_node()
            except Exception as error:
                self.failure = error
                if not self._service.needs_new_process():
                    raise

    def keep_port_open(self) -> None:
        """Leave the port open for now, as when an invitation is about to be made."""
        self._check_port_at = time.monotonic() + PORT_SECONDS

    def is_port_needed(self) -> bool:
        """Return True if another host has a reason to connect, for as long as the node's firewall would admit it."""
        node = self.node
        view, invitations = read_own_view(node)
        if view.live().keys() != {node.api.id} or view.pending or view.destruction or invitations:
            return True
        if given_up_members(node.metadata, view) or self.directory.may_be_asked_for_tombstone():
            return True
        changes = node.api.query(
            "cluster", lambda rows, _: audit_trail.read_newest(rows, limits.SCAN_ROWS), consistency="local"
        )
        removed_at = {each.subject: each.time for each in reversed(changes) if each.action == "remove"}
        for node_id, seconds in self._removals.admissions(view).items():
            member = view.members[node_id]
            if view.time < removed_at.get(member.name, member.joined_at) + seconds * 1000:
                return True
        return False

    def close_port(self) -> None:
        """Restart the node on loopback, if it listens elsewhere only for other hosts."""
        if self.directory.can_close_port and not self.directory.is_port_closed():
            self.restart(partial(self.directory.set_port, is_open=False))

    # ---- The thread

    def _run(self) -> None:
        try:
            while not self._is_over():
                if self._has_lost_cluster():
                    log.info("restarting as a cluster of one")
                    self.restart(
                        self.directory.finish_leaving if self.node.is_leaving() else self.directory.go_on_alone
                    )
                elif time.monotonic() >= self._check_port_at:
                    self._close_unused_port()
                else:
                    self._take_next(_IDLE_SECONDS if self.handover.close_idle_servers() else _POLL_SECONDS)
        except Exception as error:  # noqa: BLE001 - The service's `wait` raises it.
            self.failure = error
        finally:
            self._finish()

    def _is_over(self) -> bool:
        if self._is_closing or self.failure is not None:
            return True
        return (self.node.api.closed or self.node.api.failure is not None) and not self._has_lost_cluster()

    def _has_lost_cluster(self) -> bool:
        """Return True if the node has stopped, and the host goes on alone."""
        is_removed = isinstance(self.node.api.failure, Removed) and self.handover.survives_removal
        return is_removed or self.node.is_leaving()

    def _take_next(self, seconds: float) -> None:
        with suppress(Empty):
            if request := self._steps.get(timeout=seconds):
                step, done = request
                try:
                    done.set_result(step())
                except Exception as error:  # noqa: BLE001 - The step's caller raises it.
                    done.set_exception(error)

    def _finish(self) -> None:
        is_passing_on = self._service.needs_new_process()
        try:
            if not is_passing_on:
                if self.failure is not None:
                    note_failure(self.directory.path, self.failure)
                self.handover.close()
        finally:
            self.is_running = False
            self._has_finished = True
        if is_passing_on:
            self._service.end_wait()

    def _close_unused_port(self) -> None:
        self._check_port_at = time.monotonic() + PORT_SECONDS
        try:
            if self.directory.can_close_port and not self.is_port_needed():
                self.close_port()
        except RaftclusterError as error:
            log.warning("the cluster's port stays open: %s", error)

    def _start_node(self) -> None:
        """Start the node. If it learns that it has lost its cluster before its servers listen, start it again."""
        path = self.directory.path
        cluster_id = self.directory.cluster_id()
        try:
            self._service.start_node()
        except Removed, Unavailable:
            state = read_state(path)
            is_removed = state is HostState.REMOVED and self.directory.standalone is not None
            if not (is_removed or state is HostState.LEAVING or self.directory.cluster_id() != cluster_id):
                raise
            self.directory.prepare()
            self._service.start_node()

    def _stop_node(self) -> None:
        self._service.stop_node()
        if (teardown := self.node.teardown_thread()) is not None:
            teardown.join()
