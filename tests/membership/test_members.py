"""Removing, replacing and moving members in clusters of real nodes."""

import threading
import time
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.calls.protocol import describe, revive
from raftcluster.errors import (
    OutcomeUnknown,
    RaftclusterError,
    Rejected,
    Removed,
    StorageRefusal,
    TryAgain,
    Unavailable,
)
from raftcluster.internal import limits
from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.membership.state.tables import ClusterView
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Load:
    """Sends commands to one node until stopped, and counts acknowledged and unknown outcomes."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.acknowledged = self.unknown = self.refused = 0
        self.longest = 0.0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        number = 0
        while not self._stop.is_set():
            number += 1
            begun = time.monotonic()
            try:
                if number % 2:
                    self.node.propose("counter", "load", deadline=30.0)
                    self.acknowledged += 1
                else:
                    sender = f"{self.node.name}-{number}@example.net"
                    assert not self.node.greylist.check(
                        client="192.0.2.7", sender=sender, recipient="b@example.org", deadline=30.0
                    ).degraded
            except OutcomeUnknown:
                self.unknown += 1
            except Unavailable:
                self.refused += 1
            self.longest = max(self.longest, time.monotonic() - begun)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()


def cluster_of(folder: Path, size: int) -> Cluster:
    return Cluster(folder, size, lambda: [Counter()])


def join_anew(cluster: Cluster, number: int, token: str, path: Path, node: str) -> Node:
    """A new node, with an empty directory."""
    via = next(iter(cluster.nodes.values()))._metadata["listen"]
    join_with_retries(
        path,
        address=(via[0], via[1]),
        token=token,
        node=node,
        listen=("127.0.0.1", free_ports(1)[0]),
        machines=[Counter()],
    )
    cluster.nodes[number] = Node.open(path, machines=[Counter()], ready_seconds=SECONDS)
    return cluster.nodes[number]


def test_removing_the_leader_under_load_loses_no_writes(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3) as cluster:
        leader = cluster.leader()
        gone = cluster.nodes.pop(leader)
        first, second = cluster.nodes.values()
        loads = [Load(first), Load(second)]
        try:
            eventually(lambda: min(load.acknowledged for load in loads) > 50, SECONDS)
            begun = time.monotonic()
            assert first.members.remove(gone.name).node_id == gone.id
            took = time.monotonic() - begun
            before = min(load.acknowledged for load in loads)
            eventually(lambda: min(load.acknowledged for load in loads) > before + 50, SECONDS, "work goes on")
        finally:
            for load in loads:
                load.stop()
        total = sum(load.acknowledged for load in loads)
        unknown = sum(load.unknown for load in loads)
        refused = sum(load.refused for load in loads)
        counted = first.query("counter", lambda tables, now: tables.get("totals", b"load"), consistency="linearizable")
        print(
            f"removal {took:.2f} s, acknowledged {total}, counted {counted!r}, unknown {unknown}, refused {refused}, "
            f"longest call {max(load.longest for load in loads):.2f} s"
        )
        assert counted is not None
        assert total <= int(counted) <= total + unknown
        assert refused == 0
        for node in (first, second):
            assert sorted(node.status()["voters"]) == sorted([first.id, second.id])
            eventually(lambda n=node: gone.id not in n._mesh.links(), SECONDS)  # type: ignore[misc]
            assert gone.name not in [each.name for each in node.members.list()]
        try:
            assert isinstance(eventually(lambda: gone.failure, SECONDS), Removed)
            with pytest.raises(Removed, match=f"{gone.name} was removed from cluster test"):
                gone.status()
            with pytest.raises(Removed):
                gone.propose("counter", "load")
        finally:
            gone.close()
        with pytest.raises(Removed) as caught:
            Node.open(cluster.path(leader), machines=[Counter()], ready_seconds=0)
        assert caught.value.exit_code == 13
        assert "destroy --this-host --keep-data" in caught.value.remedy
        assert isinstance(revive(describe(caught.value)), Removed), "over the control socket too"
        event_names = [each["event"] for each in raftcluster.read_events(cluster.path(leader))]
        assert event_names.count("node-removed") == 1
        eventually(lambda: first.certs.show().generation == 3, SECONDS, "a generation without it")
        again = join_anew(cluster, leader, str(first.members.invite(gone.name)), tmp_path / "again", gone.name)
        assert again.id != gone.id
        eventually(lambda: len(first.status()["voters"]) == 3, SECONDS)


def test_member_can_be_removed_only_if_a_quorum_remains(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3) as cluster:
        leader = cluster.leader()
        dead, other = (number for number in range(3) if number != leader)
        cluster.stop(dead)
        node = cluster.nodes[leader]
        eventually(lambda: len(node._mesh.links()) == 1, SECONDS)
        for needed in (leader, other):
            with pytest.raises(TryAgain) as caught:
                node.members.remove(f"mx{needed}")
            assert caught.value.code == "would-lose-quorum"
            assert f"down: mx{dead}" in caught.value.message
        node.members.remove(f"mx{dead}")
        assert len(node.status()["voters"]) == 2
        assert node.propose("counter", "a") == 1
        eventually(lambda: node.certs.show().generation == 3, SECONDS, "a generation without it")
        cluster.stop(other)
        eventually(lambda: not node._mesh.links(), SECONDS)
        with pytest.raises(TryAgain) as caught:
            node.members.remove(f"mx{other}")
        assert caught.value.code == "no-quorum"
        assert caught.value.remedy.startswith("start them")
        assert [each.name for each in node.members.list()] == sorted([f"mx{leader}", f"mx{other}"])


def test_dead_member_can_be_replaced_by_a_host_with_the_same_name(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3) as cluster:
        dead = next(number for number in range(3) if number != cluster.leader())
        former = cluster.nodes[dead].id
        cluster.stop(dead)
        node = cluster.nodes[cluster.leader()]
        eventually(lambda: former not in node._mesh.links(), SECONDS)
        for number in range(10):
            node.propose("counter", f"{number}")
        token = node.members.replace(f"mx{dead}", f"mx{dead}")
        fresh = join_anew(cluster, dead, str(token), tmp_path / "fresh", f"mx{dead}")
        eventually(
            lambda: sorted(node.status()["voters"]) == sorted(each.id for each in cluster.nodes.values()), SECONDS
        )
        assert fresh.id != former
        assert (
            fresh.query("counter", lambda tables, now: tables.get("totals", b"9"), consistency="linearizable") == b"1"
        )


def test_partitioned_member_does_not_report_quorum_loss_when_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others close their links before the member has heard of the commit, and no certificates follow for a time."""
    with cluster_of(tmp_path, 3) as cluster, monkeypatch.context() as patch:
        leader = cluster.nodes[cluster.leader()]
        number = (cluster.leader() + 1) % 3
        gone = cluster.nodes[number]
        propose = Reconciler._propose

        def propose_without_it(reconciler: Reconciler, command: Any, *reason: Any) -> None:
            if command[0] == "removed":
                eventually(lambda: gone.query("cluster", ClusterView.read, consistency="local").removing == gone.id)
                cluster.partition([number], set(range(3)) - {number})
            if command[0] != "rotate":
                propose(reconciler, command, *reason)

        patch.setattr(Reconciler, "_propose", propose_without_it)
        patch.setattr(limits, "DOWN_SECONDS", 20.0)  # A busy machine must not decide this test.
        leader.members.remove(gone.name)
        assert isinstance(eventually(lambda: gone.failure, 30), Removed)
        cluster.stop(number)
        events = raftcluster.read_events(cluster.path(number))
        assert "no-quorum" not in [each["fields"]["code"] for each in events if each["event"] == "alarm-raised"]


