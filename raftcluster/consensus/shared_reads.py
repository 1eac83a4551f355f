"""Batching of linearizable reads: those that reach the tick thread in one turn share one leadership confirmation.

That is safe because the confirmation is requested after each of them has started. A later read never joins a
confirmation in progress, since a command may have been acknowledged in between.

Everything here runs on the tick thread.
"""

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass

from raftcluster.consensus.queries import Queries, Query
from raftcluster.errors import RaftclusterError


@dataclass(slots=True, eq=False)
class Read:
    """One attempt at a read. Exactly one of its two callbacks is called, once, unless the read is dropped."""

    on_ready: Callable[[], None]
    on_error: Callable[[RaftclusterError], None]
    group: ReadGroup | None = None
    """The group that the read has joined, or None until it joins one."""


class ReadGroup:
    """The reads that share one leadership confirmation."""

    def __init__(self, queries: Queries) -> None:
        self._queries = queries
        # Ordered set of the waiting reads, in order of arrival.
        self._reads: dict[Read, None] = {}
        self._query: Query | None = None

    def add(self, read: Read) -> None:
        """Add `read` to the group. Must be called before `confirm`."""
        read.group = self
        self._reads[read] = None

    def confirm(self) -> None:
        """Request the confirmation for all reads that have joined."""
        if self._reads:
            self._query = self._queries.ask(self._on_ready, self._on_error, within=None)

    def drop(self, read: Read) -> None:
        """Forget a read whose caller has given up. The other reads keep waiting."""
        self._reads.pop(read, None)
        if not self._reads and self._query is not None:
            self._queries.drop(self._query)
            self._query = None

    def _on_ready(self) -> None:
        for read in self._take():
            read.on_ready()

    def _on_error(self, error: RaftclusterError) -> None:
        for read in self._take():
            read.on_error(copy(error))  # Each may be raised in its own thread, and get a traceback.

    def _take(self) -> list[Read]:
        reads = list(self._reads)
        self._reads.clear()
        self._query = None
        return reads
