"""Adaptive chunk sizes for uploading a large document through the log, so that other commands are not delayed much.

A paced upload sends one command per step. It then waits, for up to `PEERS_SECONDS`, until that command has reached all
linked members except observers and unresponsive (*frozen*) ones. The fastest step so far gives the fixed cost of
network latency and disks. Any additional time that a step takes is time during which its bytes saturated a network
path.
"""

import math
from typing import Final

from raftcluster.internal.limits import KIB, PING_SECONDS

BUSY_SECONDS: Final = 0.15
"""Target time for which one step of an upload saturates the network path."""
LEAST_STEP_BYTES: Final = 8 * KIB
"""Initial and minimum number of bytes in one step of an upload."""
PEERS_SECONDS: Final = 1.0
"""How long to wait, after a step commits, for the remaining members to receive it."""
LAN_SECONDS: Final = 0.002
"""Round-trip time below which members are assumed to share a LAN, where even the largest step is almost instant."""


def is_frozen(silence: float, round_trip: float) -> bool:
    """Return True if a member has been silent for too long for congestion to be the cause.

    `silence` is the number of seconds since a ping. On a long-distance path, a ping may be queued behind a large upload
    step, but the member's own pings still arrive.
    """
    return silence > (2 * BUSY_SECONDS if round_trip < LAN_SECONDS else 1.5 * PING_SECONDS)


class UploadPace:
    """Adapts the step size of one upload to how long its steps take."""

    def __init__(self, most_bytes: int) -> None:
        self.size = min(LEAST_STEP_BYTES, most_bytes)
        """The size for the next step, in bytes."""
        self._most_bytes = most_bytes
        self._least_seconds = math.inf

    def on_step(self, size: int, seconds: float) -> None:
        """Record that a step of `size` bytes took `seconds`."""
        if size < self.size:
            return  # The short remainder of a part says little about the network.
        self._least_seconds = min(self._least_seconds, seconds)
        busy_seconds = seconds - self._least_seconds
        factor = BUSY_SECONDS / max(busy_seconds, BUSY_SECONDS / 2)  # The size at most doubles.
        self.size = min(max(int(size * factor), LEAST_STEP_BYTES), self._most_bytes)
