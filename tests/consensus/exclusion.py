"""Assertions about a real node that the table comparer has excluded."""

import pytest

from raftcluster.errors import Excluded
from tests.support.clusters import SECONDS
from tests.support.helpers import eventually


def alarm(node, name):
    return node.status()["alarms"].get(name, "")


def assert_excluded(cluster, number):
    failure = eventually(lambda: cluster.nodes[number].failure, SECONDS, f"mx{number} stops")
    assert isinstance(failure, Excluded)
    assert f"mx{number} has tables that differ" in str(failure)
    cluster.stop(number)
    with pytest.raises(Excluded, match=r"raftcluster -C \S+ rejoin"):
        cluster.start(number)
    others = cluster.nodes.values()
    advice = f"on mx{number}: stop the node, then raftcluster rejoin"
    eventually(lambda: all(advice in alarm(node, "diverged") for node in others), SECONDS, "alarms")
    for node in others:
        node.config.set("still/working", node.name, deadline=SECONDS)
