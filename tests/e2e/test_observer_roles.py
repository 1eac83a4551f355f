"""Changes of role, a rejoin and a recovery, while members of a cluster with an observer are down."""

from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, backup
from raftcluster.errors import TryAgain
from tests.support import commands
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def test_voter_demoted_while_down_rejoins_as_an_observer(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster:
        first, second, _ = cluster.nodes.values()
        cluster.stop(2)
        eventually(lambda: len(first._mesh.links()) == 1, SECONDS, "the link is down")
        with pytest.raises(TryAgain, match="down: mx2") as refused:
            first.members.set_role("mx1", "observer")
        assert refused.value.code == "would-lose-quorum"
        first.members.set_role("mx2", "observer", deadline=SECONDS)

        # Its own log still says that it votes.
        back = cluster.start(2)
        back.config.set("from/observer", 1)
        eventually(lambda: back.status()["role"] == "observer", SECONDS, "it learns of its role")
        assert back.status()["voters"] == sorted([first.id, second.id])

        cluster.stop(2)
        raftcluster.rejoin(cluster.path(2))
        again = cluster.start(2)
        assert again.id != back.id
        assert again.members.get("mx2").role == "observer"
        assert again.config.get("from/observer") == 1

        # An observer is no reserve for a lost quorum, but a cluster can be recovered from it.
        cluster.stop(1)
        eventually(lambda: len(first._mesh.links()) == 1, SECONDS, "the link is down")
        with pytest.raises(TryAgain, match="only 1 of 2 voters are up"):
            first.members.set_role("mx2", "voter")
        cluster.stop(0)  # While it answers, its last change may be one that the observer lacks, which stops a recovery.
        cluster.stop(2)
        assert not backup.preview(cluster.path(2)).voter
        backup.recover(cluster.path(2), confirm="test")
    with Node.open(cluster.path(2), nameservers="none", ready_seconds=SECONDS) as survivor:
        survivor.config.set("after/recovery", 2)
        assert survivor.config.get("from/observer") == 1
        assert [(each.name, each.role) for each in survivor.members.list()] == [("mx2", "voter")]


def test_cli_can_add_an_observer_and_change_its_role(tmp_path: Path) -> None:
    def run(host: str, *words: str) -> str:
        done = commands.run(tmp_path / host, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    request = str(tmp_path / "request")
    bundle = str(tmp_path / "bundle")
    run("mx1", "init", "--name", "mail", "--node", "mx1", "--listen", first)
    with raftcluster.Service(tmp_path / "mx1", nameservers="none", ready_seconds=SECONDS) as service:
        run("web1", "certs", "request", "--node", "web1", "--listen", second, request)
        run("mx1", "certs", "export", "--observer", "--request", request, bundle)
        run("web1", "certs", "import", bundle)
        run("mx1", "invite", "web2", "--observer")
        assert service.node.members.log()[0].subject.endswith("as an observer")
        assert service.node.members.get("web1").role == "observer"
        with Node.open(tmp_path / "web1", nameservers="none", ready_seconds=SECONDS):
            eventually(service.node._mesh.links, SECONDS, "a link")
            assert run("mx1", "members", "role", "web1", "voter") == "web1 has the role voter\n"
            assert len(service.node.status()["voters"]) == 2
