"""Operational faults in real clusters: wrong clocks, cloned or wiped hosts, and hosts that start late or together."""

import datetime
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import Excluded, OutcomeUnknown, Rejected, StorageRefusal, Unavailable
from raftcluster.lifecycle.readdress import readdress
from raftcluster.membership.joining import absent_members
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust import recovery_statement
from raftcluster.transport import certificates
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

HERE = "127.0.0.1"


class WallClock:
    """Shifts the wall clock of all nodes in this process by `days`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.days = 0
        real = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: real() + self.days * 86_400 * 10**9)
        monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)
        now = SimpleNamespace(now=lambda zone: datetime.datetime.fromtimestamp(time.time(), zone))
        monkeypatch.setattr(certificates, "datetime", SimpleNamespace(**{**vars(datetime), "datetime": now}))


@pytest.fixture
def single_node_cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 1) as cluster:
        yield cluster


def join(cluster: Cluster, number: int, token: Any = None, name: str = "") -> None:
    first, name = cluster.nodes[0], name or f"mx{number}"
    place = {"node": name, "listen": (HERE, free_ports(1)[0])}
    join_with_retries(
        cluster.path(number), address=first._mesh.address, token=token or first.members.invite(name), **place
    )


def wait_for_alarm(node: Node, code: str) -> str:
    return eventually(lambda: node.status()["alarms"].get(code, ""), SECONDS, f"the alarm {code}")


def test_postdated_certificates_raise_an_alarm_and_are_renewed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = WallClock(monkeypatch)
    for name in ("RENEWAL_PAUSE_MS", "MIN_POSTDATED_AGE_MS"):
        monkeypatch.setattr(decisions, name, 0)

    def is_renewed() -> bool:
        shown = cluster.nodes[0].certs.show()
        return all(each.not_before < time.time() < each.not_after for each in shown.certificates) and cluster.settled()

    with Cluster(tmp_path, 3) as cluster:
        clock.days = 100
        eventually(is_renewed, SECONDS, "certificates of that day")
        for number in range(3):
            cluster.stop(number)
        clock.days = 0
        first = cluster.start(0, ready_seconds=0)
        assert "Check the clocks" in wait_for_alarm(first, "certificate-not-yet-valid")
        assert first.certs.show().due
        for number in (1, 2):
            cluster.start(number, ready_seconds=0)
        eventually(is_renewed, SECONDS, "certificates of today")
        eventually(lambda: "certificate-not-yet-valid" not in first.status()["alarms"])
        assert not first.certs.show().due


def test_cloned_node_stops_and_the_original_keeps_running(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster:
        number = max(cluster.nodes, key=lambda each: cluster.nodes[each].id)
        cluster.stop(number)
        shutil.copytree(cluster.path(number), tmp_path / "copy")
        original = cluster.start(number)
        original.config.set("after", "the copy")
        eventually(cluster.settled, SECONDS)
        readdress(tmp_path / "copy", listen=("127.0.0.4", free_ports(1)[0]))
        with Node.open(tmp_path / "copy", ready_seconds=0) as copy:
            failure = eventually(lambda: copy.failure, SECONDS, "the copy stops")
        assert isinstance(failure, Excluded)
        assert "a copy of its data directory at 127.0.0.4" in failure.message
        original.config.set("after", "its end")
        assert original.failure is None
        assert original.members.get(original.name).host == HERE


def test_member_that_was_never_started_does_not_block_the_next_join(
    single_node_cluster: Cluster, short_recovery_delays: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(absent_members, "COLLECT_TIMEOUT_MS", 0)
    join(single_node_cluster, 1)
    join(single_node_cluster, 2)
    for number in (2, 1):
        single_node_cluster.start(number)
    eventually(single_node_cluster.settled, SECONDS, "all three vote")


def test_first_member_can_be_removed_right_after_two_concurrent_joins(single_node_cluster: Cluster) -> None:
    first = single_node_cluster.nodes[0]
    tokens = {number: first.members.invite(f"mx{number}") for number in (1, 2)}
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(join, single_node_cluster), tokens, tokens.values()))
        eventually(lambda: first.certs.show().pending is None, SECONDS)
        named: list[int] = []

        def on_apply(index: int) -> None:
            view = first.query("cluster", ClusterView.read, consistency="local")
            if view.head is not None and len(first._replica.journal.voters()) == 3:
                named.append(len(view.head.content().voters))

        first.on_apply("cluster", on_apply)
        list(pool.map(single_node_cluster.start, tokens))
    eventually(lambda: named, SECONDS, "three voters")
    single_node_cluster.stop(0)
    assert set(named) == {3}, "those that can decide can endorse"
    single_node_cluster.leader()
    single_node_cluster.nodes[1].members.remove("mx0")


def test_errors_for_a_misnamed_or_wiped_host_suggest_a_fix(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "raftcluster.node.membership.RecoveryInquiry", partial(recovery_statement.RecoveryInquiry, look_s=0.05)
    )
    monkeypatch.setattr(recovery_statement, "RETRY_INTERVAL", 0.5)
    with Cluster(tmp_path, 1) as cluster:
        first, remedy = cluster.nodes[0], "members replace mx1.example.org mx1.example.org"
        token = first.members.invite("mx1.example.org")
        with pytest.raises(Rejected, match=r"not mx1 \(join with --node mx1\.example\.org"):
            join(cluster, 1, token)
        join(cluster, 1, token, "mx1.example.org")

        shutil.rmtree(cluster.path(1))
        cluster.path(1).mkdir()
        with pytest.raises(StorageRefusal, match="members replace"):
            cluster.start(1)
        with pytest.raises(Rejected, match=remedy):
            first.members.invite("mx1.example.org")
        with pytest.raises(Rejected, match=remedy):
            join(cluster, 1, token, "mx1.example.org")

        member = first.members.get("mx1.example.org")
        raftcluster.init(cluster.path(2), cluster="test", node=member.name, listen=(member.host, member.port))
        cluster.start(2)
        assert remedy in wait_for_alarm(first, "other-cluster")


def test_address_change_without_a_quorum_is_reported_as_local_only(
    tmp_path: Path, default_call_deadlines: None
) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(1)
        (port,) = free_ports(1)
        with pytest.raises(
            (Unavailable, OutcomeUnknown), match=f"mx0 dials and admits mx1 at {HERE}:{port}, but no quorum"
        ):
            cluster.nodes[0].members.move("mx1", HERE, port, wait_s=0)
        eventually(lambda: [each.address for each in cluster.nodes[0]._mesh.peers.values()] == [(HERE, port)])
