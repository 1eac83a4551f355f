"""Staggers non-urgent dials, so that they cannot overload a large cluster.

Thirty members have 435 links, and a new generation of certificates replaces them all. If they are all dialed at the
same time, busy hosts miss their handshake deadlines, and the retries keep them busy indefinitely. Most of those links
connect two observers and carry no entries, so an observer spaces out its dials to other observers: each waits its turn.
"""

import threading
from collections.abc import Collection
from typing import Final

TURN_SECONDS: Final = 0.5
"""Minimum interval between a node's staggered dials."""


class DialTurns:
    """Assigns start times to the dials of one node. Thread-safe."""

    def __init__(self) -> None:
        self._staggered_peers: frozenset[str] = frozenset()
        self._next_turn_at = float("-inf")
        self._lock = threading.Lock()

    def set_unhurried(self, peers: Collection[str]) -> None:
        """Set the peers whose dials are staggered. All others are dialed immediately."""
        self._staggered_peers = frozenset(peers)

    def take(self, peer: str, now: float) -> float:
        """Reserve a turn for the next dial of `peer`, and return the time at which the dial may start."""
        if peer not in self._staggered_peers:
            return now
        with self._lock:
            turn_at = max(now, self._next_turn_at)
            self._next_turn_at = turn_at + TURN_SECONDS
        return turn_at
