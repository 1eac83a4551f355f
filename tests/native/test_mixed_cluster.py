"""Processes with and without the extension in one cluster."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from raftcluster import native
from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import SECONDS, Served, ServedCluster


def ask(node):
    with PolicyClient(node.policy) as postfix:

        def is_deferred(number):
            return "Greylisted" in postfix.ask(
                sender=f"user{number}@example.net", client_name="mx.example.net", instance=str(number)
            )

        for number in range(100):
            eventually(partial(is_deferred, number), SECONDS, "the cluster decides")


@pytest.mark.nightly
@pytest.mark.parametrize("in_c", [{"mx1"}, {"mx2", "mx3"}], ids=["founder", "others"])
@pytest.mark.slow
def test_replicas_with_and_without_the_c_extension_stay_consistent(in_c, tmp_path):
    class Mixed(Served):
        def command(self):
            return ["env", f"{native.VARIABLE}={'on' if self.name in in_c else 'off'}", *super().command()]

    with ServedCluster(tmp_path, 3, Mixed) as cluster, ThreadPoolExecutor() as pool:
        cluster.grow()
        last = cluster.grow()
        eventually(cluster.settled, SECONDS, "one generation")
        list(pool.map(ask, cluster.nodes))
        last.kill()
        in_c = in_c ^ {last.name}
        last.start()
        ask(last)
        assert last.client.greylist.stats()["records"] == 100
        assert last.client.verify()["error"] is None
