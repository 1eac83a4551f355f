"""A member loses its vote only when the other voters have shown that they are a majority. Links do not show that."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftcluster import Node
from raftcluster.errors import TryAgain, Unavailable
from raftcluster.membership.state.tables import ClusterView
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import NEVER_SECONDS, eventually
from tests.support.steady_leader import steady_leader

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


def view_of(node: Node) -> ClusterView:
    return node.query("cluster", ClusterView.read, consistency="linearizable")


@contextmanager
def three_voters(path: Path, **settings: int) -> Iterator[list[Node]]:
    """Yield the nodes, with the leader first and observers last. Their links outlast any silence."""
    with Cluster(path, 3, **settings) as cluster:
        leader = cluster.nodes[cluster.leader()]
        eventually(lambda: len(view_of(leader).chain_voters()) == 3 and cluster.settled(), SECONDS)
        with steady_leader([]):  # No node is listed, because a removed one stops.
            yield sorted(cluster.nodes.values(), key=lambda node: node is not leader)


@contextmanager
def silence(node: Node) -> Iterator[None]:
    """Stop the thread that serves the node's links, which stay open as after a power failure."""
    is_silent, may_continue = threading.Event(), threading.Event()

    def hang() -> None:
        is_silent.set()
        may_continue.wait()

    node._runtime.post(hang)
    try:
        assert is_silent.wait(SECONDS)
        yield
    finally:
        may_continue.set()


def test_change_that_needs_a_silent_voter_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with three_voters(tmp_path) as (leader, follower, silent):
        with silence(silent), monkeypatch.context() as patch:
            patch.setattr("raftcluster.membership.api.PING_TIMEOUT", 0.1, raising=False)
            for asked in (leader, follower):
                for leaving in (leader, follower):
                    with pytest.raises(TryAgain, match=f"down: .*{silent.name}"):
                        asked.members.remove(leaving.name, force=True)
            with pytest.raises(TryAgain, match=f"down: .*{silent.name}"):
                leader.members.set_role(follower.name, "observer")
            view = view_of(leader)
            assert (view.removing, view.demoting) == ("", "")
        leader.members.remove(follower.name, wait_s=SECONDS)


def test_leader_takes_no_vote_until_the_others_acknowledge(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The removal is committed without a ping, as by an older node, or just before the voter falls silent."""
    monkeypatch.setattr("raftcluster.node.voters.ACKNOWLEDGE_SECONDS", 0.1, raising=False)
    with three_voters(tmp_path) as (leader, leaving, silent):
        with silence(silent):
            leader._runtime.propose("cluster", ["leaving", leaving.id])
            alarms = leader._membership.reconciler.alarms
            eventually(lambda: alarms() or len(leader.status()["voters"]) < 3, SECONDS)
            assert len(leader.status()["voters"]) == 3
            leader.config.set("accepted", 1)
        eventually(lambda: leaving.id not in view_of(leader).live(), SECONDS)


@pytest.mark.parametrize("is_observer", [False, True])
def test_removal_does_not_wait_for_a_silent_voter_that_it_does_not_need(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_observer: bool
) -> None:
    with three_voters(tmp_path, observers=int(is_observer)) as (leader, _, silent, *observers):
        monkeypatch.setattr("raftcluster.membership.api.PING_TIMEOUT", NEVER_SECONDS, raising=False)
        monkeypatch.setattr("raftcluster.node.voters.ACKNOWLEDGE_SECONDS", NEVER_SECONDS, raising=False)
        leaving = observers[0] if is_observer else silent
        with silence(silent):
            leader.members.remove(leaving.name, wait_s=SECONDS, force=True)
            leader.config.set("accepted", 1)


def test_leadership_is_not_transferred_to_a_silent_voter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with three_voters(tmp_path) as (leader, follower, silent):
        monkeypatch.setattr("raftcluster.node.node.PING_TIMEOUT", 0.1)
        with silence(silent):
            for asked in (leader, follower):
                with pytest.raises(Unavailable, match=f"{silent.name} does not answer"):
                    asked.transfer(silent.name)
                assert not leader._runtime.call(lambda replica: replica.leadership.is_transferring)
