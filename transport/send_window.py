"""Keeps a stream from filling the queue of a thin line, in which the messages of the links would then have to wait.

TCP sends ever more until the queue overflows, and some queues hold a second. So a stream follows one more rule: it may
have as many bytes in flight as the peer has acknowledged within the last round trip of the empty line plus
`QUEUE_SECONDS`. While the queue is shorter than that, this window grows, and while it is longer, the window shrinks.

For example, a line carries 1 MB a second and has a round trip of 30 ms. In 80 ms the peer acknowledges 80 kB. Of 80 kB
in flight, 30 kB are on the wire, and the other 50 kB wait for 50 ms. This module does no input or output.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final, NamedTuple

from raftcluster.internal.limits import KIB

QUEUE_SECONDS: Final = 0.050
"""A stream delays the other traffic on its line by about this much."""
LEAST_WINDOW_BYTES: Final = 16 * KIB
"""This much may always be in flight, so that a stream also advances while other programs fill the queue."""
_WRITES_PER_WINDOW: Final = 4
"""A window is written in several pieces, because a peer may delay its acknowledgement of a single packet."""


class _Sample(NamedTuple):
    time: float
    acknowledged: int


class SendWindow:
    """Decides how much one connection may write."""

    def __init__(self) -> None:
        self._written = 0
        self._round_trip = math.inf
        self._samples = deque([_Sample(-math.inf, 0)])
        """These count the acknowledged bytes. Only the first one is older than the time that the window covers."""

    def on_written(self, size: int) -> None:
        """Note that the kernel has taken `size` more bytes."""
        self._written += size

    def room(self, now: float, in_flight: int, round_trip: float) -> int:
        """Return the size of the next write, or 0 if that must wait.

        `in_flight` is the number of unacknowledged bytes, and `round_trip` the least one that the kernel remembers.
        """
        self._round_trip = min(self._round_trip, round_trip)  # In a long transfer, the kernel forgets the empty line.
        samples = self._samples
        samples.append(_Sample(now, self._written - in_flight))
        while samples[1].time < now - self._round_trip - QUEUE_SECONDS:
            samples.popleft()
        window = max(LEAST_WINDOW_BYTES, samples[-1].acknowledged - samples[0].acknowledged)
        return max(0, min(window - in_flight, window // _WRITES_PER_WINDOW))
