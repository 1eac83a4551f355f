"""The manifests in an imitation of Kubernetes, with real nodes, a real Postfix and a name server that caches."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.e2e.containers.kubernetes import kubernetes
from tests.e2e.containers.mail_flow import flowing_mail, offer_new_mail, postfix
from tests.e2e.daemons.postfix import SystemLog
from tests.support.manifests import Manifests

pytestmark = pytest.mark.nightly(part="e2e")

STALE_NAME = re.compile(r"alarm-raised: lookup")


def test_no_mail_passes_unchecked_in_a_rollout(system_log: SystemLog, tmp_path: Path) -> None:
    with kubernetes(tmp_path, Manifests(), pods=6) as cluster, postfix(cluster, system_log):
        # While no pod is ready, as without a quorum, Postfix still takes mail.
        assert offer_new_mail(cluster).code == 250
        cluster.wait_for_rollout()

        with flowing_mail(cluster) as replies:
            upgraded = Manifests()
            upgraded.container["image"] += "-next"
            cluster.empty_dns_cache()
            cluster.manifests = upgraded
            cluster.wait_for_rollout()

        assert len(replies) > 100
        assert [each for each in replies if each.code != 450 or "greylist" not in each.text.lower()] == []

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
