"""Keeps a leader from sending a follower entries that it cannot use yet. This module does no input or output.

The engine sends a follower all that it lacks at once, and its whole log after each offer of a snapshot. That would fill
a slow line, and hold up both tick threads. So a follower is *paused* in two cases:

* It was offered a snapshot, and has not shown since then that the next entries continue its log.
* It is catching up, and has not acknowledged the last `limits.CATCH_UP_ENTRIES` that it was sent.

A paused follower gets one append per heartbeat, without entries. Its answer tells the leader where its log ends. All
this only delays entries, so it has no bearing on safety.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from raftcluster.consensus.pysyncobj_adapter import Engine
from raftcluster.internal import limits


class FlowControl:
    """Tracks which followers are paused. Runs on the tick thread."""

    def __init__(self, engine: Engine, now: Callable[[], float], heartbeat_seconds: float) -> None:
        self._engine = engine
        self._now = now
        self._heartbeat_seconds = heartbeat_seconds
        self._offered: set[str] = set()
        self._served_at: dict[str, float] = {}
        """Maps a follower to the time at which it last got an append while it was paused."""

    def on_offer(self, follower: str) -> None:
        """Note that `follower` is offered a snapshot."""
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
        """Return True if a paused `follower` is due for an append. The caller must then send it."""
        now = self._now()
        if now - self._served_at.get(follower, -math.inf) < self._heartbeat_seconds:
            return False
        self._served_at[follower] = now
        return True
