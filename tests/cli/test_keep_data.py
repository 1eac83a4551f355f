"""`destroy --keep-data` with real `serve` processes, which come back as clusters of one."""

import json
import platform
import signal
from contextlib import suppress

import pytest

from raftcluster.errors import RaftclusterError, Removed, TryAgain
from raftcluster.internal import failpoints
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from raftcluster.testing import Cluster
from tests.lifecycle.crash_points import STEPS
from tests.support.commands import run
from tests.support.features import older_version
from tests.support.helpers import eventually
from tests.support.served import SECONDS, ServedCluster, started

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

DISMANTLE = ("destroy", "--every-node", "--keep-data", "--confirm", "test")
LEAVE = ("destroy", "--this-host", "--keep-data", "--confirm", "test")


def succeeds(node, *arguments):
    done = run(node.directory, *arguments, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def form(cluster):
    cluster.grow()
    eventually(cluster.settled, SECONDS)
    succeeds(cluster.nodes[0], "config", "set", "shop/colour", "green")
    return cluster.nodes


def wait_until_alone(node):
    """Wait until the node answers Postfix as a cluster of one, and check that it has the data."""

    def is_alone():
        with suppress(RaftclusterError):
            status = node.client.status()
            # While the former member closes, its status has no keys of extensions.
            return status.get("policy") and status["leader"] and len(status["members"]) == 1
        return False

    eventually(is_alone, SECONDS, f"{node.name} runs alone")
    assert run(node.directory, "config", "get", "shop/colour").stdout.strip().strip('"') == "green"
    succeeds(node, "config", "set", "shop/size", "1")


def test_serve_restarts_as_a_cluster_of_one(tmp_path):
    with ServedCluster(tmp_path, 2) as cluster:
        first, second = form(cluster)
        assert "--keep-data would keep it" in run(first.directory, "destroy", "--dry-run").stdout
        assert "cluster of one" in run(first.directory, "destroy", "--keep-data", "--dry-run").stdout
        assert "add --every-node" in run(first.directory, "destroy", "--keep-data", "--confirm", "test").stderr
        report = succeeds(first, *DISMANTLE)
        assert report["missing"] == []
        assert succeeds(first, *DISMANTLE) == report  # At once, while the other host may still be restarting.
        for node in (first, second):
            wait_until_alone(node)
        assert succeeds(first, *DISMANTLE) == succeeds(first, *LEAVE) == report
        assert (first.stop(), second.stop()) == (0, 0)


def test_removed_host_goes_on_alone(tmp_path):
    with ServedCluster(tmp_path, 2) as cluster:
        first, second = form(cluster)
        succeeds(first, "members", "remove", second.name)
        assert second.child.process.wait(SECONDS) == Removed.exit_code
        assert succeeds(second, *LEAVE, "--dry-run")["steps"]
        assert succeeds(second, *LEAVE) == succeeds(second, *LEAVE)
        assert "restarts" not in run(second.directory, *LEAVE).stdout
        second.start()
        for node in (first, second):
            wait_until_alone(node)


@pytest.mark.nightly
def test_running_host_leaves_and_joins_again_by_token_and_by_files(tmp_path):
    with ServedCluster(tmp_path, 2) as cluster:
        first, second = form(cluster)
        process = second.pid

        def leave():
            eventually(lambda: second.client.cluster.state() == "member", SECONDS)
            assert "its node is running" in run(second.directory, *LEAVE).stdout
            wait_until_alone(second)
            assert [each.name for each in first.client.members.list()] == [first.name]

        assert "confirm with the name" in run(second.directory, *LEAVE[:-1], "another").stderr
        leave()
        token = succeeds(first, "invite", second.name)["token"]
        host = ("--keep-data", "--node", second.name, "--listen", "{}:{}".format(*second.place))
        done = run(second.directory, "join", "{}:{}".format(*first.place), *host, given=token)
        assert "shop/size" in done.stdout, done.stderr
        assert "runs as a member" in done.stdout
        leave()
        succeeds(second, "certs", "request", str(tmp_path / "request"), *host)
        exported = succeeds(first, "certs", "export", "--request", str(tmp_path / "request"), str(tmp_path / "bundle"))
        assert succeeds(second, "certs", "import", str(tmp_path / "bundle"))["root_hash"] == exported["root_hash"]
        eventually(cluster.settled, SECONDS)
        assert (second.pid, second.child.alive()) == (process, True)


@pytest.mark.nightly
def test_request_has_the_defaults_of_the_command_whether_or_not_the_node_runs(tmp_path):
    with ServedCluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        request = ("certs", "request", str(tmp_path / "request"), "--keep-data", "--no-firewall")
        assert succeeds(node, *request)["name"] == platform.node() != node.name


@pytest.mark.nightly
def test_running_host_without_a_quorum_goes_on_alone(tmp_path):
    with ServedCluster(tmp_path, 2) as cluster:
        first, second = form(cluster)
        second.kill()
        succeeds(first, *LEAVE)
        wait_until_alone(first)


@pytest.mark.nightly
@pytest.mark.parametrize("failpoint", [*STEPS, "recover.tables.after"])
def test_member_that_crashes_during_the_dismantling_finishes_at_its_next_start(tmp_path, failpoint):
    with ServedCluster(tmp_path, 2) as cluster:
        first, second = form(cluster)
        second.kill()
        words = second.command()
        variables = {failpoints.VARIABLE: failpoint, "PYTHONPATH": str(second.code)}
        second._child = started(second.name, words, second.directory.with_suffix(".log"), **variables)
        eventually(cluster.settled, SECONDS)
        first.client.destroy("test", every_node=True, keep_data=True)
        assert second.child.process.wait(SECONDS) == -signal.SIGKILL
        second.launch()
        for node in (first, second):
            wait_until_alone(node)


def test_data_cannot_be_kept_while_a_member_lacks_the_feature():
    with older_version(SAFE_DEFAULTS):
        cluster = Cluster(1)
    with cluster:
        with pytest.raises(TryAgain, match=r"needs release 2\.0 on every member; waiting for: mx0"):
            cluster[0].destroy(cluster[0].members.facts().name, keep_data=True)
        cluster[0].config.set("still/running", True)
