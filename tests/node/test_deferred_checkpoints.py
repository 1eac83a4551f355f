"""A node defers its checkpoints and overwrites its receipts in place, without losing data."""

import json
import shutil
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.consensus.receipts import Evidence
from raftcluster.errors import StorageFailed
from raftcluster.internal import limits
from raftcluster.node.exclusions import evidence_parts
from raftcluster.storage.sector_file import SectorFile
from raftcluster.storage.segment import SECTOR
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

SOON = Timing(checkpoint=0.02, quiet_checkpoint=3600.0)


def has_checkpoint(node: Node, index: int) -> bool:
    return node.status()["checkpoint_index"] >= index


def checkpoint(node: Node) -> int:
    """Checkpoint everything that the node has applied, and return that index."""
    index = node.status()["applied_index"]
    node._runtime.call(lambda replica: replica.request_checkpoint(index))
    eventually(lambda: has_checkpoint(node, index), SECONDS, "the requested checkpoint")
    return index


def wait_for_commit_on_disk(node: Node, index: int) -> None:
    eventually(lambda: node._storage.log.load().commit >= index, SECONDS, "the commit index is in the log")


@pytest.mark.slow
def test_crashed_node_replays_committed_entries_without_a_quorum(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, timing=SOON) as cluster:
        nodes = dict(cluster.nodes)
        bases = {number: checkpoint(node) for number, node in nodes.items()}
        nodes[0].config.set("a/b", "last")
        index = nodes[0].status()["applied_index"]
        for number, node in nodes.items():
            wait_for_commit_on_disk(node, index)
            assert node.status()["checkpoint_index"] == bases[number]
        for number in nodes:
            cluster.nodes.pop(number).kill()
        for number in nodes:
            alone = cluster.start(number, ready_seconds=0)
            assert alone.config.get("a/b", consistency="local") == "last"
            cluster.stop(number)


@pytest.mark.slow
def test_log_truncation_between_checkpoints_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPLAY_SECONDS", float("inf"))
    with Cluster(tmp_path, 1, timing=SOON) as cluster:
        node = cluster.nodes[0]
        base = checkpoint(node)
        node.config.set("a/b", "first")
        shutil.copytree(cluster.path(0) / "log", tmp_path / "earlier log")
        frames = node._storage.log.written
        for number in range(limits.LOG_END_ENTRIES + 1):
            node.config.set("a/b", number)
        eventually(lambda: node._storage.tables.log() > frames, SECONDS, "the end of the log")
        assert node.status()["checkpoint_index"] == base
        cluster.nodes.pop(0).kill()
        shutil.copytree(tmp_path / "earlier log", cluster.path(0) / "log", dirs_exist_ok=True)
        with pytest.raises(StorageFailed, match="log"):
            cluster.start(0)


@pytest.mark.slow
def test_heavy_writes_and_membership_changes_trigger_a_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CHECKPOINT_BYTES", 80_000)
    with Cluster(tmp_path, 1, timing=SOON, bounds=Bounds(checkpoint_keys=100)) as cluster:
        node = cluster.nodes[0]

        base = checkpoint(node)
        for number in range(100):
            node.config.set("a/b", number)
        eventually(lambda: has_checkpoint(node, base + 1), SECONDS, "a checkpoint of many entries")

        base = checkpoint(node)
        for number in range(4):
            node.config.set("a/b", str(number) * (limits.CHECKPOINT_BYTES // 4))
        eventually(lambda: has_checkpoint(node, base + 1), SECONDS, "a checkpoint of large entries")

        base = checkpoint(node)
        with monkeypatch.context() as impatient:
            impatient.setattr(limits, "REPLAY_SECONDS", 1e-9)
            node.config.set("a/b", "slow")
            eventually(lambda: has_checkpoint(node, base + 1), SECONDS, "a checkpoint of a slow entry")

        base = checkpoint(node)
        node.members.invite("mx1")
        eventually(lambda: has_checkpoint(node, base + 1), SECONDS, "a checkpoint of the invitation")


def test_single_change_is_eventually_checkpointed(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, timing=Timing(checkpoint=0.02, quiet_checkpoint=0.2)) as cluster:
        node = cluster.nodes[0]
        base = checkpoint(node)
        node.config.set("a/b", 1)
        eventually(lambda: has_checkpoint(node, base + 1), SECONDS, "the checkpoint")


def test_replica_comparison_includes_rows_written_since_the_last_checkpoint(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, timing=SOON) as cluster:
        node = cluster.nodes[0]
        base = checkpoint(node)
        node.config.set("a/older", 1)
        node.config.set("a/newer", 1)
        written = node._exclusions.table_comparer._written
        eventually(lambda: b"a/newer" in written.get("config.values", [b""])[0], SECONDS, "the newest key is first")
        assert node.status()["checkpoint_index"] == base


@pytest.mark.slow
def test_replication_progress_file_is_updated_in_place(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        first, second = cluster.nodes.values()
        path = cluster.path(0) / "receipts.json"

        def change() -> None:
            first.config.set("a/b", "changed")
            index = first.status()["applied_index"]

            def has_both() -> bool:
                receipts = json.loads(path.read_bytes())["receipts"]
                pairs = [(first.id, second.id), (second.id, first.id)]
                return all(receipts.get(member, {}).get(peer, 0) >= index for member, peer in pairs)

            eventually(has_both, SECONDS, "the receipts of both")

        change()
        with path.open("rb") as opened:
            change()
            assert json.loads(opened.read())["receipts"][first.id][second.id] == first.status()["applied_index"]


def test_torn_write_leaves_each_record_either_old_or_new(tmp_path: Path) -> None:
    old = Evidence({"a": {"b": 9, "c": 9}, "b": {}, "c": {"a": 8}})
    new = Evidence({"a": {"b": 10, "c": 10}, "b": {"a": 10}, "c": {"a": 10, "b": 10}}, {"c": "diverged"}, ["b"])
    path = tmp_path / "receipts.json"
    file = SectorFile(path)
    versions = []
    for evidence in (old, new):
        file.write(evidence_parts("cluster", evidence.to_value()))
        data = path.read_bytes()
        assert json.loads(data) == {"cluster_id": "cluster", **evidence.to_value()}
        versions.append([data[start : start + SECTOR] for start in range(0, len(data), SECTOR)])
    for sectors in product(*zip(*versions, strict=True)):
        found: dict[str, Any] = json.loads(b"".join(sectors))
        assert list(found["receipts"]) == list(old.receipts)
        for member, receipt in found["receipts"].items():
            assert receipt in (old.receipts[member], new.receipts[member])
