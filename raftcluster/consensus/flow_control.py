"""Flow control: stops a leader from sending a follower entries that it cannot use yet. This module does no I/O.

The engine sends a follower everything it lacks in one go, and its whole log after each snapshot offer. That would
saturate a slow link and stall both tick threads. A follower is therefore *paused* in two cases:

* It was offered a snapshot, and has not shown since then that the next entries continue its log.
* It is catching up, and has not acknowledged the last `limits.CATCH_UP_ENTRIES` entries that it was sent.

A paused follower receives one empty append per heartbeat. Its reply tells the leader where its log ends. This module
only delays entries, so it does not affect safety.
"""

import math
from collections.abc import Callable

from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.internal import limits


class FlowControl:
    """The leader's record of which followers are paused. Runs on the tick thread."""

    def __init__(self, engine: Engine, now: Callable[[], float], heartbeat_seconds: float) -> None:
        self._engine = engine
        self._now = now
        self._heartbeat_seconds = heartbeat_seconds
        self._offered: set[str] = set()
        # When each follower was last sent an append while paused.
        self._served_at: dict[str, float] = {}

    def on_offer(self, follower: str) -> None:
        """Record that `follower` is being offered a snapshot."""
        self._offered.add(follower)

    def is_paused(self, follower: str, previous_index: int) -> bool:
        """Return True if `follower` must not be sent the entries after `previous_index` now."""
        engine = self._engine
        if previous_index >= engine.commit_index and follower not in self._offered:
            return False
        unacknowledged = previous_index - (engine.match_index(follower) or 0)
        if unacknowledged <= 0:
            self._offered.discard(follower)
        return follower in self._offered or unacknowledged >= limits.CATCH_UP_ENTRIES

    def take_turn(self, follower: str) -> bool:
        """Return True if a paused `follower` is due for its heartbeat append, which the caller must then send."""
        now = self._now()
        if now - self._served_at.get(follower, -math.inf) < self._heartbeat_seconds:
            return False
        self._served_at[follower] = now
        return True
