"""The control socket of a host that has no node yet."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from raftcluster.codec import Value
from raftcluster.errors import NotRunning
from raftcluster.lifecycle.forming.empty_host import Waiting
from raftcluster.server.call_server import CallServer
from raftcluster.server.client_connection import ClientConnection


class WaitingServer(CallServer):
    """Answers every client with a `NotRunning` error that explains what the host is waiting for.

    Scripts that wait for the node see the same error and exit code as they would without a socket.
    """

    speaks_first = False

    def __init__(self, path: Path, waiting: Callable[[], Waiting], group: str | int | None = None) -> None:
        """Set up the server. `group` (a name or an id) may connect in addition to the owner and root."""
        super().__init__(None, path, {}, "control", int(group) if group and str(group).isdecimal() else group)
        self._waiting = waiting

    def start(self) -> None:
        """Create the socket, and let its group traverse the data directory. See `CallServer.start` for errors."""
        super().start()
        if self._group is not None:
            directory = Path(self.path).parent
            directory.chmod(directory.stat().st_mode | 0o011)

    def facts(self) -> dict[str, Value]:
        """Return no facts, since there is no node."""
        return {}

    def refusal(self, connection: ClientConnection) -> NotRunning:
        """Return the error that explains what the host is waiting for."""
        return NotRunning(f"this host has no node yet, and is {self._waiting().text}", subject=self.path)
