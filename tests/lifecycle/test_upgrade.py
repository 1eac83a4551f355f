"""A cluster is upgraded node by node, the leader last, while mail comes in.

Versions N and N-1 run together, the last node's upgrade enables a feature, and from then on the older version is
refused. The nodes are real processes. The newer version is this checkout with another number and one more feature.
"""

import shutil
import subprocess
from pathlib import Path

import pytest

from raftcluster.errors import DataVersion, Rejected
from raftcluster.internal import host
from raftcluster.internal.version import VERSION
from tests.long.rollover.load import Load
from tests.support.checkout import ROOT
from tests.support.helpers import eventually
from tests.support.served import SECONDS, LongDeadlineServed, Served, ServedCluster, retried

pytestmark = pytest.mark.usefixtures("real_nodes")

NEWER_VERSION = "99.0"
NEWER = f"raftcluster/{NEWER_VERSION}"
FEATURE = "testing.next"
PER_SECOND = 100.0


@pytest.fixture(scope="module")
def newer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the root of a copy of the source that acts as the newer version."""
    root = tmp_path_factory.mktemp("newer")
    shutil.copytree(ROOT / "raftcluster", root / "raftcluster")  # The bytecode of unchanged files stays valid.
    for name, old, new in (
        ("internal/version.py", VERSION, NEWER_VERSION),
        (
            "internal/machines/feature_gate.py",
            '"raftcluster.migrations": [],',
            f'"{FEATURE}": [], "raftcluster.migrations": [],',
        ),
    ):
        file = root / "raftcluster" / name
        text = file.read_text()
        assert text.count(old) == 1
        file.write_text(text.replace(old, new))
    return root


def upgrade(cluster: ServedCluster, node: Served, root: Path) -> None:
    node.stop()
    node.code = root
    node.start()
    eventually(lambda: runs_newer(cluster, node.name), SECONDS, f"{node.name} says what it runs")
    eventually(cluster.settled_but_for_load, SECONDS, "the next one")


def runs_newer(cluster: ServedCluster, name: str) -> bool:
    return (name, NEWER) in [(row.name, row.product) for row in cluster.nodes[0].client.members.list()]


def enabled(node: Served) -> bool:
    return (FEATURE, True) in [(row.name, row.enabled) for row in node.client.members.features()]


@pytest.mark.slow
def test_rolling_upgrade_of_three_nodes_succeeds_under_load(tmp_path: Path, newer: Path) -> None:
    with ServedCluster(tmp_path, 4, LongDeadlineServed) as cluster:
        for _ in range(2):
            cluster.grow()
        members = list(cluster.nodes)
        eventually(cluster.settled, SECONDS, "quiet")
        leader = cluster.leader()
        with Load(members, PER_SECOND, tmp_path, returns=True) as load:
            for node in [*(each for each in members if each is not leader), leader]:
                assert not any(enabled(each) for each in members), f"{node.name} does not know it yet"
                upgrade(cluster, node, newer)
            eventually(lambda: all(enabled(each) for each in members), SECONDS, "the last one enables it")
            load.end()
        assert load.degraded() == []
        assert {each.triplet for each in load.answers}, "each node was away for a moment"
        assert load.errors, "each node was away for a moment"
        assert not any(retried(lambda: load.wrong(members), "the counts").values())
        entries = [(row.action, row.subject) for row in members[0].client.audit(limit=10) if row.action == "upgrade"]
        assert entries[0] == ("upgrade", f"{leader.name} from {host.PRODUCT} to {NEWER}; enabled: {FEATURE}")
        _refused_to_start(members[0])
        _refused_to_join(cluster)


def _refused_to_start(node: Served) -> None:
    """Assert that the older version refuses the directory of the upgraded cluster."""
    node.stop()
    done = subprocess.run(Served.command(node), capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.returncode == DataVersion.exit_code
    assert f"enabled {FEATURE}" in done.stderr
    assert "install the version" in done.stderr
    assert "Traceback" not in done.stderr
    node.start()


def _refused_to_join(cluster: ServedCluster) -> None:
    """Tests join with this process's version, the older one."""
    with pytest.raises(Rejected, match=f"enabled {FEATURE}") as caught:
        cluster.grow()
    assert caught.value.code == "incompatible"
    assert "install the version" in caught.value.remedy
