"""A real process dies at each failpoint and comes back.

Nothing that was acknowledged may be missing, doubled or different on any node.

Three processes write all the time; the log is cut all the time, so that a short absence needs a snapshot.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from pathlib import Path

import pytest

from tests.node.crash_cases import CASES, NODES, Case
from tests.support.crashes import deaths
from tests.support.crashes.cluster import ANSWER_SECONDS, SMALL, CrashingCluster, places
from tests.support.helpers import SEED, eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

BEFORE = 20
"""Acknowledgements of each node before the crash."""
AFTER = 5
"""Acknowledgements of each survivor after the crash."""


class ClusterPool:
    """One cluster for all cases, and another one after a case that failed."""

    def __init__(self, directories: Callable[[], Path]) -> None:
        self._directories = directories
        self._running = ExitStack()
        self._free: CrashingCluster | None = None

    def acquire(self) -> CrashingCluster:
        """Return a running cluster. The caller releases it only if its case has passed."""
        if self._free is None:
            self.close()
            directory = self._directories()
            made = CrashingCluster(directory, SEED, places=places(directory, NODES), options=SMALL)
            made = self._running.enter_context(made)
            made.bootstrap()
            return made
        taken, self._free = self._free, None
        return taken

    def release(self, cluster: CrashingCluster) -> None:
        self._free = cluster

    def close(self) -> None:
        self._running.close()


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterPool]:
    made = ClusterPool(lambda: tmp_path_factory.mktemp("failpoints"))
    yield made
    made.close()


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.name}-{case.work.__name__}-{case.leads}")
@pytest.mark.slow
def test_crash_at_any_failpoint_loses_no_acknowledged_write(clusters: ClusterPool, case: Case) -> None:
    cluster = clusters.acquire()
    leader = cluster.leader()
    victim = leader if case.leads else next(number for number in range(NODES) if number != leader)
    with nullcontext() if case.work in (deaths.campaign, deaths.vote) else cluster.led_by(leader):
        cluster.start_writing()
        for number in range(NODES):
            cluster.wait_for_acks(number, BEFORE)
        owing = case.work(cluster, victim, case.name)
        if owing is not None:
            cluster.discard_answer(owing)
    for number in sorted(cluster.writing):
        cluster.wait_for_acks(number, AFTER)
    cluster.stop_writing()
    cluster.start(set(range(NODES)) - set(cluster.nodes))
    eventually(cluster.settled, ANSWER_SECONDS, "all agree")
    assert cluster.check(reader=victim) == []
    clusters.release(cluster)
