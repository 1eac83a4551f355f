"""`SshClient`, the `Client` of another host. Only its sockets differ: they come from a `Tunnel`."""

import os
from collections.abc import Callable
from typing import NoReturn

from raftcluster.assembly.client import Client
from raftcluster.assembly.remote_node import RemoteNode
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import ANSWER_SECONDS
from raftcluster.calls.socket_clients import ControlClient, LastingClient
from raftcluster.errors import Unavailable
from raftcluster.hosts.remote.tunnel import Tunnel
from raftcluster.internal.arguments import invalid
from raftcluster.internal.system import forks


class _TunneledClient(LastingClient):
    """Makes all calls on one socket, because each socket costs a login."""

    _handle = "client"

    def __init__(self, path: str, new_tunnel: Callable[[], Tunnel], on_fork: Callable[[bool], None]) -> None:
        super().__init__(path, None, None, on_fork)
        self._new_tunnel = new_tunnel
        self.tunnel = new_tunnel()
        forks.on_fork(self, _TunneledClient._on_fork)

    def _on_fork(self) -> None:
        self.tunnel = self._new_tunnel()  # The sessions stay with the parent.
        super()._on_fork()

    def connection(self) -> NodeConnection:
        connection = super().connection()
        self.tunnel.note_needed()
        return connection

    def _connect(self) -> NodeConnection:
        return NodeConnection(
            self.path, reconnects=True, is_pooled=False, postponements=self.postponements, connect=self.tunnel.connect
        )


class _TunneledControlClient(ControlClient):
    """Keeps one socket for the calls that are never retried, too."""

    is_local = False

    def __init__(self, path: str, new_tunnel: Callable[[], Tunnel], on_fork: Callable[[bool], None]) -> None:
        self._tunneled = _TunneledClient(path, new_tunnel, on_fork)
        super().__init__(self._tunneled, ANSWER_SECONDS)
        self._new_tunnel = new_tunnel
        self._start_afresh()
        forks.on_fork(self, _TunneledControlClient._start_afresh)

    def _start_afresh(self) -> None:
        self._tunnel = self._new_tunnel()
        self._connection = NodeConnection(
            self.path, reconnects=False, is_pooled=False, postponements=self.postponements, connect=self._tunnel.connect
        )

    def connection(self) -> NodeConnection:
        if self._lasting.is_closed:
            raise Unavailable("the client was closed", subject=self.path)
        forks.notice()
        self._tunnel.note_needed()
        return self._connection

    def close(self) -> None:
        """End the sessions, once the lasting client is closed."""
        self._connection.close()
        self._tunnel.close()
        self._tunneled.tunnel.close()


class SshClient(Client):
    """The result of `SshConnection.client`. Its `path` is `HOST:DIRECTORY`, and serves only as its name."""

    def __init__(self, path: str, new_tunnel: Callable[[], Tunnel]) -> None:
        self._control = _TunneledControlClient(path, new_tunnel, self._on_fork)
        RemoteNode.__init__(self, self._control, None)

    @property
    def path(self) -> str:
        return self._control.path

    @path.setter
    def path(self, path: str | os.PathLike[str]) -> None:
        raise invalid("path", path, "the client of another host keeps its directory: ask the connection for another")

    def close(self) -> None:
        super().close()
        self._control.close()

    def __reduce__(self) -> NoReturn:
        raise TypeError("the client of another host cannot be pickled: call raftcluster.ssh in the other process")
