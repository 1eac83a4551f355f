"""A running member learns of its removal over its link, because a firewall may keep it from asking afterward."""

from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from raftcluster import Service
from raftcluster.membership.joining.readmission import ReadmissionClient
from raftcluster.membership.state.tables import ClusterView
from raftcluster.storage.directory import knows_removal
from raftcluster.testing import Cluster
from tests.support import clusters
from tests.support.builders import make_control_server
from tests.support.clusters import SECONDS
from tests.support.commands import run
from tests.support.helpers import eventually


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_observer_is_notified_of_its_removal_without_polling(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(1, observers=1, directory=tmp_path, mail=False, replay=False) as cluster:
        # The observer cannot ask the members, as if their firewalls dropped its packets.
        monkeypatch.setattr(ReadmissionClient, "attempt", lambda *arguments, **options: None)
        cluster[0].members.remove(cluster[1].name, wait_s=SECONDS)
        eventually(lambda: knows_removal(cluster.path(1)), SECONDS, "the member knows of its removal")


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
@pytest.mark.parametrize(
    ("command", "is_down"),
    [*product(["remove mx2", "replace mx2 mx3 --address 127.0.0.1"], [False, True]), ("remove mx0", False)],
)
def test_removal_warns_only_if_the_host_may_not_have_been_told(tmp_path: Path, command: str, is_down: bool) -> None:
    with clusters.Cluster(tmp_path, 3) as cluster:
        eventually(
            lambda: len(cluster.nodes[0].query("cluster", ClusterView.read, consistency="local").chain_voters()) == 3,
            SECONDS,
        )
        if is_down:
            cluster.stop(2)
        cluster.stop(0)
        with Service(cluster.path(0), policy=None, ready_seconds=SECONDS) as service:
            eventually(lambda: sum(not row["linked"] for row in service.node.status()["members"]) == is_down, SECONDS)
            service.node.config.set("caught-up", 1)
            done = run(cluster.path(0), "members", *command.split())
        assert done.returncode == 0, done.stderr
        assert ("was down or unreachable" in done.stderr) == is_down
        assert ("within 30 days" in done.stderr) == is_down


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_removal_warns_of_a_host_that_is_linked_but_does_not_answer(tmp_path: Path, monkeypatch) -> None:
    with clusters.Cluster(tmp_path, 3) as cluster:
        node = cluster.nodes[0]
        eventually(
            lambda: len(node.query("cluster", ClusterView.read, consistency="local").chain_voters()) == 3, SECONDS
        )
        monkeypatch.setattr(cluster.nodes[2]._overview, "_is_started", False)
        with closing(make_control_server(node, node._directory.path / "control.sock")) as server:
            server.start()
            done = run(cluster.path(0), "members", "remove", "mx2")
        assert done.returncode == 0, done.stderr
        assert "if mx2 was down or unreachable" in done.stderr
