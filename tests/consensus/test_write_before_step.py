"""A follower starts writing new entries before it applies old ones, unless that would delay one of its callers."""

import pytest

from raftcluster.consensus.replica import Replica
from tests.simulation.scripted_cluster import GuardedCluster

NODES = ["n1", "n2", "n3"]


@pytest.fixture
def cluster() -> GuardedCluster:
    """A cluster that n1 leads, in which n2 has just received an entry and has not been stepped since."""
    cluster = GuardedCluster(NODES)
    cluster.elect("n1", NODES[1:])
    cluster.run_rounds(NODES, rounds=8)
    cluster.propose("n1")
    cluster.tick("n1")
    for message in cluster.take_queued("n1", "n2"):
        cluster.nodes["n2"].deliver("n1", message)
    assert has_unwritten_records(cluster.nodes["n2"])
    return cluster


def has_unwritten_records(replica: Replica) -> bool:
    return replica.journal.ticket > replica.journal.submitted


def test_follower_acknowledges_a_durable_entry_without_a_step(cluster: GuardedCluster) -> None:
    follower = cluster.nodes["n2"]
    last_index = follower.journal.last_index
    assert follower.write_before_step()
    assert all(each.get("next_node_idx", 0) <= last_index for each in cluster.take_queued("n2", "n1"))
    cluster.run_callbacks("n2")
    assert [each["next_node_idx"] for each in cluster.take_queued("n2", "n1")] == [last_index + 1]
    assert not follower.write_before_step(), "nothing is left to write"


def test_step_does_not_wait_while_a_command_is_pending(cluster: GuardedCluster) -> None:
    cluster.propose("n2")
    assert not cluster.nodes["n2"].write_before_step()


def test_step_does_not_wait_while_a_read_is_pending(cluster: GuardedCluster) -> None:
    follower = cluster.nodes["n2"]
    follower.queries.ask(lambda: None, lambda error: None, within=None)
    assert not follower.write_before_step()
