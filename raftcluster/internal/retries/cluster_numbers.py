"""Keeps a number that a program has got from one cluster from being used in another.

Every cluster counts its revisions, positions and queued items from 1, so the same number names something else in the
next one. A client therefore hands such numbers out as `ClusterNumber`, which remembers its cluster, and the connection
sends a call that has one among its arguments only where it is valid.

`cluster_binding` does the same for what the library itself remembers.
"""

from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any, Final

from raftcluster.internal.retries.issuers import MARKED, Issuer, with_issuer

LEFT_CLUSTER: Final = "left_cluster"
"""Key in a node's info: the id of the cluster that it has left with its data, and whose numbering it continues."""
MERGED_CLUSTER: Final = "merged_cluster"
"""Key in a node's info: the id of the cluster whose work and records it has brought into its present one."""

current_numbers: Final[ContextVar[CallNumbers | None]] = ContextVar("raftcluster.call_numbers", default=None)


class CallNumbers:
    """The numbers that one call passes to a source, and gets from it."""

    __slots__ = ("cluster_id", "origins", "source")

    def __init__(self, source: str, arguments: Iterable[object] = ()) -> None:
        self.source = source
        self.origins: set[str] = set()
        """The clusters that have issued the numbers among the arguments."""
        self.cluster_id: str | None = None
        """The cluster to which the call was last sent."""
        self.add(arguments)

    def add(self, arguments: Iterable[object], depth: int = 2) -> None:
        """Note the numbers among `arguments`, and in lists of lists such as the conditions of a transaction."""
        for each in arguments:
            if isinstance(each, MARKED):
                if each.issuer.source == self.source:
                    self.origins.add(each.issuer.cluster_id)
            elif depth and isinstance(each, list | tuple):
                self.add(each, depth - 1)

    def active(self) -> AbstractContextManager[object]:
        """Apply this to the requests that the current thread or task starts in the `with` block."""
        return current_numbers.set(self)

    def mark(self, number: int) -> int:
        """Mark a number of the result. 0 stays plain, because it means "none yet" in every cluster."""
        if self.cluster_id is None or number == 0:
            return number
        marked: int = with_issuer(number, Issuer(self.cluster_id, self.source))
        return marked

    def mark_result(self, value: Any, field: str) -> Any:
        """Mark a result that is a number, or else the `field` of the records in it, which are still dicts."""
        if type(value) is int:
            return self.mark(value)
        if type(value) is list:
            return [self.mark_result(each, field) for each in value]
        if type(value) is not dict:
            return value
        if field in value:
            return {**value, field: self.mark_result(value[field], field)}
        return {name: self.mark_result(each, field) if type(each) is dict else each for name, each in value.items()}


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
