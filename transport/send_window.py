"""Keeps a stream from filling the queue of a slow network path (bufferbloat), which would delay the links' messages.

TCP keeps increasing its rate until the queue overflows, and some queues hold a second of data. A stream therefore
follows an extra rule: it may only have as many bytes in flight as the peer acknowledged within a recent period, whose
length is the base round-trip time (that of the idle path) plus `QUEUE_SECONDS`. The window grows while the queuing
delay is below `QUEUE_SECONDS`, and shrinks while it is above.

For example, if a path carries 1 MB/s and has a round-trip time of 30 ms, the peer acknowledges 80 kB in 80 ms. Of 80 kB
in flight, 30 kB are on the wire, and the other 50 kB are queued for 50 ms. This module does no I/O.
"""

import math
from collections import deque
from typing import Final, NamedTuple

from raftcluster.internal.limits import KIB

QUEUE_SECONDS: Final = 0.050
"""Target queuing delay: about how long a stream delays other traffic on the same path."""
LEAST_WINDOW_BYTES: Final = 16 * KIB
"""Minimum window, so that a stream makes progress even while other programs fill the queue."""
_WRITES_PER_WINDOW: Final = 4
"""Number of writes that a window is split into, because a peer may delay its ACK of a single packet."""


class _Sample(NamedTuple):
    time: float
    acknowledged: int


class SendWindow:
    """The send window of one stream, which determines how many bytes it may write next."""

    def __init__(self) -> None:
        self._written = 0
        self._round_trip = math.inf
        # Samples of the total bytes acknowledged. Only the first is older than the period that the window covers.
        self._samples = deque([_Sample(-math.inf, 0)])

    def on_written(self, size: int) -> None:
        """Record that the kernel accepted `size` more bytes."""
        self._written += size

    def room(self, now: float, in_flight: int, round_trip: float) -> int:
        """Return the size of the next write, or 0 if the caller must wait.

        `in_flight` is the number of unacknowledged bytes, and `round_trip` is the kernel's current minimum RTT.
        """
        self._round_trip = min(self._round_trip, round_trip)  # In a long transfer, the kernel forgets the base RTT.
        samples = self._samples
        samples.append(_Sample(now, self._written - in_flight))
        while samples[1].time < now - self._round_trip - QUEUE_SECONDS:
            samples.popleft()
        window = max(LEAST_WINDOW_BYTES, samples[-1].acknowledged - samples[0].acknowledged)
        return max(0, min(window - in_flight, window // _WRITES_PER_WINDOW))
