"""Sizes the commands that carry a large document through the log, so that other commands wait little behind them.

An upload sends one command at a time, and waits until it has reached all linked members but observers and frozen ones.
The quickest such step shows what the distance and the disks cost. What a step takes beyond that is the time for which
its bytes have filled a line.
"""

from __future__ import annotations

import math
from typing import Final

from raftcluster.internal.limits import KIB, PING_SECONDS

BUSY_SECONDS: Final = 0.15
"""One step should fill the line for about this long."""
LEAST_STEP_BYTES: Final = 8 * KIB
"""The first step has this size, and no later one is made smaller."""
PEERS_SECONDS: Final = 1.0
"""A step waits at most this long for the members that its commit did not need."""
LAN_SECONDS: Final = 0.002
"""Members with a shorter round trip share a local network, which carries a whole part in a moment."""


def is_frozen(silence: float, round_trip: float) -> bool:
    """Return True if a full line cannot explain that a member has been silent for `silence` seconds after a ping.

    On a distant line a ping may be queued behind a long step, but the member's own pings still arrive.
    """
    return silence > (2 * BUSY_SECONDS if round_trip < LAN_SECONDS else 1.5 * PING_SECONDS)


class UploadPace:
    """Follows the steps of one upload."""

    def __init__(self, most_bytes: int) -> None:
        self.size = min(LEAST_STEP_BYTES, most_bytes)
        """The next step should have this many bytes."""
        self._most_bytes = most_bytes
        self._least_seconds = math.inf

    def on_step(self, size: int, seconds: float) -> None:
        """Note that a step of `size` bytes has taken `seconds`."""
        if size < self.size:
            return  # The short rest of a part says little about the line.
        self._least_seconds = min(self._least_seconds, seconds)
        busy_seconds = seconds - self._least_seconds
        factor = BUSY_SECONDS / max(busy_seconds, BUSY_SECONDS / 2)  # The size at most doubles.
        self.size = min(max(int(size * factor), LEAST_STEP_BYTES), self._most_bytes)
