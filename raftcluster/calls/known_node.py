"""What a client knows about the node at a path. All its sockets add to this knowledge."""

from __future__ import annotations

import os
from typing import Final

from raftcluster.calls import absent_node
from raftcluster.codec import Value
from raftcluster.errors import NotRunning, RaftclusterError, Unavailable
from raftcluster.internal.waiting.flags import Flag

MINOR_0_5: Final = 4
"""Since this release a node takes a socket for each thread of its workers, and large frames."""

_MOUNT_FOLDER: Final = (
    "a deleted socket is mounted here: mount its folder, since the node makes a new one at each start"
)

_last_facts: Final[dict[str, dict[str, Value]]] = {}
"""This has the last value of each fact, by the socket's path. Later clients and forks of this process inherit it."""


class KnownNode:
    """The node of one client. Any thread may use it."""

    def __init__(self, path: str, *, is_worker: bool) -> None:
        """A worker connects again whenever it has lost a socket. A client of the control socket does not."""
        self.path = path
        self.is_worker = is_worker
        self.about: dict[str, Value] | None = None
        """The latest facts that the node has sent to this client."""
        self.has_facts = Flag()
        self.minor = 0
        """The number of the node's release: see `releases`."""
        self.is_0_1 = False
        """The node runs the earliest build of 0.1: see `control_protocol_0_1`."""
        self.failure: RaftclusterError | None = None
        """The reason why the last attempt to connect has failed."""
        self.is_closed = False
        """True once the program has closed the client."""

    @property
    def last_facts(self) -> dict[str, Value]:
        """The facts that any worker of this program has last heard at this path, even before a fork."""
        return _last_facts.get(self.path, {})

    @property
    def takes_few_sockets(self) -> bool:
        """True for a node that takes only 128 sockets for its whole host."""
        return self.minor < MINOR_0_5 and self.about is not None

    def learn(self, about: dict[str, Value]) -> None:
        """Take the facts from a socket that the node has accepted."""
        if about != self.about:
            self.remember(about)
            self.minor = minor_of(about)
            self.about = about
            self.has_facts.set()

    def remember(self, about: dict[str, Value]) -> None:
        """Add to `last_facts`. A node that is failing may leave a fact out, which then keeps its value."""
        if self.is_worker:
            known = self.last_facts
            _last_facts[self.path] = known | about if known.get("id") == about.get("id") else about

    def unreachable_error(self) -> RaftclusterError:
        """Return the error for a call that has found no way to the node."""
        # Without a failure, the socket was connected, and the node has not greeted it.
        failure = self.failure or self.not_running_error(is_silent=True)
        return failure.with_traceback(None)  # It would otherwise gather the frames of all who raise it.

    def not_running_error(self, *, is_silent: bool) -> NotRunning:
        """Return the error for a path at which nothing answers. If it `is_silent`, a process listens there."""
        if not is_silent and _is_deleted(self.path):
            remedy = _MOUNT_FOLDER
        else:
            remedy = absent_node.advice(self.path, is_worker=self.is_worker, is_silent=is_silent)
        return NotRunning(f"no node answers at {self.path}", subject=self.path, remedy=remedy)

    def closed_error(self) -> Unavailable:
        """Return the error for a call that comes after the client was closed."""
        return Unavailable("the worker's connection is closed", subject=self.path)


def minor_of(about: dict[str, Value]) -> int:
    """Return the number of the release that has sent these facts."""
    minor = about.get("minor")
    return minor if type(minor) is int else 0


def _is_deleted(path: str) -> bool:
    """Return True if the path leads to a deleted file, as it does in a container that has mounted only that file."""
    try:
        return os.stat(path).st_nlink == 0
    except (OSError, ValueError):
        return False
