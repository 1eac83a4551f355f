"""Leases on three real nodes, through changes of leader and holder."""

import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.leases.machine import LeaseHeld, LeaseLost
from raftcluster.transport.mesh import Mesh
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

RUNS = 12


class Resource:
    """The target of the job: it rejects old tokens and notices two concurrent jobs."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.greatest = 0
        self.working: set[int] = set()
        self.runs: list[tuple[str, int]] = []
        self.overlaps: list[set[int]] = []

    def begin(self, node: str, token: int) -> None:
        with self._lock:
            assert token > self.greatest, f"token {token} after {self.greatest}"
            self.greatest = token
            self.working.add(token)
            if len(self.working) > 1:
                self.overlaps.append(set(self.working))
            self.runs.append((node, token))

    def end(self, token: int) -> None:
        with self._lock:
            self.working.discard(token)


class Partition:
    """Drops all messages to and from the isolated nodes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.nodes: set[str] = set()
        self.meshes: list[Mesh] = []
        send = Mesh.send

        def gate(mesh: Mesh, peer: str, message: dict[str, Any]) -> bool:
            return True if peer in self.nodes or mesh in self.meshes else send(mesh, peer, message)

        monkeypatch.setattr(Mesh, "send", gate)

    def isolate(self, node: Node) -> None:
        self.nodes.add(node.id)
        self.meshes.append(node._mesh)


@pytest.fixture
def partition(monkeypatch: pytest.MonkeyPatch) -> Partition:
    return Partition(monkeypatch)


@pytest.fixture
def cluster(partition: Partition, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 3) as cluster:
        yield cluster


def test_scheduled_job_runs_on_one_node_at_a_time_across_leader_changes(cluster: Cluster) -> None:
    resource, enough = Resource(), threading.Event()

    def schedule(number: int) -> None:
        while not enough.is_set():
            node = cluster.nodes.get(number)
            if node is None:
                enough.wait(0.05)
                continue
            with suppress(LeaseLost, Unavailable, OutcomeUnknown, Rejected), node.lease("scan", seconds=2) as lease:
                token = lease.token
                resource.begin(node.name, token)
                try:
                    lease.wait_lost(0.2)
                finally:
                    resource.end(token)

    threads = [threading.Thread(target=schedule, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()
    try:
        for part in (1, 2, 3):
            eventually(lambda n=part: len(resource.runs) >= n * RUNS // 3, SECONDS, f"{part} of 3 parts are run")  # type: ignore[misc]
            if part < 3:
                leader = cluster.leader()
                cluster.stop(leader)
                cluster.start(leader)
    finally:
        enough.set()
        for thread in threads:
            thread.join(SECONDS)
    assert resource.overlaps == []
    tokens = [token for _, token in resource.runs]
    assert tokens == sorted(set(tokens))
    assert len(tokens) >= RUNS


def test_an_isolated_holder_loses_the_lease_before_another_node_gets_it(cluster: Cluster, partition: Partition) -> None:
    """The holder's node is isolated: its lease must be lost before another node acquires it."""
    term = 4.0
    loss_reasons: list[str] = []
    leader = cluster.leader()
    follower, other = [number for number in cluster.nodes if number != leader]
    holder = cluster.nodes[follower]
    with holder.lease("scan", seconds=SECONDS, wait=SECONDS) as lease:
        with pytest.raises(LeaseHeld):
            cluster.nodes[other].lease("scan").__enter__()
        (row,) = cluster.nodes[other].lease.list(consistency="linearizable")
        assert (row.name, row.node, row.token) == ("scan", holder.name, lease.token)
    lease = holder.lease("scan", seconds=term, wait=SECONDS, on_lost=loss_reasons.append)
    assert lease.acquire()
    first_grant = _row(holder)
    # On a stalled machine, the lease may be lost before its first renewal. The rest must hold in that case, too.
    eventually(lambda: _row(holder) != first_grant or loss_reasons, SECONDS, "a renewal")

    partition.isolate(holder)
    successor = cluster.nodes[other].lease("scan", seconds=term, wait=SECONDS)
    assert successor.acquire()
    assert not lease.held, "the holder believed in it no more"
    assert successor.token > lease._token
    eventually(lambda: loss_reasons, SECONDS, "and is told")
    with pytest.raises(LeaseLost):
        lease.check()
    assert successor.release()


@pytest.mark.nightly
def test_short_lease_on_a_follower_is_renewed_in_time(cluster: Cluster) -> None:
    follower = cluster.nodes[(cluster.leader() + 1) % 3]
    with follower.lease("scan", seconds=4, wait=SECONDS) as lease:
        assert not lease.wait_lost(6)


def test_another_node_acquires_the_lease_when_the_leader_holding_it_stops(cluster: Cluster) -> None:
    leader = cluster.leader()
    other = next(number for number in cluster.nodes if number != leader)
    loss_reasons: list[str] = []
    lease = cluster.nodes[leader].lease("scan", seconds=SECONDS, on_lost=loss_reasons.append)
    assert lease.acquire()
    cluster.stop(leader)
    assert loss_reasons == ["the node was closed"]
    assert not lease.held
    cluster.advance(SECONDS)
    successor = cluster.nodes[other].lease("scan", seconds=SECONDS, wait=SECONDS)
    assert successor.acquire()
    assert successor.held
    cluster.start(leader)
    seen = eventually(lambda: _row(cluster.nodes[leader]), SECONDS, "the node that is back sees it")
    assert seen.token == successor.token
    assert successor.release()
    report = cluster.nodes[leader].verify()
    assert report.verdict == "sound", report


def _row(node: Node) -> Any:
    with suppress(Unavailable):
        rows = node.lease.list(consistency="linearizable")
        return rows[0] if rows else None
    return None
