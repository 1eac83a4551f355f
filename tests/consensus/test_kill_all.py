"""All nodes are killed at once while they write, twenty times over.

Nothing acknowledged may be lost, and nothing may be applied twice.
"""

from pathlib import Path

import pytest

from tests.support.crashes.cluster import CrashingCluster, places
from tests.support.helpers import SEED

pytestmark = pytest.mark.usefixtures("real_nodes")

NODES = 3
ROUNDS = 20
ACKNOWLEDGED_MAX = 400  # per node and round, when it is killed


@pytest.mark.timeout(480)
@pytest.mark.slow
def test_acknowledged_writes_are_applied_exactly_once_after_all_nodes_are_killed(tmp_path: Path) -> None:
    with CrashingCluster(tmp_path, SEED, places=places(tmp_path, NODES)) as cluster:
        cluster.bootstrap()
        for _ in range(ROUNDS):
            cluster.start_writing()
            for number in range(NODES):
                cluster.wait_for_acks(number, cluster.random.randint(1, ACKNOWLEDGED_MAX))
            cluster.crash(range(NODES))
            cluster.start(range(NODES))
            assert cluster.check() == []
        print(f"{ROUNDS} times killed; {cluster.account.total} checks acknowledged")
