"""Keeps a number from one cluster from being used in another.

Every cluster counts the items of a queue from 1, so the same id names another item in the next one. A worker therefore
hands out a delivery's id as a `ClusterNumber`, which remembers its cluster, and the connection sends a call that has
one among its arguments only where it is valid.

Revisions, positions and other ids stay plain. Programs pass them on to serializers, and msgspec and PyYAML refuse a
subclass of `int`. A revision or a position is taken to be from the cluster in which its call has begun.

`cluster_binding` does the same for what the library itself remembers.
"""

from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import Any, Final

from raftcluster.internal.retries.issuers import ClusterNumber

LEFT_CLUSTER: Final = "left_cluster"
"""Key in a node's info: the id of the cluster that it has left with its data, and whose numbering it continues."""
MERGED_CLUSTER: Final = "merged_cluster"
"""Key in a node's info: the id of the cluster whose work and records it has brought into its present one."""

current_numbers: Final[ContextVar[CallNumbers | None]] = ContextVar("raftcluster.call_numbers", default=None)


def is_conditional(arguments: object) -> bool:
    """Return True if a call with these arguments compares a revision. 0 means "not set" in every cluster."""
    match arguments:
        case {"expect_revision": revision}:
            return bool(revision)
        case {"conditions": [*conditions]}:
            return any(isinstance(each, list | tuple) and "revision" in each[1:2] and each[-1] for each in conditions)
    return False


def plain_numbers(arguments: Mapping[str, object], cluster_id: str | None) -> AbstractContextManager[object]:
    """Return a context in which a call that names a revision or a position stays with the numbering of this cluster."""
    if cluster_id is None or not (arguments.get("revision") or arguments.get("position") or is_conditional(arguments)):
        return nullcontext()
    numbers = CallNumbers("")
    numbers.origins.add(cluster_id)
    return numbers.active()


class CallNumbers:
    """The numbers that one call passes to its `source`, and gets from it."""

    __slots__ = ("cluster_id", "origins", "source")

    def __init__(self, source: str, arguments: Iterable[object] = ()) -> None:
        self.source = source
        self.origins: set[str] = set()
        """The clusters that have issued the numbers among the arguments."""
        self.cluster_id: str | None = None
        """The cluster to which the call was last sent."""
        self.add(arguments)

    def add(self, arguments: Iterable[object], depth: int = 2) -> None:
        """Note the numbers among `arguments`, and in their lists, which a subclass's command may take."""
        for each in arguments:
            if isinstance(each, ClusterNumber):
                if each.source == self.source:
                    self.origins.add(each.cluster_id)
            elif depth and isinstance(each, list | tuple):
                self.add(each, depth - 1)

    def active(self) -> AbstractContextManager[object]:
        """Apply this to the requests that the current thread or task starts in the `with` block."""
        return current_numbers.set(self)

    def mark(self, number: int) -> int:
        """Return a number of the result as a `ClusterNumber`."""
        if self.cluster_id is None:
            return number
        marked = ClusterNumber(number)
        marked.cluster_id, marked.source = self.cluster_id, self.source
        return marked


class Lineage:
    """How the clusters that a client has seen on its host follow from each other. Thread-safe."""

    def __init__(self) -> None:
        # The earlier clusters whose history each cluster continues.
        self._ancestors: dict[str | None, frozenset[str]] = {}
        self._merged: set[str] = set()

    def learn(self, about: Mapping[str, Any]) -> None:
        """Note what a node's info says about its former cluster. A node of 3.0 says nothing."""
        if left := about.get(LEFT_CLUSTER):
            self._ancestors[about["cluster_id"]] = self._history_of(left)
        if merged := about.get(MERGED_CLUSTER):
            self._merged |= self._history_of(merged)

    def continues(self, cluster_id: str | None, origin: str | None) -> bool:
        """Return True if the numbers and request ids of the cluster `origin` keep their meaning in this cluster."""
        return cluster_id in (origin, None) or origin in self._ancestors.get(cluster_id, ())

    def was_merged(self, cluster_id: str | None) -> bool:
        """Return True if the host has taken the data of this cluster into another one."""
        return cluster_id in self._merged

    def _history_of(self, cluster_id: str) -> frozenset[str]:
        return self._ancestors.get(cluster_id, frozenset()) | {cluster_id}
