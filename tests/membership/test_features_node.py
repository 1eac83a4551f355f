"""A program that lacks an enabled feature refuses the cluster's data, whether from disk, a backup or a peer."""

from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, backup
from raftcluster.consensus.ports import Bounds
from raftcluster.errors import BackupForeign, DataVersion
from raftcluster.internal.host import PRODUCT
from tests.support.clusters import Cluster
from tests.support.features import requested_features
from tests.support.helpers import eventually, free_ports
from tests.support.program import FEATURES

pytestmark = pytest.mark.usefixtures("real_nodes")

FEATURE = "testing.next"
LIBRARY_FEATURE = "raftcluster.next"
SECONDS = 60.0
ENTRIES = 600  # more than twice `LOG_KEEP_ENTRIES`


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Return the directory of a stopped single-node cluster in which `FEATURE` is enabled."""
    raftcluster.init(tmp_path / "mx0", cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(tmp_path / "mx0", features=[FEATURE]) as node:
        eventually(lambda: [each.enabled for each in requested_features(node)] == [True])
        node.backup(tmp_path / "file")
    return tmp_path / "mx0"


@pytest.mark.slow
def test_node_stops_when_an_unsupported_feature_is_enabled(tmp_path: Path) -> None:
    """A node used to go on applying entries that it did not understand.

    That happened when it was set back to an older version after its newer version had reported a feature. The last
    member's report enabled the feature, and the node did not check again before its next start.
    """
    path, port = tmp_path / "mx0", free_ports(1)[0]
    raftcluster.init(path, cluster="mail", node="mx0", listen=("127.0.0.1", port), product="mta/1.0")
    with Node.open(path, product="mta/1.0") as node:
        node.submit("cluster", ["report", node._metadata["node_id"], "mta/1.1", [FEATURE]], lambda *_: None)
        failure = eventually(lambda: node.failure, what="it stops")
        assert isinstance(failure, DataVersion)
        assert FEATURE in str(failure)
        with pytest.raises(DataVersion):
            node.config.set("mail.hostname", "after")
    with Node.open(path, product="mta/1.1", features=[FEATURE]) as node:
        eventually(lambda: [each.enabled for each in requested_features(node)] == [True])


@pytest.mark.slow
def test_a_restored_cluster_keeps_its_features(path: Path) -> None:
    file, new = path.with_name("file"), path.with_name("new")
    about = {"node": "mx9", "listen": ("127.0.0.1", free_ports(1)[0])}
    assert backup.verify(file).features == sorted([*FEATURES, FEATURE])
    with pytest.raises(BackupForeign, match=FEATURE):
        raftcluster.restore(new, file, features=[], **about)  # type: ignore[arg-type]
    assert not new.exists()
    raftcluster.restore(new, file, **about)  # type: ignore[arg-type]
    with pytest.raises(DataVersion, match=FEATURE):
        Node.open(new, features=[])
    with Node.open(new) as node:  # as programs for release 0.1.0 do
        assert FEATURE in node.status()["alarms"]["features"]
    with Node.open(new, features=[FEATURE]) as node:
        assert [each.enabled for each in requested_features(node)] == [True]
        assert "features" not in node.status()["alarms"]
    with pytest.raises(DataVersion, match=FEATURE):
        Node.open(new)


def test_recover_fails_if_an_enabled_feature_is_unsupported(path: Path) -> None:
    for use in (backup.preview, lambda path, **given: backup.recover(path, confirm="mail", **given)):
        with pytest.raises(DataVersion, match=FEATURE):
            use(path, features=[])
    assert backup.preview(path, features=[FEATURE]).cluster == backup.preview(path).cluster == "mail"


def test_restore_rejects_a_backup_that_needs_an_unsupported_feature(path: Path) -> None:
    with Node.open(path, features=[FEATURE, LIBRARY_FEATURE]) as node:
        node.members.enable_feature(LIBRARY_FEATURE)
        node.backup(path.with_name("newer"))
    with pytest.raises(DataVersion, match=LIBRARY_FEATURE):
        backup.preview(path)
    where = ("127.0.0.1", free_ports(1)[0])
    with pytest.raises(BackupForeign, match=LIBRARY_FEATURE):
        raftcluster.restore(path.with_name("new"), path.with_name("newer"), node="mx9", listen=where)


@pytest.mark.slow
@pytest.mark.parametrize("is_older", [False, True])
def test_upgrade_is_advised_only_for_another_version_while_a_member_is_down(tmp_path: Path, is_older: bool) -> None:
    """mx1 does not report the feature, so with the same version it looks like a member that is slow."""
    with Cluster(tmp_path, 3) as cluster:
        cluster.stop(2)
        cluster.stop(0)
        product = "raftcluster/99" if is_older else PRODUCT
        node = cluster.start(0, features=[FEATURE], product=product)
        eventually(lambda: node.members.get("mx0").product == product, SECONDS)
        with pytest.raises(raftcluster.TryAgain, match="start mx2") as caught:
            node.members.enable_feature(FEATURE, deadline=0)
        assert ("upgrade mx1" in caught.value.remedy) == is_older


@pytest.mark.nightly
@pytest.mark.slow
def test_node_stops_on_receiving_a_snapshot_with_an_unsupported_feature(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, bounds=Bounds(checkpoint_keys=100, absent_seconds=0)) as cluster:
        absent = next(number for number in cluster.nodes if number != cluster.leader())
        others = [number for number in cluster.nodes if number != absent]
        cluster.stop(absent)
        cluster.start(absent, features=[FEATURE])
        eventually(lambda: [each.name for each in requested_features(cluster.nodes[absent])] == [FEATURE])
        last = cluster.nodes[absent].status()["last_index"]
        cluster.stop(absent)
        for number in others:
            cluster.stop(number)
            cluster.start(number, features=[FEATURE])
        writer = cluster.nodes[others[0]]
        eventually(lambda: [each.enabled for each in requested_features(writer)] == [True])
        for number in range(ENTRIES):
            writer.config.set(f"away/{number % 50}", number, deadline=SECONDS)
        states = [node.status for node in cluster.nodes.values()]
        eventually(lambda: all(s["last_index"] - s["log_entries"] > last for s in (each() for each in states)))
        node = cluster.start(absent, ready_seconds=0)
        assert isinstance(eventually(lambda: node.failure, SECONDS, "it stops"), DataVersion)
        cluster.stop(absent)
        with pytest.raises(DataVersion, match=FEATURE):
            Node.open(cluster.path(absent))
