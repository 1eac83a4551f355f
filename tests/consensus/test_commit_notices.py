"""A busy leader defers commit notices to followers without callers, and that does not delay reads."""

import pytest

from raftcluster.consensus.operations import Operation
from raftcluster.internal import limits
from tests.simulation.scripted_cluster import GuardedCluster

THREE = ["n1", "n2", "n3"]


def exchange(cluster: GuardedCluster) -> None:
    """Deliver all messages and what follows from them, while time stands still."""
    cluster.run_rounds(THREE, rounds=5, seconds=0.0)


def commit(cluster: GuardedCluster, node: str) -> None:
    """Have one command of a caller at `node` answered."""
    replica, answers = cluster.nodes[node], []
    index = cluster.nodes["n1"].engine.applied
    operation = Operation("history", index.to_bytes(16, "little"), 1, [[index, ""]])
    replica.submit(operation, lambda results, error: answers.append(error))
    exchange(cluster)
    assert answers == [None]


def lagging(cluster: GuardedCluster) -> list[str]:
    return [node for node in THREE if cluster.nodes[node].engine.applied < cluster.nodes["n1"].engine.applied]


@pytest.fixture
def quiet() -> GuardedCluster:
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE, rounds=8)
    return cluster


@pytest.fixture
def busy(quiet: GuardedCluster) -> GuardedCluster:
    for _ in range(2 * limits.NOTICE_BURST):
        commit(quiet, "n1")
    return quiet


def commit_unnoticed(cluster: GuardedCluster, node: str) -> None:
    """Commit until a notice is deferred. The clock advances with each reading, so that may take two commits."""
    commit(cluster, node)
    if not lagging(cluster):
        commit(cluster, node)


def test_all_nodes_apply_commits_immediately_under_light_load(quiet: GuardedCluster) -> None:
    for _ in range(limits.NOTICE_BURST):
        commit(quiet, "n1")
        assert lagging(quiet) == []


@pytest.mark.parametrize(("asked", "spared"), [("n1", ["n2", "n3"]), ("n2", ["n3"])])
def test_busy_leader_delays_notifying_idle_followers_of_commits(
    busy: GuardedCluster, asked: str, spared: list[str]
) -> None:
    commit_unnoticed(busy, asked)
    assert lagging(busy) == spared
    assert busy.nodes["n1"].pause() <= limits.NOTICE_SECONDS
    busy.heartbeat("n1", seconds=limits.NOTICE_SECONDS)
    exchange(busy)
    assert lagging(busy) == []


def test_linearizable_read_on_a_lagging_follower_completes_without_delay(busy: GuardedCluster) -> None:
    commit_unnoticed(busy, "n1")
    follower, seen = busy.nodes["n3"], []
    assert "n3" in lagging(busy)
    follower.queries.ask(lambda: seen.append(follower.engine.applied), pytest.fail, within=None)
    exchange(busy)
    assert seen == [busy.nodes["n1"].engine.applied]


def test_follower_staleness_stays_low_under_continuous_writes(busy: GuardedCluster) -> None:
    leader = busy.nodes["n1"]
    for _ in range(10):
        busy.clock.now += 0.09
        busy.propose("n1")
        busy.tick("n1")
        appends = [each for each in busy.take_queued("n1", "n3") if each["type"] == "append_entries"]
        for append in appends:
            if append["entries"]:
                busy.deliver("n1", "n3", append)
        busy.tick("n3")
        busy.run_rounds(["n1", "n2"], seconds=0.0)
    assert busy.nodes["n3"].engine.applied == leader.engine.applied - 1
    assert busy.nodes["n3"].queries.staleness() < 0.3
