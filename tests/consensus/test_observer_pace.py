"""A leader serves observers apart from the voters, and at once only where a caller waits."""

import pytest

from raftcluster.consensus.observer_pace import OBSERVER_ENTRIES, OBSERVER_SECONDS, QUIET_SECONDS, ObserverPace
from raftcluster.consensus.operations import Operation
from tests.simulation.scripted_cluster import GuardedCluster

VOTERS = ["n1", "n2", "n3"]
OBSERVERS = ["o1", "o2"]
ALL = [*VOTERS, *OBSERVERS]


@pytest.fixture
def cluster() -> GuardedCluster:
    """Return a cluster whose leader n1 has just served its observers."""
    cluster = GuardedCluster(ALL, boot=VOTERS)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(ALL, rounds=8)
    assert lagging(cluster) == []
    cluster.nodes["n1"].engine.set_observers(OBSERVERS)
    cluster.clock.reading_seconds = 0.0
    exchange(cluster)
    return cluster


def exchange(cluster: GuardedCluster) -> None:
    cluster.run_rounds(ALL, rounds=5, seconds=0.0)


def commit(cluster: GuardedCluster, node: str) -> None:
    """Have one command of a caller at `node` answered, while time stands still."""
    answers: list[Exception | None] = []
    index = cluster.nodes["n1"].engine.applied
    operation = Operation("history", index.to_bytes(16, "little"), 1, [[index, ""]])
    cluster.nodes[node].submit(operation, lambda results, error: answers.append(error))
    exchange(cluster)
    assert answers == [None]


def lagging(cluster: GuardedCluster) -> list[str]:
    return [node for node in OBSERVERS if cluster.nodes[node].engine.applied < cluster.nodes["n1"].engine.applied]


def test_observers_receive_commits_shortly_after_voters(cluster: GuardedCluster) -> None:
    commit(cluster, "n1")
    assert lagging(cluster) == OBSERVERS
    cluster.heartbeat("n1", seconds=1.1 * OBSERVER_SECONDS)
    exchange(cluster)
    assert lagging(cluster) == []


def test_observer_lags_by_a_bounded_number_of_entries(cluster: GuardedCluster) -> None:
    for _ in range(3 * OBSERVER_ENTRIES):
        commit(cluster, "n1")
        assert cluster.nodes["n1"].engine.applied - cluster.nodes["o1"].engine.applied <= OBSERVER_ENTRIES


def test_command_submitted_through_an_observer_is_not_delayed(cluster: GuardedCluster) -> None:
    commit(cluster, "o1")
    assert lagging(cluster) == ["o2"]


def test_linearizable_read_on_an_observer_is_not_delayed(cluster: GuardedCluster) -> None:
    commit(cluster, "n1")
    observer = cluster.nodes["o2"]
    seen: list[int] = []
    observer.queries.ask(lambda: seen.append(observer.engine.applied), pytest.fail, within=None)
    exchange(cluster)
    assert seen == [cluster.nodes["n1"].engine.applied]


def test_marking_a_voter_as_an_observer_has_no_effect(cluster: GuardedCluster) -> None:
    cluster.nodes["n1"].engine.set_observers(["n2", "n3"])
    commit(cluster, "n1")
    assert not cluster.nodes["n1"].engine.is_observer("n2")


def test_replication_to_observers_is_briefly_postponed_after_a_commit() -> None:
    pace = ObserverPace()
    assert pace.take_due({"o1"}, 0.0, last_index=1, commit_index=1) == {"o1"}
    assert not pace.take_due({"o1"}, OBSERVER_SECONDS, last_index=2, commit_index=2)
    assert pace.take_due({"o1"}, OBSERVER_SECONDS + 2 * QUIET_SECONDS, last_index=2, commit_index=2) == {"o1"}
