"""A node that starts without a quorum greylists by a local clock, and the cluster later continues its delays.

The rule: a sender is deferred for exactly the rest of the delay since its first attempt, and passes from then on.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import Unavailable
from raftcluster.internal.host import Outage
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.local import clock as local_clock
from raftcluster.mail.greylist.local import decisions as local_decisions
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.verdict import Verdict
from tests.support.builders import make_greylist
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of

DELAY = 300
DAY = 86_400
YEAR = 365 * DAY
SENDERS = ("anna", "bert", "cleo")
CLOCK_ERRORS = (-50 * YEAR, -3 * DAY, -100, 100, 3 * DAY, YEAR)
"""Errors of a clock. All durations in this file are seconds."""


def mail(sender: str) -> dict[str, Any]:
    return {"client": "192.0.2.7", "sender": f"{sender}@{sender}.example", "recipient": "box@example.org"}


class RestartingNode:
    """A node with simulated clocks. Its cluster time is frozen from a restart until it regains a quorum."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.host = LocalHost([GreylistMachine(), ListsMachine()])
        self.rows = MemoryRows()
        self.true_ms = self.host.now
        self.wall_error = 0
        self.first_attempts: dict[str, int] = {}
        patch.setattr(local_clock, "wall_ms", lambda: self.true_ms + 1000 * self.wall_error)
        patch.setattr(local_clock, "boot_ms", lambda: self.true_ms - self._booted)
        patch.setattr(local_decisions, "RETRY_SECONDS", 0.005)
        self._start()

    def _start(self) -> None:
        self._booted = self.true_ms
        outage = Outage(since=time.monotonic() - DAY, can_elect=False)
        self.greylist = make_greylist(
            self.host,
            self.rows,
            outage=lambda: None if self.host.failure is None else outage,
            has_cluster_time=lambda: self.host.failure is None,
        )

    def restart_alone(self, downtime: int) -> None:
        backend_of(self.greylist).close()
        self.host.failure = Unavailable("no quorum")
        self.wait(downtime)
        self._start()

    def regain_quorum(self, cluster_error: int = 0) -> None:
        def hear_leader(*_: object) -> None:
            self.host.now = max(self.host.now, self.true_ms + 1000 * cluster_error)
            self.host.failure = None

        self.host.query("greylist", hear_leader)  # No read of the node sees one change without the other.

    def wait(self, seconds: int) -> None:
        def move_clocks(*_: object) -> None:
            self.true_ms += 1000 * seconds
            if self.host.failure is None:
                self.host.now += 1000 * seconds

        self.host.query("greylist", move_clocks)

    def set_wall_clock(self, error: int) -> None:
        self.wall_error = error

    def check(self, sender: str) -> Verdict:
        return self.greylist.check(**mail(sender), deadline=60)

    def attempt(self, sender: str) -> None:
        """Check the sender's mail, and assert the rule."""
        waited = (self.true_ms - self.first_attempts.setdefault(sender, self.true_ms)) // 1000
        verdict = self.check(sender)
        assert (verdict.action, verdict.seconds_left) == (("defer", DELAY - waited) if waited < DELAY else ("pass", 0))

    def play(self, story: list[tuple[str, Any]]) -> None:
        for method, argument in story:
            getattr(self, method)(argument)
        for sender in SENDERS:
            self.attempt(sender)


@contextmanager
def restarting_node(**changes: Any) -> Iterator[RestartingNode]:
    with pytest.MonkeyPatch.context() as patch:
        node = RestartingNode(patch)
        try:
            node.greylist.configure({"delay": DELAY, "on_unavailable": "local", "auto_allow": 0, **changes})
            yield node
        finally:
            backend_of(node.greylist).close()


