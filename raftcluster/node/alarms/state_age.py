"""Measures how long ago a node was last known to be up to date."""

from __future__ import annotations

import math

from raftcluster.consensus.replica import Replica


class StateAge:
    """Tracks when the node last had everything that a leader with a quorum had committed. Runs on the tick thread.

    Every heartbeat refreshes this evidence, so it needs no other traffic. The replica itself forgets the evidence when
    its role changes.
    """

    def __init__(self) -> None:
        self._current_at = -math.inf

    def measure(self, replica: Replica) -> float:
        """Return the age in seconds, or infinity if the node has not been up to date since it started."""
        staleness = replica.queries.staleness()
        if replica.engine.is_leader and self._current_at > -math.inf:
            # A busy leader may have unapplied entries at every sample. `LogHistory` detects if they wait too long.
            staleness = replica.guard.staleness()
        now = replica.ports.now()
        self._current_at = max(self._current_at, now - staleness)
        return now - self._current_at
