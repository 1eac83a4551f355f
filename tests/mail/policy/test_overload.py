"""An overloaded node still answers in time, reports the overload in its health, and recovers."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from raftcluster import Mail, NodeHealth
from raftcluster.mail.greylist.stages import overdue
from raftcluster.mail.policy.admission import LEAST_CHECKS, CheckAdmission
from raftcluster.mail.policy.server import PolicyServer
from raftcluster.testing import Cluster
from tests.mail.policy.hangs import UNDECIDED, hanging_tick_thread
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient, request

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL = {"client": "192.0.2.8", "sender": "c@example.net", "recipient": "d@example.org"}


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(overdue, "GRACE_SECONDS", 0.05)
    monkeypatch.setattr("raftcluster.mail.greylist.stages.collector.FLUSH_SECONDS", 0.0)
    with Cluster(1, replay=False) as cluster:
        cluster[0].greylist.configure({"on_unavailable": "defer"})
        cluster[0].greylist.preload()
        yield cluster


@pytest.mark.parametrize("deadline", [0.001, 0.5, 1, 1.9, 2, 30])
def test_internal_timeouts_are_shorter_than_the_response_deadline(deadline):
    assert 0 < overdue.cluster_seconds(deadline) <= deadline
    assert overdue.cluster_seconds(deadline) < overdue.node_seconds(deadline) < max(deadline, 2) - overdue.POLL_INTERVAL


def test_timeout_starts_when_a_pipelined_request_arrives(cluster, monkeypatch):
    timeout_starts = []
    begin = PolicyServer._begin

    def note_and_begin(server, checks, asked_at):
        timeout_starts.append(asked_at)
        begin(server, checks, asked_at)

    monkeypatch.setattr(PolicyServer, "_begin", note_and_begin)
    with closing(PolicyServer(backend_of(cluster[0].greylist), "inet:127.0.0.1:0", deadline=1)) as server:
        server.start()
        with PolicyClient(server.address) as client, hanging_tick_thread(cluster[0]):
            client.send(b"".join(request(instance=str(number)) for number in range(25)))
            client.send(request(recipient="postmaster@example.org"))
            assert all(client.answer().startswith(UNDECIDED) for _ in range(25))
            assert client.answer() == "DUNNO"
    assert len(timeout_starts) == 26
    assert len(set(timeout_starts)) < 10, "requests that were read together share the start of their timeout"


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, {"inherited": "postgrey/24/64/9999999999"}, {"on_unavailable": "local"}])
def test_every_check_method_returns_a_verdict_when_the_node_hangs(cluster, settings):
    greylist = cluster[0].greylist
    greylist.configure({"delay": 300, **settings})
    verdicts = []
    with hanging_tick_thread(cluster[0]):
        began = time.monotonic()
        greylist.submit(lambda verdict, _: verdicts.append(verdict), **MAIL, deadline=0.05)
        greylist.submit_many(lambda _, answers: verdicts.extend(answers), [Mail(**MAIL)], deadline=0.05)
        verdicts.append(greylist.check(**MAIL, deadline=0.05))
        verdicts.append(asyncio.run(greylist.acheck(**MAIL, deadline=0.05)))
        verdicts.extend(greylist.check_many([Mail(**MAIL)], deadline=0.05))
        verdicts.extend(asyncio.run(greylist.acheck_many([Mail(**MAIL)], deadline=0.05)))
        eventually(lambda: len(verdicts) == 6)
        assert time.monotonic() - began < PATIENCE_SECONDS, "no call has waited for a read of the tables"
    assert not greylist.check(**MAIL).degraded
    assert [each.degraded for each in verdicts] == [True] * 6


def test_requests_do_not_accumulate_in_a_stalled_node(cluster, monkeypatch):
    monkeypatch.setattr("raftcluster.consensus.runtime.GRACE_SECONDS", PATIENCE_SECONDS)
    greylist = cluster[0].greylist
    with closing(PolicyServer(backend_of(greylist), "inet:127.0.0.1:0", deadline=0.3)) as server, ExitStack() as stack:
        server.start()
        first, *others = [stack.enter_context(PolicyClient(server.address)) for _ in range(100)]
        with hanging_tick_thread(cluster[0]):
            assert first.ask().startswith(UNDECIDED)
            for number, client in enumerate(others):
                client.send(request(sender=f"a@{number}.example", instance=str(number)))
            assert all(client.answer().startswith(UNDECIDED) for client in others)
            assert first.ask(recipient="postmaster@example.org") == "DUNNO"
        eventually(lambda: first.ask().startswith("DEFER_IF_PERMIT 4.2.0"))
        assert greylist.stats()["records"] <= 1 + LEAST_CHECKS


def test_concurrency_limit_adapts_to_latency():
    admission = CheckAdmission(timely_seconds=1)
    admission.waiting.update(dict.fromkeys(range(1_000)))
    rounds = []
    for seconds in (0.1, 0.1, 1.5, 0.1):
        rounds.append(admission.admit(0))
        for check in rounds[-1]:
            admission.note_decided(check, seconds)
    assert rounds[0][0] == 999
    assert [len(each) for each in rounds] == [16, 32, 64, 16]


def test_timed_out_checks_are_not_executed(cluster, monkeypatch):
    monkeypatch.setattr("raftcluster.consensus.runtime.GRACE_SECONDS", 0.0)
    greylist = cluster[0].greylist
    greylist.check(**MAIL)
    with hanging_tick_thread(cluster[0]):
        greylist.check_many([Mail(**MAIL | {"sender": f"a@{n}.example"}) for n in range(100)], deadline=0.05)
        given_up_at = time.monotonic()
        eventually(lambda: time.monotonic() > given_up_at + 0.05)
    greylist.check(**MAIL)
    assert greylist.stats()["records"] == 1


@pytest.mark.slow
def test_overloaded_node_reports_critical_health_until_it_recovers(cluster, monkeypatch):
    monkeypatch.setattr("raftcluster.node.alarms.progress.DEGRADED_SECONDS", 0.1)
    node = cluster[0]
    greylist = cluster.worker(0).greylist
    greylist.check(**MAIL)

    def has_alarm_after_a_late_check():
        with hanging_tick_thread(node):
            assert greylist.check(**MAIL, deadline=0.2).degraded
        return "degraded" in node.status()["alarms"]

    def level():
        return NodeHealth.from_status(node.status()).level

    eventually(has_alarm_after_a_late_check)
    assert level() == "critical"
    eventually(lambda: not greylist.check(**MAIL).degraded and level() == "ok")
