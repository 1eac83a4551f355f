"""Derivation of a replica's timeouts from the round-trip times to the other voters. This module does no I/O.

`raftcluster.internal.timing.round_trips` has the formula. This module chooses the link that each timeout depends on.
For example, take the voters A and B in one city, and C 280 ms from both, with A as the leader:

* B waits for A as on a LAN, so the two fail over as quickly as without C. C waits five to eight round trips for A.
* A commits with B, so it keeps the LAN heartbeat. C is a *far voter*, which receives fewer and larger appends.
* Once A or B has failed, the other needs C for a majority, so elections and CheckQuorum allow for the link to C.

Timeouts control only the timing of a replica's actions, so a wrong measurement does not affect safety.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from raftcluster.consensus.ports import Timing
from raftcluster.internal import limits
from raftcluster.internal.timing.round_trips import ANSWER, FAILURE, HEARTBEAT, SILENCE, stretched

FAR_SECONDS: Final = 0.1
"""A voter counts as far if its round-trip time exceeds that of the nearest majority by at least this margin."""


class Timeouts(NamedTuple):
    """One node's timeouts in seconds, adapted to its current links."""

    majority_round_trip: float
    """Round-trip time to the nearest majority of the voters, which includes this node."""
    heartbeat: float
    """Maximum interval between a leader's appends to each follower, except far voters and observers."""
    far_voters: frozenset[str]
    """Voters that a commit does not wait for as long as the closer ones answer."""
    far_heartbeat: float
    """Interval between a leader's appends to the far voters."""
    election: tuple[float, float]
    """Range of the randomized election timeout of a follower that no longer hears its leader."""
    campaign: tuple[float, float]
    """Range of the randomized delay after which a node that knows no leader retries an election."""
    check_quorum: float
    """Time without an answer from a majority after which a leader steps down."""
    outage: float
    """How long a node may go without hearing a leader that commits before it reports an outage."""


def derive(timing: Timing, voters: int, round_trips: Mapping[str, float], to_leader: float) -> Timeouts:
    """Return a node's timeouts, given its round-trip times.

    Args:
        timing: The LAN timeouts, which are the lower bounds.
        voters: The total number of voters.
        round_trips: The round-trip time in seconds to each other voter that is linked to this node.
        to_leader: The round-trip time in seconds to the leader, or 0 if this node is the leader or has no link to one.
    """
    nearest_first = [0.0, *sorted(round_trips.values())]
    quorum = voters // 2 + 1
    majority = max(nearest_first[:quorum])
    majority_after_failure = max(nearest_first[: quorum + 1])
    # A nearby majority need not wait longer for a distant leader, because one of its voters would be a better leader.
    election_rtt = min(to_leader, majority)
    far = {voter: seconds for voter, seconds in round_trips.items() if seconds >= majority + FAR_SECONDS}
    return Timeouts(
        majority_round_trip=majority,
        heartbeat=stretched(timing.heartbeat, HEARTBEAT, majority),
        far_voters=frozenset(far),
        far_heartbeat=stretched(timing.heartbeat, HEARTBEAT, min(far.values(), default=0.0)),
        election=(
            stretched(timing.election_min, SILENCE, election_rtt),
            stretched(timing.election_max, FAILURE, election_rtt),
        ),
        campaign=(
            stretched(timing.election_min, ANSWER, majority_after_failure),
            stretched(timing.election_max, 2 * ANSWER, majority_after_failure),
        ),
        check_quorum=stretched(timing.check_quorum, FAILURE, majority_after_failure),
        outage=stretched(limits.OUTAGE_SECONDS, FAILURE, max(to_leader, majority)),
    )
