"""Has the one rule by which waits follow the distance between hosts.

A wait has its length for a LAN, but lasts at least a fixed number of round trips of the line that it depends on. For
example, a follower waits 0.3 s for a leader that is 1 ms or 60 ms away, and 1.4 s for one that is 280 ms away.

The numbers come from TCP. A lost packet holds up all that is behind it until it has been sent again. That takes one or
two round trips, and about four if the copy is lost, too.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

HEARTBEAT: Final = 0.25
"""Four heartbeats in a round trip let TCP notice a loss soon, and still fit the small window of a line with loss."""
ANSWER: Final = 1.5
"""An answer over a link has arrived after this many round trips, unless a packet was lost."""
SILENCE: Final = 5.0
"""Lost packets can keep a living peer silent for this many round trips."""
FAILURE: Final = 8.0
"""A peer that has been silent for this many round trips counts as failed."""
NEW_STREAM: Final = 10.0
"""A question on a new stream takes four round trips, for TCP, TLS, the hellos and itself. The rest is for a loss."""

LONGEST_SECONDS: Final = 0.5
"""A longer round trip lengthens no wait further. Checks at a follower could hardly keep their deadline there."""


def stretched(seconds: float, count: float, round_trip: float) -> float:
    """Return the length of a wait that takes `seconds` on a LAN, and at least `count` round trips."""
    return max(seconds, count * min(round_trip, LONGEST_SECONDS))


def for_new_streams(seconds: float, round_trips: Iterable[float]) -> float:
    """Return how long to wait for the answers of several members, each of which is asked on a new stream."""
    return stretched(seconds, NEW_STREAM, max(round_trips, default=0.0))
