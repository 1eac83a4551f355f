"""Real nodes forget all earlier records, and throttle that for the slowest member and for incoming mail."""

import threading

import pytest

from raftcluster import Mail, testing
from raftcluster.mail.greylist.machine import tombstones
from raftcluster.mail.greylist.records import api as records_api
from raftcluster.mail.greylist.records import idle_expiry
from tests.support.builders import HealthyTickHost
from tests.support.clusters import Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

RECORDS = 400
STEPS_UNDER_WAY = 15
MAILS = [Mail(client="192.0.2.7", sender=f"a@{n}.example", recipient="b@example.org") for n in range(RECORDS)]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(tombstones, "SWEEP_ROWS", 1)
    monkeypatch.setattr(tombstones, "ENTRY_ROWS", 1)
    monkeypatch.setattr(records_api, "SWEEP_AHEAD_SECONDS", 0)


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("at_leader", [True, False])
def test_record_deletion_waits_for_the_slowest_member(tmp_path, monkeypatch, at_leader):
    with Cluster(tmp_path, 3) as cluster:
        leader = cluster.nodes[cluster.leader()]
        follower, slow = (each for each in cluster.nodes.values() if each is not leader)
        asked = leader if at_leader else follower
        slow.greylist.check_many(MAILS)
        reached_by_slow = [0]
        is_over = threading.Event()
        probes = []
        probe = asked._mesh.probe

        def counted_probe(since):
            probes.append(since)
            return probe(since)

        def apply_slowly(index):
            """Delay each entry until the calling node has probed its peers several times."""
            enough = len(probes) + 4
            eventually(lambda: len(probes) >= enough or is_over.is_set())
            reached_by_slow.append(index)

        monkeypatch.setattr(asked._mesh, "probe", counted_probe)
        slow.on_apply("greylist", apply_slowly)
        steps = []
        try:
            for step in asked.greylist.records.forgetting(recipient="b@example.org"):
                forgotten = step["forgotten"]
                steps.append(asked.status()["applied_index"])
                assert sum(index > reached_by_slow[-1] for index in steps) <= STEPS_UNDER_WAY
        finally:
            is_over.set()
        assert forgotten == RECORDS
        assert len(steps) > STEPS_UNDER_WAY


@pytest.mark.parametrize("pattern", ["client", "sender", "recipient"])
def test_forget_covers_the_check_just_before_it_and_spares_the_one_just_after_it(tmp_path, monkeypatch, pattern):
    """A single node often commits a check and the next command within one millisecond of cluster time."""
    monkeypatch.setattr(tombstones, "ENTRY_ROWS", RECORDS)
    mail = MAILS[0]
    named = {pattern: getattr(mail, pattern)}
    with Cluster(tmp_path, 1) as cluster:
        greylist = cluster.nodes[cluster.leader()].greylist
        for _ in range(40):
            greylist.check_many([mail])
            assert greylist.records.forget(**named)["forgotten"] == 1
        greylist.check_many([mail])
        assert len(greylist.records.show(**named)["records"]) == 1


def test_deadline_is_not_reset_between_deletion_steps(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[cluster.leader()]
        node.greylist.check_many(MAILS[:50])
        deadlines = []
        records = records_api.Records(records_api.RecordRows(HealthyTickHost(node, wait_for_peers=deadlines.append)))
        assert records.forget(recipient="b@example.org", deadline=100)["forgotten"] == 50
        assert 100 > deadlines[0] > deadlines[-1]


def test_record_deletion_is_throttled_while_mail_is_arriving(tmp_path, monkeypatch):
    monkeypatch.setattr(records_api, "ROUND_SECONDS", 0)
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[cluster.leader()]
        node.greylist.check_many(MAILS[:30])
        plans = []
        real_plan_round = records_api.plan_round

        def plan_round(sweeps, seconds, has_mail):
            plans.append(real_plan_round(sweeps, seconds, has_mail=has_mail))
            return plans[-1]

        monkeypatch.setattr(records_api, "plan_round", plan_round)
        for _ in node.greylist.records.forgetting(recipient="nobody@example.org"):
            node.greylist.check_many(MAILS[:1])
        assert {sweeps for _, sweeps in plans} == {1}
        assert all(pause > 0 for pause, _ in plans)
        node.greylist.records.forget(recipient="nobody@example.org")
        assert plans[-1] == (0, records_api.SWEEPS_AT_ONCE)


@pytest.mark.slow
def test_idle_cluster_deletes_all_expired_records(monkeypatch):
    monkeypatch.setattr(idle_expiry, "POLL_INTERVAL", 0.05)
    with testing.Cluster(1) as cluster:
        cluster[0].greylist.check_many(MAILS)
        cluster.advance(3 * 86_400)
        eventually(lambda: cluster[0].greylist.stats()["records"] == 0)
