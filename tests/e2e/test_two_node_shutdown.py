"""`serve` is ended on one of two hosts, which are real processes: of this version, and beside release 0.2."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import served
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def two(tmp_path: Path) -> Iterator[served.ServedCluster]:
    with served.ServedCluster(tmp_path, 2) as cluster:
        cluster.grow()
        eventually(cluster.settled, served.SECONDS)
        yield cluster


def voters(node: served.Served) -> int:
    return len(node.client.status()["voters"])


def test_node_demotes_itself_on_shutdown_by_default(two: served.ServedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = two.nodes
    assert first.stop() == 0
    assert "has given up its vote: mx2 continues alone" in first.log()
    second.client.config.set("alone", "mx2")
    monkeypatch.setenv("RAFTCLUSTER_GIVE_UP_VOTE", "no")
    first.start()

    assert second.stop() == 0
    first.client.config.set("alone", "mx1")
    second.start()
    eventually(lambda: voters(second) == 2 and two.settled(), served.SECONDS)

    assert first.stop() == 0
    assert voters(second) == 2
