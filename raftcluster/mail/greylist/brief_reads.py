"""Short timeouts for the table reads that block a check, such as rereading changed settings, lists or allowed clients.

Other checks queue behind such a read on the policy server's thread. The read therefore times out quickly, and if the
tick thread hangs, only the first read waits for it. Checks then continue with the previously read values.
"""

from collections.abc import Callable
from typing import Final

from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.own_state import reading_own_state

BRIEF_READ_SECONDS: Final = 0.2
"""Timeout for a read that a check is waiting for."""


class BriefReads:
    """A circuit breaker around the reads that checks wait for. Thread-safe."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], None]) -> None:
        """Create the breaker. `call_soon` runs its argument on the tick thread, as `Runtime.call_soon` does."""
        self._call_soon = call_soon
        # True from a failed read until the tick thread's next turn.
        self._is_suspended = False

    def run[T](self, read: Callable[[float], T]) -> T:
        """Call `read` with `BRIEF_READ_SECONDS` as its timeout, and return its result.

        After a read has raised `Unavailable`, further calls raise it immediately until the tick thread runs again.
        """
        if self._is_suspended:
            raise Unavailable("the node is not responding", subject="node", remedy="try again")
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
        except RaftclusterError:  # The node has stopped, so reads fail without waiting.
            self._resume()

    def _resume(self) -> None:
        self._is_suspended = False
