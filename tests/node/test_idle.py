"""An idle node releases the pages of its swept tables."""

from pathlib import Path

import pytest

from raftcluster.consensus.ports import Timing
from raftcluster.storage import runs, tables
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.mark.slow
def test_idle_node_releases_its_stale_database_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "IDLE_SECONDS", float("inf"))
    monkeypatch.setattr(runs.RunBounds, "is_burst", lambda *_: True)
    monkeypatch.setattr(runs, "is_scattered", lambda *_: True)
    with Cluster(tmp_path, 1, timing=Timing(quiet_checkpoint=0.0)) as cluster:
        (node,) = cluster.nodes.values()
        node.config.set("a/b", 1, deadline=SECONDS)
        store = node._storage.tables
        eventually(lambda: (store.anchor() or (0,))[0] == node.status()["last_index"], SECONDS, "the last checkpoint")
        assert store._view.generations
        monkeypatch.setattr(tables, "IDLE_SECONDS", 0.0)
        eventually(lambda: not store._view.generations, SECONDS, "a view of the swept tables")
