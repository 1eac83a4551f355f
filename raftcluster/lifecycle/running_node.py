"""Asks the node that runs in a data directory, for functions that cannot import `Client` from the layer above."""

from pathlib import Path
from typing import Final

from raftcluster.calls.node_client import NodeClient
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import ANSWER_SECONDS
from raftcluster.calls.socket_path import socket_at
from raftcluster.codec import Value
from raftcluster.internal.system.directory_owner import refuse_foreign_links

_SOCKET: Final = "control.sock"


def ask_running(path: Path, method: str) -> Value:
    """Make a call on the control socket in `path`. Raises `NotRunning` if no node serves it."""
    refuse_foreign_links(path, [path / _SOCKET])
    return _SingleCalls(socket_at(str(path), _SOCKET), ANSWER_SECONDS).call(method)


class _SingleCalls(NodeClient):
    """Makes each call on a connection of its own."""

    def connection(self) -> NodeConnection:
        return NodeConnection(self.path, reconnects=False)

    def release(self, connection: NodeConnection) -> None:
        connection.drop()

    def patience(self, seconds: float | None = None) -> float:
        return ANSWER_SECONDS if seconds is None else seconds
