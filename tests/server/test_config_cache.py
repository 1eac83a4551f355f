"""The socket server's cached configuration responses always match those of the node."""

import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftcluster import Node, Unavailable, Worker, WorkerServer, testing
from raftcluster.consensus.ports import Bounds
from tests.support.clusters import Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with Cluster(tmp_path, 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def worker(node: Node, tmp_path: Path) -> Iterator[Worker]:
    with closing(WorkerServer(node, tmp_path / "workers.sock")) as server:
        server.start()
        with Worker(server.path) as worker:
            yield worker


def test_config_changes_invalidate_the_cache_immediately(node: Node, worker: Worker) -> None:
    changes = [
        lambda: node.config.set("a", 1),
        lambda: node.config.set("a", 2, node=node.name),
        lambda: node.config.local.set("local/a", 3),
        lambda: node.config.rollback(1),
        lambda: node.config.delete("a"),
    ]
    for change in changes:
        change()
        assert worker.config.revision() == node.config.revision()
        for key in ("a", "local/a", "a"):
            for default in (None, 1, True):
                assert repr(worker.call("config.get", key=key, default=default)) == repr(node.config.get(key, default))
    node.close()
    with pytest.raises(Unavailable, match="closed"):
        worker.call("config.get", key="a", default=None)


def test_cache_is_bypassed_for_linearizable_reads_and_after_a_write(node: Node, worker: Worker) -> None:
    node.config.set("a", 1)
    assert worker.config.get("a") == worker.config.get("a", consistency="linearizable") == 1
    is_held = threading.Semaphore(0)
    go_on = threading.Semaphore(0)

    def hold(*_: object) -> None:
        is_held.release()
        go_on.acquire(timeout=60)

    with Worker(worker.path, timeout=0.2) as hasty:
        node._runtime.post(hold)
        assert is_held.acquire(timeout=60)
        assert worker.config.get("a") == 1
        with pytest.raises(Unavailable):
            hasty.config.get("a", consistency="linearizable")
        go_on.release()

        # The tick thread now stops right after it has acknowledged a change, before it tells any listener.
        node._runtime.submit("config", ["transact", [], [["delete", "a"]], "", "", node.name], hold)
        assert is_held.acquire(timeout=60)
        with pytest.raises(Unavailable):
            hasty.config.get("a")
        go_on.release()
    assert worker.config.get("a") is None


@pytest.mark.slow
def test_snapshot_install_invalidates_the_cache() -> None:
    with testing.Cluster(
        3, replay=False, bounds=Bounds(checkpoint_keys=4, keep_entries=4, absent_seconds=0)
    ) as cluster:
        behind = (cluster.leader() + 1) % 3
        connected = [cluster[number] for number in range(3) if number != behind]
        worker = cluster.worker(behind)
        cluster.partition([behind])
        connected[0].config.set("a", 1)
        missed = connected[0].status()["applied_index"]

        def is_cut_off() -> bool:
            connected[0].notifications.publish("info", "This entry changes no configuration.")
            return all(each._replica.journal.first_index > missed + 5 for each in connected)

        eventually(is_cut_off)
        assert worker.config.get("a") is None
        cluster.heal()
        eventually(lambda: cluster[behind].config.get("a"))
        assert worker.config.get("a") == 1
