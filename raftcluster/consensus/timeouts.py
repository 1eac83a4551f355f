"""Derives a replica's time-outs from the round trips to the other voters. This module does no input or output.

`raftcluster.internal.round_trips` has the rule. This module chooses the line that each time-out depends on. Take the
voters A and B in one town, and C 280 ms from both, while A leads:

* B waits for A as on a LAN, so the two fail over as quickly as without C. C waits for A five to eight round trips.
* A commits with B, so it keeps the heartbeat of a LAN. C is a *far voter*, which gets fewer and larger appends.
* Once A or B has failed, the other one needs C for a majority. So elections and CheckQuorum allow for the line to C.

Time-outs decide only when something is tried, so a wrong measurement has no bearing on safety.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from raftcluster.consensus.ports import Timing
from raftcluster.internal import limits
from raftcluster.internal.round_trips import ANSWER, FAILURE, HEARTBEAT, SILENCE, stretched

FAR_SECONDS: Final = 0.1
"""A voter is far if its round trip is longer than that to the nearest majority by this much."""


class Timeouts(NamedTuple):
    """Holds the time-outs of one node in seconds, as they are for its present lines."""

    majority_round_trip: float
    """In this time the node can hear from the nearest majority of the voters, of which it is one itself."""
    heartbeat: float
    """A leader sends each follower an append at least this often, except for the far voters."""
    far_voters: frozenset[str]
    """A commit does not wait for these voters while the nearer ones answer."""
    far_heartbeat: float
    """A leader sends the far voters an append at this interval."""
    election: tuple[float, float]
    """A follower that no longer hears its leader seeks an election after a random time between these two."""
    campaign: tuple[float, float]
    """A node that knows no leader repeats its attempt at an election after a random time between these two."""
    check_quorum: float
    """A leader steps down when no majority has answered it for this long."""
    outage: float
    """An outage begins when no leader has been heard to commit for this long."""


def derive(timing: Timing, voters: int, round_trips: Mapping[str, float], to_leader: float) -> Timeouts:
    """Return the time-outs of a node whose time-outs on a LAN are `timing`.

    Args:
        timing: No time-out is shorter than it is here.
        voters: The number of all voters.
        round_trips: The seconds of the round trip to each other voter that has a link to this node.
        to_leader: The seconds of the round trip to the leader, or 0 if this node leads or has no link to a leader.
    """
    nearest_first = [0.0, *sorted(round_trips.values())]
    quorum = voters // 2 + 1
    majority = max(nearest_first[:quorum])
    majority_after_failure = max(nearest_first[: quorum + 1])
    # Near voters that are a majority need no patience with a far leader, because one of them would lead better.
    patience = min(to_leader, majority)
    far = {voter: seconds for voter, seconds in round_trips.items() if seconds >= majority + FAR_SECONDS}
    return Timeouts(
        majority_round_trip=majority,
        heartbeat=stretched(timing.heartbeat, HEARTBEAT, majority),
        far_voters=frozenset(far),
        far_heartbeat=stretched(timing.heartbeat, HEARTBEAT, min(far.values(), default=0.0)),
        election=(stretched(timing.election_min, SILENCE, patience), stretched(timing.election_max, FAILURE, patience)),
        campaign=(
            stretched(timing.election_min, ANSWER, majority_after_failure),
            stretched(timing.election_max, 2 * ANSWER, majority_after_failure),
        ),
        check_quorum=stretched(timing.check_quorum, FAILURE, majority_after_failure),
        outage=stretched(limits.OUTAGE_SECONDS, FAILURE, max(to_leader, majority)),
    )
