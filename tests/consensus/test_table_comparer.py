"""Differences between the tables of real nodes are detected in the background, reported, and repaired by a rejoin."""

import pytest

import raftcluster
from raftcluster.consensus.ports import Timing
from tests.consensus.exclusion import alarm, assert_excluded
from tests.support.clusters import SECONDS, Cluster, wait_until_all_vote
from tests.support.helpers import eventually
from tests.verification.divergence import RECORDS, NondeterministicMachine, check, flip_bit, load, rewrite_first_row

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

OFTEN = Timing(compare=0.05)


def events(cluster, *numbers):
    return "".join((cluster.path(number) / "events.log").read_text() for number in numbers)


def compare(cluster, rounds):
    """Wait until every node has taken part in so many more rounds."""
    goals = {(each := node._exclusions.table_comparer): each.rounds + rounds for node in cluster.nodes.values()}
    eventually(lambda: all(each.rounds >= goal for each, goal in goals.items()), SECONDS, "rounds")


def damage(cluster, number):
    check(cluster.nodes[number], 0)
    cluster.stop(number)
    rewrite_first_row(cluster.path(number), RECORDS, lambda _, value: flip_bit(value, len(value) - 1))
    cluster.start(number, ready_seconds=0)


def test_node_with_a_corrupt_row_is_evicted_and_can_rejoin(tmp_path):
    with Cluster(tmp_path, 3, timing=OFTEN) as cluster:
        damage(cluster, 2)
        assert_excluded(cluster, 2)
        eventually(lambda: f"{RECORDS} differs between mx0 + mx1 and mx2" in events(cluster, 0, 1, 2))
        raftcluster.rejoin(cluster.path(2))
        cluster.start(2)
        wait_until_all_vote(cluster)
        compare(cluster, 5)
        cluster.nodes[2].verify().check()
        assert not any(alarm(node, name) for node in cluster.nodes.values() for name in ("diverged", "tables-differ"))


def test_leader_with_diverged_data_is_excluded_from_the_cluster(tmp_path):
    with Cluster(tmp_path, 3, lambda: [NondeterministicMachine()], timing=OFTEN) as cluster:
        with load(list(cluster.nodes.values()), seed=1):
            compare(cluster, 15)
        assert "differ" not in events(cluster, 0, 1, 2)
        leader = cluster.leader()
        cluster.nodes[leader]._machines.latest[-1].odd = True
        cluster.nodes[leader].propose("own", "row", deadline=SECONDS)
        assert_excluded(cluster, leader)


def test_table_mismatch_in_a_two_node_cluster_raises_an_alarm(tmp_path):
    with Cluster(tmp_path, 2, timing=OFTEN) as cluster:
        damage(cluster, 1)
        text = f"{RECORDS} differs between mx0 and mx1"
        eventually(lambda: all(text in alarm(node, "tables-differ") for node in cluster.nodes.values()))
        compare(cluster, 5)
        eventually(lambda: text in events(cluster, 0) and text in events(cluster, 1))
        assert [row.table for row in cluster.nodes[0].verify().rows] == [RECORDS]
