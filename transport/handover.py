"""What lets a service restart its node, as for a join, without turning its local clients away.

1. The listening sockets stay open, so no client finds its connection refused.
2. While the node is ending or restarting, its servers postpone the requests that it cannot decide, instead of failing
   them. They do so for at most `limits.RESTART_SECONDS`.
3. A server with open connections outlives its node, until the servers of the next node have taken over.
4. That also holds if the next node runs in a new process. The former process passes its listeners over a Unix socket,
   and exits when the new one closes that socket.
"""

import json
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from raftcluster.internal import limits
from raftcluster.internal.system import forks
from raftcluster.transport.sockets import Socket, receive_sockets, send_sockets

_FAREWELL_SECONDS: Final = 1.0
"""How long `close` waits for the former servers to send their last answers."""
_POLL_SECONDS: Final = 0.01

_current: Final[ContextVar[Handover | None]] = ContextVar("raftcluster.handover", default=None)


class FormerServer(NamedTuple):
    """A server whose node has stopped."""

    close: Callable[[], None]
    is_idle: Callable[[], bool]
    """Returns True if closing the server would interrupt no client."""
    retire: Callable[[], None]
    """Sends the server's clients on to the next server, which now answers. Idempotent."""


class Handover:
    """The state that the servers of a service's successive nodes share. Thread-safe.

    Until `enable` is called, it keeps and postpones nothing.
    """

    def __init__(self, predecessor: Socket | None = None) -> None:
        """Create the handover. `predecessor` is connected to the process that this one replaces, if any."""
        self._predecessor = predecessor
        self.is_restarting = False
        """True from the decision to stop the node until the servers of the next one answer."""
        self.is_node_ending: Callable[[], bool] = lambda: False
        """Returns True if the node is losing its cluster, and will then be restarted. Never blocks."""
        self.is_departing = False
        """True while new changes should wait for the next node, as during its removal or a dismantling."""
        self.survives_removal = False
        """Whether the node is restarted if it is removed from its cluster."""
        self._is_enabled = False
        self._postponing_since: float | None = None
        self._listeners: dict[str, list[Socket]] = {}
        self._cleanups: dict[str, Callable[[], None]] = {}
        self._shared: dict[str, Any] = {}
        self._former_servers: list[FormerServer] = []

    @staticmethod
    def current() -> Handover:
        """Return the handover of the service that is starting its node in this context."""
        return _current.get() or Handover()

    def active(self) -> AbstractContextManager[object]:
        """Make this the `current` handover for the servers that are created in the `with` block."""
        return _current.set(self)

    def enable(self) -> None:
        """Start keeping listeners. If this process replaces another, take its listeners, and finish its restart."""
        self._is_enabled = True
        if self._predecessor is None:
            return
        with self._predecessor:
            addresses, listeners = receive_sockets(self._predecessor)
            for address, inherited in zip(json.loads(addresses), listeners, strict=True):
                with inherited:
                    self._listeners.setdefault(address, []).append(_duplicate(inherited))
            if self._listeners:
                self.begin_restart()
                self.keep_waiting(self._predecessor)

    # ---- For the servers

    @property
    def is_changing(self) -> bool:
        """True if another node is about to take the place of the servers' node."""
        return self._is_enabled and (self.is_restarting or self.is_node_ending())

    def postpones(self) -> bool:
        """Return True if a request that the node cannot decide should wait for the next node."""
        if not self.is_changing:
            return False
        now = time.monotonic()
        since = self._postponing_since = self._postponing_since or now
        return now < since + limits.RESTART_SECONDS

    def listen(self, address: str, open_listeners: Callable[[], list[Socket]]) -> list[Socket]:
        """Return the non-blocking listeners of the former server at `address`, or else new ones.

        The caller closes them in either case.
        """
        if kept := self._listeners.get(address):
            return [*map(_duplicate, kept)]
        listeners = open_listeners()
        self.keep(address, listeners)
        return listeners

    def keep(self, address: str, listeners: list[Socket]) -> None:
        """Keep copies of the listeners at `address` open, in place of any earlier ones."""
        if self._is_enabled:
            for each in self._listeners.get(address, ()):
                each.close()
            self._listeners[address] = [*map(_duplicate, listeners)]

    def keeps(self, address: str) -> bool:
        """Return True if clients can still connect to `address` after its server has closed."""
        return address in self._listeners

    def on_release(self, address: str, cleanup: Callable[[], None]) -> None:
        """Call `cleanup` when `address` is no longer kept. It replaces that of an earlier server at this address."""
        self._cleanups[address] = cleanup

    def shared[T](self, name: str, create: Callable[[], T]) -> T:
        """Return the object that an earlier server has shared under `name`, or else share a new one."""
        if not self._is_enabled:
            return create()
        value: T = self._shared.setdefault(name, create())
        return value

    def dispose(self, server: FormerServer) -> None:
        """Close the server of a node that stops: now, or once it is idle if another node takes over."""
        if self.is_changing:
            self._former_servers.append(server)
        else:
            server.close()

    def keep_waiting(self, client: Socket) -> None:
        """Keep a connection open, without reading it, until the next node answers. The caller closes its own socket."""
        with suppress(OSError):  # No descriptor is free.
            copy = _duplicate(client)
            self.dispose(FormerServer(copy.close, is_idle=lambda: copy.fileno() < 0, retire=copy.close))

    # ---- For the one thread that restarts the node

    def begin_restart(self) -> None:
        """Note that the node is about to be stopped, and started again."""
        self._postponing_since = None
        self.is_restarting = True

    def end_restart(self) -> None:
        """Note that the servers of the new node answer."""
        for server in self._former_servers:
            server.retire()
        self.is_restarting = False
        self._postponing_since = None

    def close_idle_servers(self) -> bool:
        """Close the former servers that have finished their work. Return True if none is left."""
        for server in [each for each in self._former_servers if each.is_idle()]:
            self._former_servers.remove(server)
            server.close()
        return not self._former_servers

    def pass_on(self, successor: Socket, start_successor: Callable[[], object]) -> None:
        """Send the listeners to a new process, and let the former servers hold the clients until it answers."""
        kept = [(address, each) for address, listeners in self._listeners.items() for each in listeners]
        addresses = json.dumps([address for address, _ in kept]).encode()
        with suppress(ConnectionError):  # The new process has failed, or is no longer wanted.
            send_sockets(successor, addresses, [each for _, each in kept])
            start_successor()
            if kept:
                successor.recv(1)
        self._close_servers()

    def close(self) -> None:
        """Stop keeping anything, because there will be no further node."""
        self._is_enabled = False
        while self._listeners:
            for each in self._listeners.popitem()[1]:
                each.close()
        self._close_servers()
        while self._cleanups:
            self._cleanups.popitem()[1]()

    def _close_servers(self) -> None:
        self.end_restart()
        end = time.monotonic() + _FAREWELL_SECONDS
        while not self.close_idle_servers() and time.monotonic() < end:
            time.sleep(_POLL_SECONDS)
        while self._former_servers:
            self._former_servers.pop().close()


def _duplicate(original: Socket) -> Socket:
    copy = original.dup()
    copy.setblocking(False)
    forks.release(copy.fileno())
    return copy
