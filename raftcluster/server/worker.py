"""The client side of the worker socket, with the core's calls."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NoReturn, Self
from uuid import UUID

from raftcluster.calls.node_client import WorkerBacklog
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.remote_lines import RemoteLines
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.codec import Value
from raftcluster.config.worker import WorkerConfig
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.internal.closing import Closing
from raftcluster.internal.host import Completion
from raftcluster.internal.private import internals
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.retries.request_ids import chosen_id
from raftcluster.internal.system import forks
from raftcluster.internal.waiting.aio import Followers
from raftcluster.internal.waiting.leaders import LeaderCallback, LeaderThread
from raftcluster.leases import machine as lease
from raftcluster.leases.api import Leases
from raftcluster.leases.remote import WorkerLeaseHost
from raftcluster.server.api import NodeApi, RemoteProposer


class _WorkerClient(StreamClient):
    """Makes a worker's calls, all on one connection."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        timeout: float | None,
        patience: float | None,
        on_fork: Callable[[bool], None],
    ) -> None:
        """Set up the client. A forked child calls `on_fork` with whether its parent had a connection.

        That reference keeps the worker alive while a program holds only one of its parts, such as `worker.lease`.
        """
        super().__init__(path, timeout)
        self._patience = patience
        self._after_fork = on_fork
        # Only the first connection is used. Threads that race to make the first call may append unused ones.
        self._connections: list[NodeConnection] = []
        self._closed = False
        forks.on_fork(self, _WorkerClient._on_fork)

    def _on_fork(self) -> None:
        was_connected = bool(self._connections)
        self._connections = []
        self._after_fork(was_connected)

    def connection(self) -> NodeConnection:
        """Return the worker's connection. Raises `Unavailable` after `close`."""
        forks.notice()
        if not self._connections:
            self._connections.append(NodeConnection(self._socket_path, reconnects=True))
            WorkerBacklog.of(self._connections[0]).attach(self._connections[0])
        if self._closed:  # Checked second, so that `close` finds every connection that is handed out.
            raise Unavailable("the worker was closed", subject=self.path)
        return self._connections[0]

    def release(self, connection: NodeConnection) -> None:
        """Keep the connection for the next call."""

    def patience(self, seconds: float | None = None) -> float:
        """Return how long to wait for a node that is down.

        The result is the worker's `patience` if that is set. Otherwise it is the call's timeout `seconds`, which
        defaults to `CALL_SECONDS`.
        """
        if self._patience is not None:
            return self._patience
        return limits.CALL_SECONDS if seconds is None else seconds

    def check_may_wait(self) -> None:
        """Raise `Rejected` if the calling thread must not wait for the node."""
        forks.notice()
        for connection in self._connections:
            connection.check_may_wait()

    def close(self) -> None:
        """Deliver the backlog if the node responds, and disconnect."""
        self._closed = True
        for connection in self._connections:
            backlog = WorkerBacklog.of(connection)
            if not connection.closed:
                backlog.flush()
            connection.close()
            backlog.on_closed()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a Worker cannot be pickled, because its sockets belong to one process: "
            "pass worker.path, and create a Worker in the other process"
        )


class CoreWorker(NodeApi, Closing):
    """The part of `Worker` that works with every cluster."""

    config: WorkerConfig
    _client: _WorkerClient

    def __init__(
        self, path: str | os.PathLike[str], *, timeout: float | None = None, patience: float | None = None
    ) -> None:
        super().__init__(_WorkerClient(path, timeout, patience, self._on_fork))
        self.config = WorkerConfig(self._client)
        self._callbacks = Followers()
        self._lease_host = WorkerLeaseHost(self)
        self.lease = Leases(self._lease_host, RemoteLines(self._client, lease.NAME))

    def _on_fork(self, was_connected: bool) -> None:
        """Reset the state in a forked child, which has none of the parent's threads."""
        self._callbacks = Followers()
        if was_connected:
            self._lease_host.detach()
            self._lease_host = WorkerLeaseHost(self)
            # Reinitialize in place, because a fork from C may be noticed only during a call on `worker.lease`.
            Leases.__init__(self.lease, self._lease_host, RemoteLines(self._client, lease.NAME))
            internals(self.config).on_fork()

    def __reduce__(self) -> NoReturn:
        self._client.__reduce__()

    def __copy__(self) -> Self:
        """Return a shallow copy that shares this worker's state. By default, `copy` would fail in `__reduce__`."""
        twin = object.__new__(type(self))
        vars(twin).update(vars(self))
        return twin

    @property
    def id(self) -> str:
        """The node's id."""
        return str(self.about()["id"])

    @property
    def name(self) -> str:
        """The node's name."""
        return str(self.about()["name"])

    def about(self) -> dict[str, Value]:
        """Return the node's `id` and `name`, and the facts that its extensions provide to workers.

        Raises:
            NotRunning: The node did not answer within the worker's `patience`.
        """
        return self._client.connection().wait_about(self._client.patience())

    def propose(
        self, machine: str, command: Value, *, id: bytes | UUID | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """Replicate a command to one of the application's own state machines, as `Node.propose` does.

        The command takes effect only once, even if the worker has to retry it after a lost connection.

        Args:
            machine: The name of the state machine.
            command: The command, made of plain values.
            id: The request id, which is a UUID or 16 bytes. By default, a new one is generated.
            deadline: How long to wait for the result, in seconds.

        Returns:
            The result of the machine's `apply`.

        Raises:
            Rejected: The machine rejected the command, or does not accept commands from workers.
            Unavailable: The command was not applied.
            OutcomeUnknown: The command may or may not have been applied.
        """
        return self._client.request(
            "propose", {"machine": machine, "command": command, "deadline": deadline}, chosen_id(id)
        )

    async def apropose(
        self, machine: str, command: Value, *, id: bytes | UUID | None = None, deadline: float = limits.CALL_SECONDS
    ) -> Value:
        """The asyncio version of `propose`."""
        return await self._client.arequest(
            "propose", {"machine": machine, "command": command, "deadline": deadline}, chosen_id(id)
        )

    def submit(
        self,
        machine: str,
        command: Value,
        callback: Completion,
        *,
        id: bytes | UUID | None = None,
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Send a command like `propose`, without waiting for the result.

        `callback(value, error)` receives the result or the error. It runs on the connection's thread, so it must not
        block.
        """
        RemoteProposer(self._client).submit(machine, command, callback, id=chosen_id(id), deadline=deadline)

    def on_leader(self, callback: Callable[[str | None], object]) -> LeaderCallback:
        """Call `callback` whenever the leader changes, as `Node.on_leader` does.

        While the node is down, the callback is told that there is no leader. The calls continue after the node
        restarts.
        """
        self._client.connection()  # If the worker is closed, fail here rather than on the callback's thread.
        return LeaderCallback(self._callbacks.add(LeaderThread(lambda: self.stream("leaders.watch"), callback)))

    def close(self) -> None:
        """Disconnect from the node. Pending calls fail, and leases expire. Calling it again does nothing.

        If the node is responding, any undelivered mail log entries and counts are sent to it first.

        Raises:
            Rejected: The call was made where waiting is not allowed: in a callback of `submit`, or inside a command or
                a read.
        """
        self._client.check_may_wait()
        self._callbacks.close()
        internals(self.lease).close()
        self._objects.close()
        self._client.close()
        self.config.close()
        process_queue().flush()
