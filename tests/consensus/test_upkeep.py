"""A replica does its periodic work by the clock, however often it is stepped."""

from raftcluster.internal import limits
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.tables import ClusterTables
from raftcluster.node.planned_stop import PlannedStop, StopOutcome
from tests.simulation.scripted_cluster import GuardedCluster


def test_upkeep_runs_once_per_interval_on_a_busy_node() -> None:
    cluster = GuardedCluster(["n1"])
    cluster.elect("n1", [])
    times: list[float] = []
    cluster.nodes["n1"].on_upkeep.append(lambda: times.append(cluster.clock.now))
    for _ in range(10):
        cluster.clock.now += 1.1 * limits.UPKEEP_SECONDS
        for _ in range(5):
            cluster.propose("n1")
            cluster.tick("n1")
    assert len(times) == len(set(times)) == 10


def test_frequent_steps_do_not_postpone_the_upkeep() -> None:
    cluster = GuardedCluster(["n1"])
    cluster.elect("n1", [])
    times: list[float] = []
    cluster.nodes["n1"].on_upkeep.append(lambda: times.append(cluster.clock.now))
    step_seconds = 0.005
    for _ in range(200):
        cluster.clock.now += step_seconds
        cluster.tick("n1")
    assert 1 // (limits.UPKEEP_SECONDS + step_seconds) <= len(times) <= 1 + 1 / limits.UPKEEP_SECONDS


def test_node_without_a_vote_to_give_up_stops_without_waiting_for_the_upkeep(monkeypatch) -> None:
    cluster = GuardedCluster(["n1"])
    cluster.elect("n1", [])
    replica = cluster.nodes["n1"]
    no_members = ClusterTables(replica.applier.overlay.reader("cluster", ClusterMachine.tables))
    monkeypatch.setattr(PlannedStop, "_tables", lambda _: no_members)
    outcomes: list[StopOutcome] = []
    PlannedStop(replica).begin(outcomes.append)
    assert outcomes == [StopOutcome(is_given_up=False)]
