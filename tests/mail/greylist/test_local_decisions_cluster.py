"""`on_unavailable = local` with real nodes, links and disks.

A node decides alone, keeps its decisions over a restart, and the cluster takes them over.
"""

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node, Verdict
from raftcluster.mail.greylist.stages import overdue
from raftcluster.mail.policy.server import PolicyServer
from tests.support.clusters import Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SECONDS = 60.0
DELAY = 2
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
OTHER: dict[str, Any] = {**MAIL, "sender": "new@example.net"}


def check(node: Node, mail: dict[str, Any]) -> Verdict:
    """Check with a short deadline. The tests disable auto-allow, so the triplet's record decides."""
    return node.greylist.check(**mail, deadline=1.0)


def is_known_to_cluster(node: Node) -> bool:
    """Return whether the cluster, rather than the local fallback, reports the triplet as known."""
    verdict = check(node, OTHER)
    return not verdict.degraded and verdict.reason == "known"


def test_local_decisions_are_merged_when_the_quorum_returns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The short deadline limits only the wait for the cluster, and a slow local decision is not replaced by a fallback.
    monkeypatch.setattr(overdue, "GRACE_SECONDS", SECONDS)
    monkeypatch.setattr(overdue, "PROMISED_SECONDS", SECONDS)
    with Cluster(tmp_path, 3) as cluster:
        first = cluster.nodes[0]
        first.greylist.configure({"delay": DELAY, "on_unavailable": "local", "auto_allow": 0})
        assert first.greylist.check(**MAIL, deadline=SECONDS).reason == "new"
        cluster.stop(1)
        cluster.stop(2)
        first_verdict = eventually(
            lambda: [v for v in [check(first, OTHER)] if v.degraded], SECONDS, "the node decides alone"
        )[0]
        assert first_verdict.action == "defer"
        assert first_verdict.reason in ("new", "early")

        def waited(mail: dict[str, Any]) -> bool:
            verdict = check(first, mail)
            assert verdict.degraded
            return verdict.action == "pass"

        eventually(lambda: waited(MAIL), SECONDS, "what the cluster saw first has waited")
        eventually(lambda: waited(OTHER), SECONDS, "what only this node saw has waited")
        explained = first.greylist.explain(**OTHER)
        assert explained["degraded_here"] >= 2
        assert explained["alone_first_seen_ms"] is not None
        kept = first.greylist.stats()["alone"]
        assert kept == 2
        cluster.stop(0)
        cluster.start(0, ready_seconds=0)
        for number in (1, 2):
            cluster.start(number)
        eventually(cluster.settled, SECONDS, "all are back")
        nodes = list(cluster.nodes.values())
        eventually(lambda: check(cluster.nodes[0], MAIL).degraded is False, SECONDS, "the cluster decides again")
        eventually(lambda: cluster.nodes[0].greylist.stats()["alone"] == 0, SECONDS, "it has taken over what was kept")
        for node in nodes:
            eventually(partial(is_known_to_cluster, node), SECONDS, f"{node.name} knows what was seen alone")
        seen = {each["node"]: each for each in cluster.nodes[1].greylist.explain(**OTHER)["seen_by"]}
        alone = seen[cluster.nodes[0].id[:7] + "*"]
        assert alone["deferred"] >= 1, "counted apart"
        assert alone["passed"] == 1, "counted apart"
        cluster.nodes[1].verify(deadline=SECONDS).check()


def test_node_started_without_a_quorum_still_greylists_mail(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.nodes[0].greylist.configure({"delay": DELAY, "on_unavailable": "local", "auto_allow": 0})
        cluster.stop(1)
        cluster.stop(0)
        address = f"unix:{tmp_path}/policy"
        with closing(PolicyServer(backend_of(cluster.start(0, ready_seconds=0).greylist), address)) as server:
            server.start()
            with PolicyClient(address) as postfix:
                ask = partial(postfix.ask, sender=OTHER["sender"], instance="")
                assert ask().startswith("DEFER")
                eventually(lambda: not ask().startswith("DEFER"), SECONDS, "the sender has waited")
        partner = cluster.start(1)
        eventually(lambda: partner.greylist.explain(**OTHER)["rule"] == "known", SECONDS, "the partner knows it")
