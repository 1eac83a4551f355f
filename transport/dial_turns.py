"""Spaces the dials that nothing waits for, so that they cannot overload a large cluster.

Thirty members have 435 links, and a new generation of certificates replaces them all. If all are dialled at once,
busy hosts miss the deadlines of the handshakes, and the repeated dials keep them busy for good. Most of those links
join two observers, and carry no entries. So an observer dials other observers in turns.
"""

from __future__ import annotations

import threading
from collections.abc import Collection
from typing import Final

TURN_SECONDS: Final = 0.5
"""A node's dials that wait for a turn are this far apart."""


class DialTurns:
    """Gives out the times at which the dials of one node may begin. Any thread may call it."""

    def __init__(self) -> None:
        self._unhurried: frozenset[str] = frozenset()
        self._next_turn_at = float("-inf")
        self._lock = threading.Lock()

    def set_unhurried(self, peers: Collection[str]) -> None:
        """Name the peers whose dials wait for a turn. All others are dialled at once."""
        self._unhurried = frozenset(peers)

    def take(self, peer: str, now: float) -> float:
        """Return the time at which the next dial of `peer` may begin, and give no other dial that turn."""
        if peer not in self._unhurried:
            return now
        with self._lock:
            turn_at = max(now, self._next_turn_at)
            self._next_turn_at = turn_at + TURN_SECONDS
        return turn_at
