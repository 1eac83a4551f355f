"""What a host without a quorum tells its callers, its mail log and its administrator."""

from contextlib import closing

import pytest

from raftcluster import Mail, Worker
from raftcluster.status import has_leader
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LISTINGS = [["quarantine", "list"], ["tokens"], ["greylist", "lists", "show"], ["config", "get", "absent"]]
STALE = "this host has no quorum"


def lose_quorum(cluster):
    cluster.kill(1)
    eventually(lambda: not has_leader(cluster[0].status()), what="the loss of the quorum")


@pytest.mark.parametrize(
    ("setting", "argument", "logged"), [("pass", "defer", "Rejected"), ("defer", "pass", "Passed")]
)
def test_log_and_counts_show_the_fallback_of_the_worker(setting, argument, logged):
    with Cluster(2) as cluster:
        cluster[0].greylist.configure({"on_unavailable": setting})
        lose_quorum(cluster)
        mail = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
        with Worker(cluster.worker(0).path, on_unavailable=argument) as worker:
            verdicts = [
                worker.greylist.check(**mail, deadline=1),
                *worker.greylist.check_many([Mail(**mail)] * 2, deadline=1),
            ]
        assert [each.action for each in verdicts] == [argument] * 3
        cluster[0].maillog.flush()
        assert [each.action for each in cluster[0].maillog.read() if each.sender == mail["sender"]] == [logged] * 3
        assert backend_of(cluster[0].greylist).degraded.by_action == {argument: 3, setting: 0}


def test_listings_say_that_they_may_be_stale():
    with Cluster(2) as cluster, closing(make_control_server(cluster[0], cluster.path(0) / "control.sock")) as server:
        server.start()
        directory = cluster.path(0)
        assert not any(STALE in run(directory, *words).stderr for words in LISTINGS)
        lose_quorum(cluster)
        assert [run(directory, *words).stderr.count(STALE) for words in LISTINGS] == [1] * len(LISTINGS)