def test_two_node_cluster_can_shrink_to_one_node(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 2) as cluster:
        leader = cluster.leader()
        node, gone = cluster.nodes[leader], cluster.nodes[1 - leader]
        gone.members.remove(gone.name)
        assert isinstance(eventually(lambda: gone.failure, SECONDS), Removed)
        eventually(lambda: node.status()["voters"] == [node.id], SECONDS)
        assert eventually(lambda: _try_increment(node), SECONDS) == 1
        with pytest.raises(Rejected) as caught:
            node.members.remove(node.name)
        assert caught.value.code in ("last-voter", "would-lose-quorum")
        with pytest.raises(Rejected):
            node.members.replace("mx9", "mx8")


def test_readdressed_node_announces_its_address_and_keeps_its_id(tmp_path: Path) -> None:
    """Both nodes move in turn, because one dials its peer, while the other is dialed and must announce itself."""
    with cluster_of(tmp_path, 2) as cluster:
        for number in (0, 1):
            who = cluster.nodes[number].id
            cluster.stop(number)
            where = ("127.0.0.1", free_ports(1)[0])
            raftcluster.readdress(cluster.path(number), listen=where)
            node = cluster.start(number)
            other = cluster.nodes[1 - number]
            assert node.id == who
            assert node._mesh.address == where
            eventually(lambda n=other, w=who, at=where: _address(n, w) == at, SECONDS)  # type: ignore[misc]
            eventually(lambda n=node: not n._directory.read_node()["announce"], SECONDS)  # type: ignore[misc]
            assert node.propose("counter", "a") == number + 1
        moved = cluster.nodes[0].members.get("mx1")
        cluster.nodes[0].members.move("mx1", "localhost", moved.port)
        cluster.stop(1)
        cluster.start(1)
        assert _address(cluster.nodes[0], moved.node_id) == ("localhost", moved.port), "told once, not at every start"
        with pytest.raises(StorageRefusal, match="is already used by process"):
            raftcluster.readdress(cluster.path(0), listen=("127.0.0.1", 1))
        cluster.stop(0)
        with pytest.raises(Rejected):
            raftcluster.readdress(cluster.path(0), advertise=("", 1))


def _address(node: Node, node_id: str) -> tuple[str, int]:
    member = node.members.get(node_id)
    return member.host, member.port


def _try_increment(node: Node) -> int:
    try:
        return int(node.propose("counter", "a"))
    except RaftclusterError:
        return 0


@pytest.mark.slow
@pytest.mark.parametrize("has_had_observers", [False, True])
def test_removed_member_of_unknown_role_is_replaced_only_if_it_cannot_have_been_an_observer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_had_observers: bool
) -> None:
    with Cluster(tmp_path, 2) as cluster:
        members = cluster.nodes[0].members
        members.remove("mx1", wait_s=SECONDS)
        monkeypatch.setattr(members, "log", lambda limit: [])  # The audit trail no longer reaches back to its join.
        if has_had_observers:
            members.invite("web1", observer=True)
            with pytest.raises(Rejected, match="its former role is no longer known"):
                members.replace("mx1", "mx2", wait_s=SECONDS)
        else:
            token = members.replace("mx1", "mx2", wait_s=SECONDS)
            assert token.id in {each.token_id for each in cluster.nodes[0].tokens.list()}
