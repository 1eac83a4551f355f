"""A node gives the result under a chosen id only to the call that first used that id."""

import pytest

from raftcluster import Rejected, once
from raftcluster.internal import limits
from raftcluster.objects import Counter
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Orders(Counter, name="orders"): ...


class Visits(Counter, name="visits"): ...


@pytest.fixture
def cluster():
    with Cluster(1, Orders, Visits, mail=False, replay=False) as running:
        with once("first"):
            assert Orders(running[0], deadline=PATIENCE_SECONDS).add(1) == 1
        yield running


def test_id_is_refused_for_another_object_method_or_argument_also_after_a_restart(cluster):
    cluster.stop(0)
    cluster.start(0)
    orders, visits = (kind(cluster[0], deadline=PATIENCE_SECONDS) for kind in (Orders, Visits))
    for call in (lambda: visits.add(1), orders.reset, lambda: orders.add(2)):
        with once("first"), pytest.raises(Rejected) as caught:
            call()
        assert caught.value.code == "id-reused"
    with once("first"):
        assert orders.add(1) == 1


def test_retry_after_the_day_does_not_fail_in_a_quiet_cluster(cluster):
    cluster.advance(limits.CHOSEN_RESULT_SECONDS + 1)
    orders = Orders(cluster[0], deadline=PATIENCE_SECONDS)
    assert orders.add(1) == 2
    with once("first"):
        assert orders.add(1) == 1
    assert orders.add(1) == 3
