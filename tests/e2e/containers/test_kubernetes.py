"""The manifests in an imitation of Kubernetes, with real nodes, a real Postfix and a name server that caches."""

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.e2e.containers.kubernetes import CLIENT, SERVICE_ADDRESS, Kubernetes, Pod, kubernetes
from tests.e2e.containers.mail_flow import all_mail_is_checked, offer_new_mail
from tests.e2e.containers.page import README, printed
from tests.e2e.daemons.postfix import Postfix, SystemLog
from tests.support.manifests import Manifests

pytestmark = pytest.mark.nightly(part="containers")

STALE_NAME = re.compile(r"alarm-raised: lookup")


@contextmanager
def postfix(cluster: Kubernetes, log: SystemLog) -> Iterator[str]:
    """Run Postfix with the restriction that the manual prints, and yield its address."""
    restriction = printed("Start the pods", "check_policy_service", README)
    restriction = restriction.replace("raftcluster-policy", SERVICE_ADDRESS)
    # Postfix keeps a policy connection for minutes. This setting has it also open new ones, as a busy site does.
    with closing(Postfix(cluster.hosts, CLIENT, log, restriction, main="max_use = 4\n")) as server:
        server.start()
        yield cluster.hosts.address(CLIENT)


def test_no_mail_passes_unchecked_in_a_rollout(system_log: SystemLog, tmp_path: Path) -> None:
    with kubernetes(tmp_path, Manifests(), pods=6) as cluster, postfix(cluster, system_log) as server:
        # While no pod is ready, as without a quorum, Postfix still takes mail.
        assert offer_new_mail(cluster.hosts, server, CLIENT).startswith("250")
        cluster.wait_for_rollout()

        with all_mail_is_checked(cluster.hosts, [server], CLIENT):
            upgraded = Manifests()
            upgraded.container["image"] += "-next"
            cluster.empty_dns_cache()
            cluster.manifests = upgraded
            cluster.wait_for_rollout()

        # The cache did hide new addresses from the nodes. Otherwise the rollout would have proved nothing.
        assert any(STALE_NAME.search(pod.log.read_text()) for pod in cluster.history[3:])

        # Each old node has stopped in order, and no probe has restarted a container.
        assert [pod.exits for pod in cluster.history] == [[0]] * 3 + [[]] * 3
        assert not any("can read the secret" in pod.log.read_text() for pod in cluster.history)

        # The second mount has opened the keys to the group, and the nodes have made them private again.
        keys = list(cluster.claims.rglob("*.key"))
        assert keys
        assert [key for key in keys if key.stat().st_mode & 0o077] == []
        cluster.wait(lambda: cluster.pods[0].execute("raftcluster", "health").returncode == 0, "no alarm is left", 120)


def output_of(pod: Pod, command: str, stdin: bytes = b"") -> bytes:
    done = pod.execute(*shlex.split(command), stdin=stdin)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def in_pod(heading: str, containing: str) -> str:
    """Return the command that the README has `kubectl exec` run, without its redirection."""
    (line,) = (each for each in printed(heading, containing, README).splitlines() if containing in each)
    return line.partition(" -- ")[2].partition(" < ")[0]


def start_with_a_setting(cluster: Kubernetes) -> None:
    cluster.wait_for_rollout()
    output_of(cluster.pods[0], "raftcluster config set product/threshold 6.5")


def assert_all_pods_vote_and_have_the_setting(cluster: Kubernetes) -> None:
    cluster.scale(3)
    cluster.wait_for_rollout()
    for pod in cluster.pods.values():
        assert output_of(pod, "raftcluster config get product/threshold").strip() == b"6.5"
    first = cluster.pods[0]
    cluster.wait(lambda: len(json.loads(output_of(first, "raftcluster status --json"))["voters"]) == 3, "all pods vote")
    cluster.wait(lambda: first.execute("raftcluster", "health").returncode == 0, "no alarm is left", 120)


def test_backup_is_restored_into_pods_without_data(tmp_path: Path) -> None:
    with kubernetes(tmp_path, Manifests(), pods=6) as cluster:
        start_with_a_setting(cluster)
        backup = output_of(cluster.pods[0], "raftcluster backup -")

        cluster.scale(0)
        shutil.rmtree(cluster.claims)
        cluster.scale(1)
        cluster.wait(lambda: (cluster.claims / "data-raftcluster-0/node/control.sock").exists(), "the first pod waits")
        output_of(cluster.pods[0], in_pod("Restore the pods", "raftcluster restore"), backup)
        assert_all_pods_vote_and_have_the_setting(cluster)


def test_only_surviving_pod_is_recovered(tmp_path: Path) -> None:
    heading = "Recover the pods from a lost majority"
    with kubernetes(tmp_path, Manifests(), pods=7) as cluster:
        start_with_a_setting(cluster)

        cluster.scale(0)
        repair = cluster.start_pod("raftcluster-repair", cluster.manifests.repair_pod)
        cluster.wait(repair.has_started, "the pod for the repair runs")
        output_of(repair, in_pod(heading, "recover --preview"))
        output_of(repair, in_pod(heading, "recover --confirm"))
        repair.deleted.set()
        cluster.wait(lambda: repair.is_gone, "the pod for the repair is gone")
        for claim in printed(heading, "delete pvc", README).partition("delete pvc")[2].split():
            shutil.rmtree(cluster.claims / claim)
        assert_all_pods_vote_and_have_the_setting(cluster)
