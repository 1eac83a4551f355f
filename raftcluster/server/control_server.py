"""The control sockets, through which administrators on the host call the node."""

__lazy_modules__ = ["raftcluster.lifecycle.forming.empty_host"]

import asyncio
import os
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from raftcluster.calls import access
from raftcluster.calls.call import SocketCall
from raftcluster.calls.protocol import CallRequest
from raftcluster.codec import Value
from raftcluster.errors import MissingPrivilege, NotRunning, RaftclusterError, Refusal
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.offers import Right
from raftcluster.lifecycle.forming.empty_host import Waiting
from raftcluster.node.backend import NodeBackend
from raftcluster.server.call_server import CallServer, OfferedCall, ServedNode, offered_calls, user_name
from raftcluster.server.client_connection import ClientConnection

if TYPE_CHECKING:
    from raftcluster.node.node import CoreNode

STEPS: Final = "cluster."
"""The prefix of the calls that a service executes, and not its node."""
_ADMITTING: Final = ("members.invite", "certs.export")
"""The calls that tell another host where to reach this one."""


class HostSteps(Protocol):
    """The part of a service that moves its host between clusters."""

    @property
    def calls(self) -> Iterable[SocketCall]: ...

    def may_need_restart(self) -> bool:
        """Return True if `reachable_node` may have to restart the node."""
        ...

    def reachable_node(self) -> NodeBackend:
        """Open the cluster's port if it is closed, and return the node."""
        ...


class ControlServer(CallServer):
    """The control socket, for administrators: the node's owner and root. `Client` is the client side."""

    _speaks_first = False
    _max_streams = 16
    connections = 64
    _threads_per_queue = 8
    _can_streams_wait = False  # An administrator's watches are long-lived, so excess ones are refused immediately.

    def __init__(self, node: CoreNode, path: str | os.PathLike[str], steps: HostSteps | None = None) -> None:
        """Set up the server. The socket is not created until `start` is called.

        Args:
            node: The node that executes the calls.
            path: The path of the socket.
            steps: The owner of further calls, if the service changes its cluster by itself.
        """
        calls = offered_calls(node)
        if steps is not None:
            calls |= {call.name: OfferedCall(call, steps) for call in steps.calls}
            for name in _ADMITTING if steps.may_need_restart() else ():
                calls[name] = calls[name]._replace(call=replace(calls[name].call, outlasts_node=True))
        super().__init__(node, ServedNode.of(node), path, calls, "control")
        self._steps = steps

    def _unknown(self, message: CallRequest) -> RaftclusterError:
        if self._steps is not None or not message.method.startswith(STEPS):
            return super()._unknown(message)
        text = "the program that runs this node does not let it change its cluster"
        return Refusal(text, subject=message.method[:80], remedy="give its service the argument standalone")

    def _bind(self, offered: OfferedCall, message: CallRequest, connection: ClientConnection) -> Callable[..., Any]:
        bind = super()._bind
        work = bind(offered, message, connection)
        if (steps := self._steps) is None or offered.owner is steps or not offered.call.outlasts_node:
            return work
        return lambda **changed: bind(offered._replace(owner=steps.reachable_node()), message, connection)(**changed)

    def _node_info(self) -> dict[str, Value]:
        """Return the node's info, with that for workers, because a `Client` can do all that they can."""
        try:
            return {**self._backend.extensions.worker_facts(), **super()._node_info()}
        except RaftclusterError:  # An operator needs this socket most while the node is in trouble.
            return {**self._about, **super()._node_info()}


class GroupServer(ControlServer):
    """A control socket for a Unix group. It serves only the calls that the right permits; see `calls.access`."""

    def __init__(self, node: CoreNode, directory: Path, right: Right, group: str | int) -> None:
        super().__init__(node, access.group_socket(directory, right))
        self._directory = directory
        self._right: Right = right
        self._group = int(group) if str(group).isdecimal() else group

    async def _open(self, loop: asyncio.AbstractEventLoop) -> None:
        # The execute bits are never removed, so that the group can tell a stopped node from a missing permission. They
        # do not make any file readable.
        grant = self._directory.stat().st_mode | 0o011
        await super()._open(loop)
        self._directory.chmod(grant)

    def _node_info(self) -> dict[str, Value]:
        """Return only the node's own info. What its extensions provide to workers may be confidential."""
        return CallServer._node_info(self)  # noqa: SLF001

    def _author(self, connection: ClientConnection) -> str:
        """Return the name of the client's user, as identified by the kernel."""
        return user_name(connection.user)

    def _is_trusted(self, connection: ClientConnection) -> bool:
        return False

    def _may_call(self, name: str) -> bool:
        return name in self._calls and self._calls[name].call.is_open_to(self._right)

    def _recorded_author(self, connection: ClientConnection, named: Value) -> Value:
        return self._author(connection)

    def _find(self, message: CallRequest) -> OfferedCall:
        if not message.method.startswith(STEPS):
            offered = super()._find(message)
            if self._may_call(message.method):
                return offered
        name = message.method[:80]
        raise MissingPrivilege(f"the {self._right} group may not call {name}", subject=name, remedy="run it with sudo")

    def _bind(self, offered: OfferedCall, message: CallRequest, connection: ClientConnection) -> Callable[..., Any]:
        if isinstance(message.arguments, dict):
            message.arguments.pop("author", None)
        work = super()._bind(offered, message, connection)
        redact = offered.call.redact
        if self._right == "read" and redact is not None:
            return lambda **changed: redact(work(**changed))
        return work


class WaitingServer(CallServer):
    """The control socket of a host that has no node yet.

    It answers every client with a `NotRunning` error that explains what the host is waiting for. Scripts that wait for
    the node see the same error and exit code as they would without a socket.
    """

    _speaks_first = False

    def __init__(self, path: Path, waiting: Callable[[], Waiting], group: str | int | None = None) -> None:
        """Set up the server. `group` (a name or an id) may connect in addition to the owner and root."""
        no_node = cast("CoreNode", None)  # This server refuses each client before a call could need the node.
        state = ServedNode(Supervision(), change_count=None, applied_index=lambda: 0, is_closed=lambda: False)
        super().__init__(no_node, state, path, {}, "control", int(group) if group and str(group).isdecimal() else group)
        self._waiting = waiting

    def start(self) -> None:
        """Create the socket, and let its group traverse the data directory. See `CallServer.start` for errors."""
        super().start()
        if self._group is not None:
            directory = Path(self.path).parent
            directory.chmod(directory.stat().st_mode | 0o011)

    def _node_info(self) -> dict[str, Value]:
        """Return no info, since there is no node."""
        return {}

    def _reason_to_refuse(self, connection: ClientConnection) -> NotRunning:
        """Return the error that explains what the host is waiting for."""
        return NotRunning(f"this host has no node yet, and is {self._waiting().text}", subject=self.path)
