"""The first program of an embedder: a replicated class and its test."""

import pytest

from raftcluster import Rejected
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster

pytestmark = pytest.mark.slow


class OverLimit(Rejected):
    code = "over-limit"


class Limits(Replicated, name="limits"):
    errors = (OverLimit,)
    sent = Table(int)

    @command
    def take(self, user: str, count: int, limit: int = 100) -> int:
        used = self.sent.get(user, 0) + count
        if used > limit:
            raise OverLimit(f"{user} may send {limit} an hour")
        self.sent.set(user, used, ttl=3600)
        return limit - used


def test_rate_limit_state_survives_the_loss_of_a_host() -> None:
    with Cluster(3, Limits) as cluster:
        assert Limits(cluster[0]).take("anna", 60) == 40
        cluster.stop(0)
        assert Limits(cluster[1]).sent.get("anna", 0) == 60
