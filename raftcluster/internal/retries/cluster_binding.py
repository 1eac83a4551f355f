"""Keeps what a process has learned in one cluster from being used in another.

A worker outlives its node's cluster when the host is restored, recovered, or moved to another cluster. Each of these
gives the cluster a new id. A position in a stream, a lease's token or a registered type then means nothing, or
something else. Code that remembers such a thing keeps a `ClusterBinding` with it, and makes the calls that rely on it
under that binding. They are never sent to a node of another cluster, and raise `FellBehind` instead.

`cluster_numbers` does the same for the id of a delivery.

A node in this process never changes its cluster, so its calls ignore bindings.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final, cast

from raftcluster.internal.waiting.cursors import FellBehind

current_binding: Final[ContextVar[ClusterBinding | None]] = ContextVar("raftcluster.cluster_binding", default=None)


class ClusterBinding:
    """Binds calls to the cluster to which the first of them was sent. Thread-safe."""

    __slots__ = ("cluster_id",)

    def __init__(self) -> None:
        self.cluster_id: str | None = None
        """None until a call has been sent."""

    def active(self) -> AbstractContextManager[object]:
        """Bind the calls that the current thread or task starts in the `with` block."""
        return current_binding.set(self)


def in_one_cluster[**P, T](work: Callable[P, T]) -> Callable[P, T]:
    """Decorate a call whose later requests rely on its earlier ones. It starts over if the node changes its cluster."""

    @wraps(work)
    def repeated(*arguments: P.args, **named: P.kwargs) -> T:
        while True:
            with suppress(FellBehind), ClusterBinding().active():
                return work(*arguments, **named)

    cast(Any, repeated).__kwdefaults__ = work.__kwdefaults__  # `to_async` and `draws_one_id` read them.
    return repeated


def is_other_cluster(first: str | None, second: str | None) -> bool:
    """Return whether two cluster ids are known to differ."""
    return first != second and first is not None and second is not None
