"""The part of a node that the APIs (greylist, configuration, members) use. `raftcluster.Node` implements it, and so do tests.

An API written against it knows nothing of Raft.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, NamedTuple, Protocol, TypeVar

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.machine import ReadTables
from raftcluster.version import VERSION

PRODUCT: Final = f"raftcluster/{VERSION}"
"""Name and version of the product unless another program embeds the node. Members compare only the name."""

Consistency = Literal["local", "linearizable"] | float
"""`local`: what this node has applied. `linearizable`: everything acknowledged anywhere before the call. A number: what was
current at most so many seconds ago."""

Completion = Callable[[Value | None, RaftclusterError | None], None]
"""Gets (result, None) or (None, error), once, on the tick thread. It must not block."""

T = TypeVar("T")


class Outage(NamedTuple):
    """A time in which a node hears no leader that commits. It is the same object until it ends, or a majority is lost or returns."""

    since: float
    """When a leader was last heard, or a majority has returned; by `time.monotonic`."""
    can_elect: bool
    """True if the node is linked with a majority of the voters."""


class Host(Protocol):
    """Thread: methods may be called from any thread.

    A command fails with `Unavailable` (not applied), `OutcomeUnknown` (possibly applied) or `Rejected` (never applied).
    `deadline` is in seconds from the call. `id` is a request id of 16 bytes, chosen by the node by default. It names one command
    for ever: used again, the command is not applied again, and its result is returned. Results are kept for the last
    `limits.RING_RESULTS` commands of the cluster. After that a command that had ended in `OutcomeUnknown` ends so again on the
    same node, and is applied again on another one, or after a restart.
    """

    @property
    def id(self) -> str:
        """The node's id, which never changes and is never given to another node."""

    @property
    def name(self) -> str: ...

    def propose(self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = 2.0) -> Value:
        """Have `machine` apply `command` on every node, and return the result. Waits."""

    async def apropose(self, machine: str, command: Value, *, id: bytes | None = None, deadline: float = 2.0) -> Value:
        """`propose` from asyncio."""

    def submit(
        self,
        machine: str,
        command: Value,
        callback: Completion,
        *,
        id: bytes | None = None,
        deadline: float = 2.0,
    ) -> None:
        """`propose` without waiting: `callback` gets the result or the error."""

    def query(
        self,
        machine: str,
        read: Callable[[ReadTables, int], T],
        *,
        consistency: Consistency = "local",
        deadline: float = 2.0,
    ) -> T:
        """Return `read(tables, cluster_time_ms)`, run between two log entries. Waits, but for a `local` read on the tick thread
        itself."""

    def on_apply(self, machine: str, callback: Callable[[int], None]) -> None:
        """Call `callback(index)` on the tick thread after each entry that changed tables of `machine`.

        It must only signal. `DataVersion` stops the node; other exceptions are logged. A callback cannot be removed, so
        register one per API object and not one per caller.
        """
