"""A node crashes at each step of its cluster's destruction.

All credentials are still removed, and the record of the destruction is kept.
"""

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftcluster
from raftcluster.internal import failpoints
from raftcluster.membership.teardown.cleanup import MARKER
from tests.lifecycle.crash_points import CRASHED_AT, STEPS, WIPING
from tests.support.crashes import deaths
from tests.support.crashes.cluster import CrashingCluster, places
from tests.support.helpers import SEED, eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

NODES = 3
GONE_SECONDS = 100.0
"""Longer than a node waits for a peer that does not return."""


class ClusterTemplate:
    """A cluster that was founded and stopped, to be copied."""

    def __init__(self, directory: Path) -> None:
        self._places = places(directory, NODES)
        with CrashingCluster(directory, SEED, places=self._places) as cluster:
            cluster.bootstrap()
            self.addresses, self._ids = cluster.addresses, cluster.ids
            cluster.crash(range(NODES))

    def copy(self, directory: Path) -> CrashingCluster:
        """Return a copy of the cluster. All copies have the same addresses, so only one can run at a time."""
        made = places(directory, NODES)
        for old, new in zip(self._places, made, strict=True):
            shutil.copytree(old, new, dirs_exist_ok=True)
        return CrashingCluster(directory, SEED, places=made, addresses=self.addresses)


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> ClusterTemplate:
    return ClusterTemplate(tmp_path_factory.mktemp("founded"))


def destroy(cluster: CrashingCluster, victim: int, failpoint: str) -> None:
    """The cluster is destroyed, and the victim dies at the failpoint meanwhile."""
    cluster.start(range(NODES))
    cluster.arm(victim, failpoint)
    cluster.send(deaths.other_node(cluster, victim), "destroy", "crashes")
    deaths.expect_crash(cluster, victim)


def recorded_event_ids(cluster: CrashingCluster, number: int) -> list[str]:
    """The ids of the destructions that the node has recorded."""
    events = [each for each in raftcluster.read_events(cluster.path(number)) if each["event"] == "cluster-destroyed"]
    return [str(event["fields"]["event_id"]) for event in events]


@pytest.mark.parametrize("failpoint", STEPS)
def test_destroy_wipes_all_nodes_even_if_a_node_crashes(
    template: ClusterTemplate, tmp_path: Path, failpoint: str
) -> None:
    with template.copy(tmp_path) as cluster:
        victim = cluster.random.randrange(NODES)
        destroy(cluster, victim, failpoint)
        cluster.options["ready_seconds"] = 0  # It may restart after all the others are wiped.
        cluster.launch(victim)
        for number in range(NODES):
            eventually(lambda n=number: not cluster.path(n).exists(), GONE_SECONDS, f"node{number} is wiped")  # type: ignore[misc]
        assert len({event for number in range(NODES) for event in recorded_event_ids(cluster, number)}) == 1


@pytest.fixture(scope="module")
def marked_directory(template: ClusterTemplate, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A data directory that is marked and not wiped, to be copied."""
    directory = tmp_path_factory.mktemp("marked")
    with template.copy(directory) as cluster:
        destroy(cluster, 0, "destroy.mark.after")
        yield cluster.path(0)


@pytest.mark.parametrize("failpoint", WIPING)
def test_wipe_resumes_after_a_crash(marked_directory: Path, tmp_path: Path, failpoint: str) -> None:
    place = tmp_path / "place"
    place.mkdir()
    data = place / "data"
    shutil.copytree(marked_directory, data)
    with CrashingCluster(tmp_path, 0, places=[place], addresses=[("127.0.0.1", 1)]) as cluster:
        cluster.launch(0, failpoint)
        assert cluster.reap(0) == -signal.SIGKILL
        keys = sorted(data.rglob("node.key"))
        assert keys == [] or failpoint == "destroy.wipe:1", "what gives access goes first"
        if data.exists() and any(data.iterdir()):
            assert (data / MARKER).exists(), "what is left is still marked"
            cluster.launch(0)
            assert cluster.reap(0) == 1
            assert not data.exists()
        else:
            assert failpoint in ("destroy.wipe.directory", "destroy.wipe.after")


def test_every_destroy_failpoint_is_covered() -> None:
    assert {name for name in failpoints.NAMES if name.startswith("destroy.")} == CRASHED_AT
