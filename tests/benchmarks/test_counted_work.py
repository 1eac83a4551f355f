"""The work for 1,000 greylist checks stays within recorded bounds.

Counts hardly depend on the machine's speed, so they reliably show smaller batches, longer messages or more commits.

"""

from pathlib import Path
from typing import Final

import pytest

from raftcluster.internal import limits
from tests.support.clusters import Cluster
from tests.support.counted_work import TrafficCounter, count

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

CHECKS: Final = 6_000
IN_FLIGHT: Final = 256

BOUNDS: Final = {
    "log entries": 14.0,  # of 256 in flight about a half travels in one entry
    "log commits of a node": 14.0,  # an fsync each: an entry, with what is known of the commit of those before
    "table commits of a node": 8.0,  # two a second at most: this one does move with the clock
    "messages": 105.0,  # besides heartbeats
    "kilobytes on the links": 430.0,
    "kilobytes in the log": 155.0,  # 35 bytes of each check are its aliases
}
"""The bounds apply to 1,000 checks at 256 in flight, with three nodes in one process. They lie a quarter to four fifths
above what `./run bench --counted` shows, and higher for the counts that depend on the clock.
"""


@pytest.mark.nightly
def test_cost_of_1000_greylist_checks_stays_within_budget(tmp_path: Path) -> None:
    sent = TrafficCounter()
    with sent.counting(), Cluster(tmp_path, 3, list) as cluster:
        found = count(cluster, sent, CHECKS, IN_FLIGHT)
    print({name: round(value, 1) for name, value in found.items()})
    found["messages"] -= 4 * found.pop("seconds") / limits.HEARTBEAT_SECONDS  # to two followers, and back
    assert {name: value for name, value in found.items() if value > BOUNDS[name]} == {}
    assert found["kilobytes on the links"] > found["kilobytes in the log"] > 0, "the counters see the work"
