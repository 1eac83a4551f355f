"""Bounds the time for which checks wait to read changed settings, lists or allowed clients.

Other checks wait behind such a read, on the policy server's thread. So it is brief, and if the tick thread hangs, only
the first one waits for it. The checks go on with what was read before.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.own_state import reading_own_state

T = TypeVar("T")

BRIEF_READ_SECONDS: Final = 0.2
"""A check waits this long for a read."""


class BriefReads:
    """Runs the reads that checks wait for. Any thread may call it."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], None] = lambda work: work()) -> None:
        """`call_soon` runs its argument on the tick thread, as `Runtime.call_soon` does."""
        self._call_soon = call_soon
        self._is_suspended = False
        """This is true from a read that has failed until the tick thread has taken its next turn."""

    def run(self, read: Callable[[float], T]) -> T:
        """Return `read(deadline)`. Raises `Unavailable` at once while the tick thread is known to hang."""
        if self._is_suspended:
            raise Unavailable("the node does not answer", subject="node", remedy="ask again")
        try:
            with reading_own_state():  # A check must not wait for a node that has never caught up.
                return read(BRIEF_READ_SECONDS)
        except Unavailable:
            self._suspend()
            raise

    def _suspend(self) -> None:
        self._is_suspended = True
        try:
            self._call_soon(self._resume)
        except RaftclusterError:  # The node has ended, so reads fail without waiting.
            self._resume()

    def _resume(self) -> None:
        self._is_suspended = False
