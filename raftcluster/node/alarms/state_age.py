"""Measures how long ago a node was last known to be up to date."""

from __future__ import annotations

import math

from raftcluster.consensus.replica import Replica


class StateAge:
    """Remembers when the node last had all that was committed by a leader with a quorum. Runs on the tick thread.

    Each heartbeat renews that evidence, so it needs no traffic. The replica itself loses it when its role changes.
    """

    def __init__(self) -> None:
        self._current_at = -math.inf

    def measure(self, replica: Replica) -> float:
        """Return the age in seconds. It is infinite if the node has not been up to date since its start."""
        staleness = replica.queries.staleness()
        if replica.engine.is_leader and self._current_at > -math.inf:
            # A busy leader may have entries to apply at each look. `LogHistory` finds it if they wait for long.
            staleness = replica.guard.staleness()
        now = replica.ports.now()
        self._current_at = max(self._current_at, now - staleness)
        return now - self._current_at