def stories(**arguments: tuple[Any, ...]) -> st.SearchStrategy[list[tuple[str, Any]]]:
    """Return lists of attempts, waits, and calls of the named methods with one of their arguments."""
    arguments |= {"attempt": SENDERS, "wait": (1, 100, DELAY - 1, DELAY)}
    steps = [st.tuples(st.just(method), st.sampled_from(values)) for method, values in arguments.items()]
    return st.lists(st.one_of(steps), min_size=4, max_size=20)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(story=stories(restart_alone=(1, 100, 3_600), regain_quorum=(0,)), replicate=st.booleans())
def test_remaining_greylist_delay_is_preserved_across_restarts(story: list[Any], replicate: bool) -> None:
    with restarting_node(replicate=replicate) as node:
        node.play(story)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    wall_error=st.sampled_from((0, *CLOCK_ERRORS)),
    downtime=st.sampled_from((60, 4 * DAY, 50 * DAY)),
    alone=stories(set_wall_clock=(0, *CLOCK_ERRORS)),
    cluster_error=st.sampled_from((0, *CLOCK_ERRORS)),
    afterwards=stories(),
    replicate=st.booleans(),
)
def test_wrong_wall_clock_does_not_affect_delays_that_begin_after_startup(
    wall_error: int, downtime: int, alone: list[Any], cluster_error: int, afterwards: list[Any], replicate: bool
) -> None:
    with restarting_node(replicate=replicate) as node:
        node.set_wall_clock(wall_error)
        node.restart_alone(downtime)
        node.wait(10)  # So even a cluster that goes on from its last entry differs by more than the tolerance.
        node.play(alone)
        node.regain_quorum(cluster_error)
        node.play(afterwards)


@pytest.mark.parametrize("wall_error", CLOCK_ERRORS)
def test_remaining_delay_survives_restarts_with_a_wrong_clock(wall_error: int) -> None:
    with restarting_node() as node:
        node.set_wall_clock(wall_error)
        node.restart_alone(3_600)
        for _ in range(2):
            node.attempt("anna")
            node.wait(100)
            node.attempt("anna")
            node.restart_alone(0)
        node.regain_quorum()
        node.attempt("anna")


def test_records_are_not_deleted_when_the_clock_is_far_ahead() -> None:
    with restarting_node(replicate=False) as node:
        node.play([("attempt", "anna"), ("wait", DELAY)])
        node.set_wall_clock(YEAR)
        node.restart_alone(60)
        for sender in ("dora", "emil", "fred", "gina"):  # Each new record has the node look for expired ones.
            node.attempt(sender)
        node.regain_quorum()
        assert node.check("anna").reason == "known"


def test_records_expire_on_a_node_started_without_a_quorum() -> None:
    with restarting_node(replicate=False) as node:
        node.restart_alone(60)
        node.attempt("anna")
        node.wait(3 * DAY)
        assert node.greylist.explain(**mail("anna"))["rule"] == "new"
        eventually(lambda: node.greylist.stats()["alone"] == 0, what="the record is deleted")


@pytest.mark.parametrize("wall_error", CLOCK_ERRORS)
def test_auto_allowlisted_client_expires_on_time_despite_clock_skew(wall_error: int) -> None:
    with restarting_node(replicate=False, auto_allow=1) as node:
        node.set_wall_clock(wall_error)
        node.restart_alone(50 * DAY)
        node.attempt("anna")
        node.wait(DELAY)
        node.attempt("anna")
        node.regain_quorum()
        assert node.check("bert").reason == "client"
        node.wait(50 * DAY)
        assert node.check("cleo").reason == "new"


def test_list_entry_expired_by_a_clock_jump_is_restored_when_quorum_returns() -> None:
    with restarting_node() as node:
        node.greylist.lists.add("allow", "sender-domain", "anna.example", lifetime=DAY)
        node.set_wall_clock(2 * DAY)
        node.restart_alone(60)
        assert node.check("anna").reason == "new"
        node.regain_quorum()
        eventually(lambda: node.check("anna").reason == "allowed", what="the entry is in force")
