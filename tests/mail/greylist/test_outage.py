"""Checks during an outage: which of them wait for the cluster, and for how long."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import pytest

from raftcluster.consensus.outage import OutageWatch
from raftcluster.consensus.ports import Timing
from raftcluster.consensus.timeouts import derive
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.internal.host import Outage
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.stages.overdue import LEAST_SECONDS
from raftcluster.mail.greylist.stages.stage3_decide import LOCAL_DECISION_SECONDS
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.storage.local import LocalStore
from tests.support.builders import make_greylist, make_local_store
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of


class OutageHost(LocalHost):
    """Records the deadlines of checks that would time out waiting for the cluster."""

    def __init__(self, way: str, store: LocalStore) -> None:
        super().__init__([GreylistMachine(), ListsMachine()])
        self.way, self.decides = way, True
        self.outage: Outage | None = None
        self.waits: list[float] = []
        self.greylist = make_greylist(self, store, outage=lambda: self.outage)

    def _wait(self, command: Any, options: dict[str, Any]) -> None:
        is_patient = options.get("deadline", 1.0) > LEAST_SECONDS
        if not (self.decides and is_patient):
            if isinstance(command, bytes) and is_patient:
                self.waits.append(options["deadline"])
            raise Unavailable("no leader took the request in time")

    def propose(self, machine: str, command: Any, **options: Any) -> Any:
        self._wait(command, options)
        return super().propose(machine, command, **options)

    async def apropose(self, machine: str, command: Any, **options: Any) -> Any:
        return self.propose(machine, command, **options)

    def submit(self, machine: str, command: Any, callback: Any, **options: Any) -> None:
        self._wait(command, options)
        super().submit(machine, command, callback, **options)

    def check(self, number: int, deadline: float = 30.0) -> Verdict:
        mail: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": f"r{number}@example.org"}
        if self.way == "check":
            return self.greylist.check(**mail, deadline=deadline)
        if self.way == "acheck":
            return asyncio.run(self.greylist.acheck(**mail, deadline=deadline))
        verdicts: SimpleQueue[Any] = SimpleQueue()
        self.greylist.submit(lambda verdict, _: verdicts.put(verdict), **mail, deadline=deadline)
        verdict: Verdict = verdicts.get(timeout=60)
        return verdict


@pytest.fixture(params=["check", "acheck", "submit"])
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[OutageHost]:
    store = make_local_store(tmp_path)
    made = OutageHost(request.param, store)
    yield made
    backend_of(made.greylist).close()
    backend_of(store).close()


@pytest.mark.slow
@pytest.mark.parametrize(("setting", "action"), [("pass", "pass"), ("defer", "defer"), ("local", "defer")])
@pytest.mark.parametrize("can_elect", [False, True])
def test_at_most_one_check_waits_for_the_cluster_during_an_outage(
    site: OutageHost, setting: str, action: str, can_elect: bool
) -> None:
    site.greylist.configure({"on_unavailable": setting})
    site.decides, site.outage = False, Outage(time.monotonic() - 20, can_elect)
    verdicts = [site.check(number % 5) for number in range(10)]
    assert {(each.action, each.degraded) for each in verdicts} == {(action, True)}
    assert len(site.waits) == can_elect
    site.decides, site.outage = True, Outage(time.monotonic(), True)
    assert not site.check(0).degraded, "a majority is linked again, and its election is waited for"


def test_check_waits_for_a_leader_election(site: OutageHost) -> None:
    site.outage = Outage(time.monotonic() - 20, True)
    assert not site.check(0).degraded


def test_check_with_a_long_deadline_waits_for_the_quorum(site: OutageHost) -> None:
    site.outage = Outage(time.monotonic() - 20, False)
    assert not site.check(0, deadline=600).degraded


def test_check_stops_waiting_for_the_cluster_in_time_to_answer_locally(site: OutageHost) -> None:
    site.greylist.configure({"on_unavailable": "local"})
    site.decides = False
    assert site.check(0).reason == "new"
    assert site.waits[0] <= 30 - LOCAL_DECISION_SECONDS


def explain(site: OutageHost, number: int) -> dict[str, Any]:
    return site.greylist.explain("192.0.2.7", "a@example.net", f"r{number}@example.org")


@pytest.mark.parametrize("setting", ["pass", "defer", "local"])
def test_explain_predicts_the_verdict_during_an_outage(site: OutageHost, setting: str) -> None:
    site.greylist.configure({"on_unavailable": setting})
    site.check(0)
    site.now += 200_000
    assert site.check(0).reason == "waited"
    site.decides, site.outage = False, Outage(time.monotonic() - 20, False)
    for number in (0, 1, 1):  # a known triplet, a new one, and its early retry
        site.now += 1_000
        explanation = explain(site, number)
        verdict = site.check(number)
        assert (explanation["action"], explanation["rule"], explanation["reply"]) == (
            verdict.action,
            verdict.reason,
            verdict.text,
        )
        assert f"no quorum, so on_unavailable={setting} applies" in explanation["text"]
    site.decides, site.outage = True, None
    explanation = explain(site, 0)
    assert explanation["rule"] == "known"
    assert "quorum" not in explanation["text"]


def test_explain_omits_quorum_loss_when_it_is_irrelevant(site: OutageHost) -> None:
    site.greylist.configure({"on_unavailable": "defer"})
    site.outage = Outage(time.monotonic() - 20, False)
    exempt = site.greylist.explain("192.0.2.7", "a@example.net", "postmaster@example.org")
    assert exempt["rule"] == "role"
    assert "quorum" not in exempt["text"]
    site.greylist.configure({"replicate": False})
    unshared = explain(site, 0)
    assert unshared["rule"] == "new"
    assert "quorum" not in unshared["text"]


@pytest.mark.parametrize(("polls", "rule"), [(3, "new"), (1_000, "unavailable")])
def test_explain_waits_a_limited_time_for_a_leader(polls: int, rule: str) -> None:
    outages = iter([Outage(time.monotonic(), True)] * polls)
    greylist = make_greylist(LocalHost([GreylistMachine(), ListsMachine()]), outage=lambda: next(outages, None))
    try:
        assert greylist.explain("192.0.2.7", "a@example.net", "b@example.org")["rule"] == rule
    finally:
        backend_of(greylist).close()


def follower(election: Any, linked: set[str]) -> Any:
    """Return a stub replica for `OutageWatch` that has applied all five of its entries."""
    return SimpleNamespace(
        me="a",
        engine=SimpleNamespace(is_leader=False, commit_index=5, applied=5, timeouts=derive(Timing(), 3, {}, 0.0)),
        health="ok",
        is_fetching=False,
        is_suspended=False,
        guard=SimpleNamespace(election=election, linked=linked, leader_commit_index=5),
        journal=SimpleNamespace(voters=lambda: frozenset("abc"), last=(b"", 5, 1)),
    )


def test_small_replication_lag_is_not_reported_as_an_outage() -> None:
    replica = follower(SimpleNamespace(), {"b", "c"})
    watch = OutageWatch(0.0)

    def at(now: float, applied: int, committed: int) -> Outage | None:
        replica.engine.applied = applied
        replica.guard.leader_commit_index = committed
        replica.guard.election.leader_heard_at = now
        watch.update(replica, now)
        return watch.current

    for second in range(1, 10):
        assert at(second, 10 * second, 10 * second + 5) is None
    assert at(10, 90, 30_000) == (9, False)
    assert at(15, 20_000, 30_100) == (9, False)
    assert at(20, 30_100, 30_200) == (15, False)
    assert at(20.1, 30_200, 30_205) is None


def test_suspended_node_reports_an_outage() -> None:
    replica = follower(SimpleNamespace(leader_heard_at=1.0), {"b", "c"})
    watch = OutageWatch(0.0)
    replica.is_suspended = True
    watch.update(replica, 1.0)
    assert watch.current == (0.0, False)
    replica.is_suspended = False
    watch.update(replica, 1.1)
    assert watch.current is None


def test_outage_is_reported_while_there_is_no_working_leader() -> None:
    election, linked = SimpleNamespace(leader_heard_at=10.0), {"b", "learner"}
    replica = follower(election, linked)
    watch = OutageWatch(0.0)

    def at(now: float) -> Outage | None:
        watch.update(replica, now)
        return watch.current

    assert at(10 + limits.ELECTION_MAX_SECONDS) is None
    assert at(11) == (10, True)
    assert at(12) is at(13)
    watch.heard.add("learner")
    assert at(13) == (10, True)
    watch.heard.add("b")
    assert at(13.5) == at(13.9) == (13.5, True), "a silent link has come to life"
    linked.remove("b")
    assert at(14) == (10, False)
    linked.add("c")
    assert at(15) == (15, True)
    election.leader_heard_at = 16
    assert at(16) is None
    replica.engine.is_leader = True
    assert at(99) is None
    replica.journal.last = (b"", 7, 1)
    assert at(99.5) is None, "the leader commits nothing"
    assert at(100) == (99, True), "the leader commits nothing"
    replica.engine.commit_index = 6
    assert at(101) is None
