"""The rule by which timeouts scale with the distance between hosts.

A timeout has a base value for a LAN, but is at least a fixed number of round trips on the network path that it depends
on. For example, a follower waits 0.3 s for a leader that is 1 ms or 60 ms away, and 1.4 s for one that is 280 ms away.

The multipliers come from TCP. A lost packet blocks everything behind it until it is retransmitted. That takes one or
two round trips, or about four if the retransmission is lost too.
"""

from collections.abc import Iterable
from typing import Final

HEARTBEAT: Final = 0.25
"""Heartbeat interval, in round trips.

Four heartbeats per round trip let TCP detect a loss early, and still fit in the small window of a lossy path.
"""
ANSWER: Final = 1.5
"""Round trips within which an answer arrives over a link, unless a packet was lost."""
SILENCE: Final = 5.0
"""Number of round trips for which packet loss can make a live peer appear silent."""
FAILURE: Final = 8.0
"""Round trips of silence after which a peer counts as failed."""
NEW_STREAM: Final = 10.0
"""Number of round trips allowed for a query on a new stream.

TCP, TLS, the hellos and the query take four round trips. The rest is a margin for packet loss.
"""

LONGEST_SECONDS: Final = 0.5
"""Cap on the round-trip time used for scaling timeouts.

With a longer round trip, greylist checks on a follower could hardly meet their deadline.
"""


def stretched(seconds: float, count: float, round_trip: float) -> float:
    """Return a timeout that is `seconds` on a LAN, but at least `count` round trips.

    `round_trip` is capped at `LONGEST_SECONDS`.
    """
    return max(seconds, count * min(round_trip, LONGEST_SECONDS))


def for_new_streams(seconds: float, round_trips: Iterable[float]) -> float:
    """Return how long to wait for the answers when several members are each queried on a new stream."""
    return stretched(seconds, NEW_STREAM, max(round_trips, default=0.0))
