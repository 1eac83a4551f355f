"""Lets the linearizable reads that reach the tick thread in one turn share one confirmation of the leader.

That is safe because the confirmation is requested after each of them has begun. A read that comes later never joins a
confirmation that is under way, since a command may have been acknowledged in between.

Everything here runs on the tick thread.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass

from raftcluster.consensus.queries import Queries, Query
from raftcluster.errors import RaftclusterError


@dataclass(slots=True, eq=False)
class Read:
    """Stands for one attempt at a read. One of its two callbacks is called once, unless it is dropped."""

    on_ready: Callable[[], None]
    on_error: Callable[[RaftclusterError], None]
    group: ReadGroup | None = None
    """The read has joined this group. It is None until then."""


class ReadGroup:
    """Holds the reads that share one confirmation."""

    def __init__(self, queries: Queries) -> None:
        self._queries = queries
        self._reads: dict[Read, None] = {}
        """The keys are the reads that wait, in the order of their arrival."""
        self._query: Query | None = None

    def add(self, read: Read) -> None:
        """Let `read` join. Call this only before `confirm`."""
        read.group = self
        self._reads[read] = None

    def confirm(self) -> None:
        """Request the confirmation for all reads that have joined."""
        if self._reads:
            self._query = self._queries.ask(self._on_ready, self._on_error, within=None)

    def drop(self, read: Read) -> None:
        """Forget a read whose caller has given up. The others go on waiting."""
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
