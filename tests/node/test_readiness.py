"""A real node reports OK only with recent evidence, and the health check, the probe and the metrics agree."""

import math
import re
import threading
from pathlib import Path

import pytest

from raftcluster import Node, NodeHealth, read_events
from raftcluster.consensus.guard import Guard
from raftcluster.internal import limits
from raftcluster.node.alarms import fitness, monitor, progress
from raftcluster.server.web.metrics import scrape
from raftcluster.server.web.readiness import unready_reason
from tests.support.clusters import Cluster, join_with_retries
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of

pytestmark = pytest.mark.usefixtures("real_nodes")


def health(node: Node) -> NodeHealth:
    return NodeHealth.from_status(node.status())


def titles(node: Node) -> set[str]:
    return {each.title for each in health(node).alarms}


def assert_unfit(node: Node) -> None:
    status = node.status()
    metrics = scrape(backend_of(node), status).decode()
    assert NodeHealth.from_status(status).level != "ok"
    assert unready_reason(status)
    assert re.search(r"raftcluster_health\{.*\} [12]\.0", metrics)
    assert re.search(r"raftcluster_ready\{.*\} 0\.0", metrics)


def is_fit(node: Node) -> bool:
    return health(node).level == "ok" and not unready_reason(node.status())


def is_degraded(node: Node) -> bool:
    return node.greylist.check(client="192.0.2.1", sender="a@example.net", recipient="b@x.org", deadline=0.1).degraded


def open_behind(path: Path) -> Node:
    """Open a node that hears its leader, but asks for nothing that it lacks until `let_catch_up`."""
    construct = Guard.__init__

    def without_room(guard: Guard, *arguments, **keywords) -> None:
        construct(guard, *arguments, **keywords)
        guard.no_room_until = math.inf
        guard.is_disk_full = True

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Guard, "__init__", without_room)
        return Node.open(path, ready_seconds=0)


def let_catch_up(node: Node) -> None:
    node._replica.guard.no_room_until = -math.inf
    node._replica.guard.is_disk_full = False


@pytest.mark.slow
def test_joining_node_is_reported_unhealthy_until_it_catches_up(tmp_path, monkeypatch):
    monkeypatch.setattr(monitor, "STEP_SECONDS", 0.05)
    monkeypatch.setattr(progress, "DEGRADED_SECONDS", 0.1)
    monkeypatch.setattr(progress, "DEGRADED_QUIET_SECONDS", 2.0)
    with Cluster(tmp_path, 1) as cluster:
        leader = cluster.nodes[0]
        token = str(leader.members.invite("new"))
        listen = ("127.0.0.1", *free_ports(1))
        join_with_retries(
            tmp_path / "new", address=("127.0.0.1", cluster.ports[0]), token=token, node="new", listen=listen
        )
        monkeypatch.setattr(limits, "DOWN_SECONDS", 1.5)
        with open_behind(tmp_path / "new") as new:
            assert_unfit(new)
            eventually(lambda: is_degraded(new) and {"catching-up new", "degraded new"} <= titles(new))
            eventually(lambda: "catching-up new" in titles(leader))
            eventually(lambda: not unready_reason(leader.status()))
            let_catch_up(new)
            eventually(lambda: is_fit(new) and is_fit(leader))


@pytest.mark.slow
def test_restarted_node_is_unhealthy_until_it_catches_up(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "DOWN_SECONDS", 600.0)
    with Cluster(tmp_path, 3) as cluster:
        cluster.stop(2)
        cluster.nodes[0].config.set("missed", 1)
        with open_behind(cluster.path(2)) as node:
            assert_unfit(node)
            eventually(lambda: "mx2 is not ready: catching up" in health(node).summary)
            assert is_degraded(node)
            assert_unfit(node)
            let_catch_up(node)
            eventually(lambda: is_fit(node))
        assert "not-ready" not in [each["fields"].get("code") for each in read_events(cluster.path(2))]


@pytest.mark.slow
def test_node_is_unhealthy_while_the_alarm_monitor_hangs(tmp_path, monkeypatch):
    thawed = threading.Event()
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        monkeypatch.setattr(fitness, "UNWATCHED_SECONDS", 0.3)
        monkeypatch.setattr(node._monitor, "_record_changes", lambda *_: thawed.wait())
        try:
            eventually(lambda: "the alarm monitor has stalled" in health(node).summary)
            assert_unfit(node)
        finally:
            thawed.set()
        eventually(lambda: is_fit(node))
