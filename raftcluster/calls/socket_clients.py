"""How a `Worker` and a `Client` connect to their node, which is all that sets the two apart."""

import os
import threading
from collections.abc import Callable, Iterable
from typing import Final, NoReturn
from weakref import WeakSet, WeakValueDictionary

from raftcluster.calls.access import choose_socket
from raftcluster.calls.call import SocketCall
from raftcluster.calls.node_client import WorkerBacklog
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import ANSWER_SECONDS
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.calls.socket_path import CONTROL, socket_at
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.internal.system import forks

OWN_CONNECTIONS: Final = 4
"""Number of a `Client`'s concurrent calls that get a connection of their own. The control socket accepts only 64."""


class LastingClient(StreamClient):
    """Makes all calls on one connection, which it renews when the node restarts. A `Worker` uses only this client."""

    _handle = "worker"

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
        self.is_closed = False
        forks.on_fork(self, LastingClient._on_fork)

    @property
    def lasting(self) -> LastingClient:
        """This client itself."""
        return self

    @property
    def last_cluster_id(self) -> str | None:
        """The id of the cluster in which this client has last seen its node, or None if it has not connected yet."""
        about = next((each.about for each in self._connections), None)
        return None if about is None else str(about["cluster_id"])

    def _on_fork(self) -> None:
        was_connected = bool(self._connections)
        self._connections = []
        self.postponements.clear()
        self._after_fork(was_connected)

    def connection(self) -> NodeConnection:
        """Return the worker's connection. Raises `Unavailable` after `close`."""
        forks.notice()
        if not self._connections:
            self._connections.append(self._connect())
            WorkerBacklog.of(self._connections[0]).attach(self._connections[0])
        if self.is_closed:  # Checked second, so that `close` finds every connection that is handed out.
            raise Unavailable(f"the {self._handle} was closed", subject=self.path)
        return self._connections[0]

    def _connect(self) -> NodeConnection:
        restart_seconds = limits.RESTART_SECONDS if self._patience is None else self._patience
        return NodeConnection(
            self._socket_path, reconnects=True, restart_seconds=restart_seconds, postponements=self.postponements
        )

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
        self.is_closed = True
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


class LastingControlClient(LastingClient):
    """The lasting connection of a `Client`."""

    _handle = "client"

    def _connect(self) -> NodeConnection:
        path = socket_at(self._socket_path, CONTROL)
        if not os.path.lexists(path) and not path.endswith(".sock"):  # The node has not created its directory yet.
            path = os.path.join(path, CONTROL)
        # The control socket accepts few connections, and a program's threads must not take those of its operator.
        return NodeConnection(choose_socket(path), reconnects=True, is_pooled=False, postponements=self.postponements)


class ControlClient(StreamClient):
    """Makes calls on connections to the control socket that last only while they are in use, and never retries one."""

    def __init__(self, lasting: LastingClient, timeout: float) -> None:
        super().__init__(lasting.path, timeout, lasting.postponements)
        self._lasting = lasting
        self.restart_seconds = limits.RESTART_SECONDS
        """How long a call waits for a service that restarts its node, even beyond its timeout."""
        self._forget_connections()
        forks.on_fork(self, ControlClient._forget_connections)

    def _forget_connections(self) -> None:
        self._lock = threading.RLock()  # A signal handler may make a call within a call.
        self._own: WeakSet[NodeConnection] = WeakSet()
        # The connection of all further calls, by its path. It disconnects when the last of them lets go of it.
        self._shared: WeakValueDictionary[str, NodeConnection] = WeakValueDictionary()

    def know(self, *tables: Iterable[SocketCall]) -> None:
        """Register the calls of `tables` with both clients."""
        super().know(*tables)
        self._lasting.know(*tables)

    @property
    def lasting(self) -> LastingClient:
        """The client for leases, objects, checks and callbacks, which behave as they do in a worker."""
        return self._lasting

    def connection(self) -> NodeConnection:
        """Return a new connection, which needs no further thread, or the shared one if the client is busy."""
        if self._lasting.is_closed:
            raise Unavailable("the client was closed", subject=self.path)
        path = choose_socket(socket_at(self._socket_path, CONTROL))
        forks.notice()
        with self._lock:
            if len(self._own) < OWN_CONNECTIONS:
                connection = NodeConnection(
                    path, reconnects=False, restart_seconds=self.restart_seconds, postponements=self.postponements
                )
                self._own.add(connection)
                return connection
            if (shared := self._shared.get(path)) is None:
                shared = NodeConnection(path, reconnects=False, is_pooled=False, postponements=self.postponements)
                self._shared[path] = shared
            return shared

    def release(self, connection: NodeConnection) -> None:
        """Close the connection of a finished call, unless other calls share it."""
        if connection in self._own:
            self._own.discard(connection)
            connection.drop()

    def patience(self, seconds: float | None = None) -> float:
        """Return how long a call waits for the node to be reachable, which is the call's entire timeout.

        No shorter limit is needed, because connecting fails immediately if no node is running.
        """
        return ANSWER_SECONDS if seconds is None else seconds
