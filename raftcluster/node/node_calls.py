"""The calls of the methods that a node has itself, and not in one of its parts.

Every `Client` imports this module, even for `raftcluster health`, so it must stay quick to import.
"""

from __future__ import annotations

# A client loads the type of a result only when it decodes one.
__lazy_modules__ = ["raftcluster.status"]

import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.items import ConvertedItems, Items
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.records import unchanged
from raftcluster.node.api import CoreNodeApi
from raftcluster.status import NodeStatus

if TYPE_CHECKING:
    from raftcluster.node.backend import NodeBackend

CALLS: Final = CallTable()


class StatusWatch:
    """An endless iterator that yields the result of `status()` at intervals of `every` seconds (at least 0.1)."""

    def __init__(self, status: Callable[[], Value], every: float) -> None:
        self._status = status
        self._every = max(0.1, every)
        self._pause = 0.0
        self._closed = threading.Event()

    def __iter__(self) -> StatusWatch:
        return self

    def __next__(self) -> Value:
        if self._closed.wait(self._pause):
            raise StopIteration
        self._pause = self._every
        return self._status()

    def close(self) -> None:
        """End the stream. Idempotent, and may be called from any thread, even while the stream is waiting."""
        self._closed.set()


def _watch_status(node: NodeBackend, *, every: float = 1.0) -> Iterator[NodeStatus]:
    return StatusWatch(node.api.status, every)


def _backup(
    node: NodeBackend,
    *,
    local: bool = False,
    with_mail: bool = True,
    consistency: Consistency = "linearizable",
    deadline: float = limits.BACKUP_SECONDS,
) -> Items:
    wanted = "local" if local else consistency  # The command line sends `local`.
    return Items(node.backup_content(consistency=wanted, deadline=deadline, with_mail=with_mail))


def _verify(node: NodeBackend, *, deadline: float) -> Items:
    steps = node.verification_steps(deadline)
    return ConvertedItems(
        steps, lambda step: {"progress": step} if isinstance(step, str) else {"report": step.values()}
    )


def _inventory(node: NodeBackend) -> Value:
    return node.inventory()


def _bury(node: NodeBackend, tombstone: bytes, source: str = "a file") -> str:
    """Tear the node down, given the tombstone of its destroyed cluster. Return the id of the destruction event.

    The call returns immediately, and the node then stops and removes its data. `source` is for the event log. Raises
    `Rejected` if the tombstone does not prove that this node's cluster was destroyed.
    """
    return node.bury(tombstone, source)


CALLS.add(SocketCall("inventory", run=_inventory, workers=False))
CALLS.add(SocketCall("status.watch", api=_watch_status, run=_watch_status, workers=False, right="read", is_stream=True))
CALLS.add(SocketCall("backup", run=_backup, workers=False, is_stream=True))
CALLS.add(SocketCall("verify", run=_verify, workers=False, right="change", is_stream=True))
CALLS.add(SocketCall("bury", api=_bury, run=_bury, workers=False))


class NodeCalls(ApiPart):
    """The methods of `Node` that take one call each.

    A `Worker` is no `Node`, so this is no subclass of the API, and each method needs its line for type checkers.
    """

    status, astatus = CALLS.call("status", CoreNodeApi.status, decode=unchanged)
    overview, aoverview = CALLS.call("overview", CoreNodeApi.overview)
    wait_ready, await_ready = CALLS.call("wait_ready", CoreNodeApi.wait_ready)
    audit, aaudit = CALLS.call("audit", CoreNodeApi.audit)
    events, aevents = CALLS.listed("events", CoreNodeApi.events)
    transfer, atransfer = CALLS.call("transfer", CoreNodeApi.transfer)
    destroy, adestroy = CALLS.call("destroy", CoreNodeApi.destroy)
