"""The status says whether a node may stop without costing the quorum."""

import pytest

from raftcluster.testing import Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def answers(cluster: Cluster, *numbers: int) -> set[bool]:
    return {cluster[number].status()["may_stop"] for number in numbers}


def test_no_voter_of_four_may_stop_while_one_is_down() -> None:
    with Cluster(4, mail=False) as cluster:
        eventually(lambda: answers(cluster, 0, 1, 2, 3) == {True})
        cluster.stop(3)
        eventually(lambda: answers(cluster, 0, 1, 2) == {False})
        cluster.start(3)
        eventually(lambda: answers(cluster, 0, 1, 2, 3) == {True})


def test_host_may_stop_once_it_is_the_only_member() -> None:
    with Cluster(2, mail=False) as cluster:
        assert answers(cluster, 0) == {False}
        cluster[0].members.remove(cluster[1].name)
        eventually(lambda: answers(cluster, 0) == {True})


def test_one_of_two_voters_may_stop_only_if_it_gives_up_its_vote() -> None:
    with Cluster(2, mail=False) as cluster:
        assert answers(cluster, 0, 1) == {False}
        for node in cluster:
            backend_of(node).own_vote.is_given_up_at_stop = True
        eventually(lambda: answers(cluster, 0, 1) == {True})
        assert cluster[1].give_up_vote()
        eventually(lambda: answers(cluster, 0) == {False})
        assert answers(cluster, 1) == {True}
