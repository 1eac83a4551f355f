"""Renewals are signed at low priority. Membership changes are not, because that is too slow on a busy host."""

import pytest

from raftcluster.membership.reconciliation import reconciler
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("real_nodes")
def test_certificate_signing_runs_at_low_priority_only_for_routine_renewals(tmp_path, monkeypatch):
    sign = reconciler.mint
    gentle = {}

    def mint(cluster_id, generation, *arguments, gently):
        gentle[generation] = gently
        return sign(cluster_id, generation, *arguments)

    with Cluster(tmp_path, 2, list) as cluster:
        eventually(cluster.settled, SECONDS)
        monkeypatch.setattr(reconciler, "mint", mint)
        first, second = cluster.nodes.values()
        first.members.remove(second.name, wait_s=SECONDS)
        eventually(lambda: first.certs.show().pending is None, SECONDS)
        assert set(gentle.values()) == {False}
        first.certs.rotate()
        eventually(lambda: True in gentle.values(), SECONDS)
