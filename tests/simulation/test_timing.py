"""Exact timing between hosts, whatever happens to the leader meanwhile.

A triplet that one node saw first is deferred at every other node a second before its wait is over, and passes a second
after.

Real replicas, guard and machines, at the product's own time-outs, under a virtual clock and network: seconds here are
true simulated seconds, and no node's clock is right (each runs at its own rate, up to half a second off).
"""

from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Any, Final

import pytest

from raftcluster.consensus.operations import Operation
from raftcluster.mail.greylist.machine.check import DEFERRED, CheckOutcome, command
from raftcluster.mail.greylist.machine.record import node_label
from tests.simulation.faults import DAY
from tests.simulation.process import Process
from tests.simulation.profiles import Options
from tests.simulation.simulation import Simulation

DELAY: Final = 12
SETTLED_SECONDS: Final = 3.0
AWAY_SECONDS: Final = 4.0
ASK_AGAIN_SECONDS: Final = 0.5

Happening = Callable[[Simulation, Process], None]


class Check:
    """One check at one node, retried under its id until it is answered. Times are true seconds of the simulation."""

    def __init__(self, run: Simulation, key: int, at: Process) -> None:
        self._run, self._at = run, at
        self._request_id = run.scheduler.random.getrandbits(128).to_bytes(16, "big")
        self._command = command(1, key.to_bytes(16, "big"), node_label(at.name), False, b"")
        self.called = run.scheduler.time
        self.answered = 0.0
        self.deferred: bool | None = None
        self._ask()

    def _ask(self) -> None:
        if self.deferred is not None:
            return
        replica = self._at.replica
        if replica is not None:
            operation = Operation("greylist", self._request_id, replica.engine.applied, [self._command])
            self._at.run(lambda: replica.submit(operation, self._answer))
            self._at.wake()
        self._run.scheduler.after(ASK_AGAIN_SECONDS, self._ask)

    def _answer(self, results: list[Any] | None, error: object) -> None:
        if results is not None and self.deferred is None:
            assert results[0][0] == 0, results
            assert type(results[0][1]) is bytes, results
            self.deferred = CheckOutcome.unpack(results[0][1]).passes == DEFERRED
            self.answered = self._run.scheduler.time


def do_nothing(run: Simulation, leader: Process) -> None:
    pass


def kill_leader(run: Simulation, leader: Process) -> None:
    leader.crash(AWAY_SECONDS)


def partition(run: Simulation, leader: Process) -> None:
    for name in run.processes:
        if name != leader.name:
            run.network.block(name, leader.name)
            run.network.block(leader.name, name)
    run.scheduler.after(AWAY_SECONDS, run.network.unblock)


def shift_leader_clock(days: int, run: Simulation, leader: Process) -> None:
    leader.wall_offset = days * DAY


HAPPENINGS: Final[dict[str, Happening]] = {
    "steady": do_nothing,
    "leader killed": kill_leader,
    "partition": partition,
    "leader's clock a day ahead": partial(shift_leader_clock, 1),
    "leader's clock a day behind": partial(shift_leader_clock, -1),
}
MOMENTS: Final = {
    "between the two nodes": 5.0,
    "just before the early one": DELAY - 1.2,
    "before the late one": DELAY + 0.5,
}


def current_leader(run: Simulation) -> Process:
    (leader,) = (p for p in run.processes.values() if p.replica is not None and p.replica.engine.is_leader)
    return leader


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("happening", HAPPENINGS)
def test_greylist_delay_is_enforced_whichever_node_receives_the_retry(happening: str, moment: str) -> None:
    check_all_pairs(happening, moment, DELAY)


@pytest.mark.slow
@pytest.mark.parametrize("delay", [DELAY - 3, DELAY + 3])
def test_timing_check_detects_a_greylist_delay_that_is_off_by_three_seconds(delay: int) -> None:
    with pytest.raises(AssertionError, match=r"passed|deferred"):
        check_all_pairs("steady", "between the two nodes", delay)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("happening", "seed"), [("leader killed", 2), ("leader's clock a day behind", 5), ("partition", 6)]
)
def test_workload_configures_the_greylist_delay_before_its_first_request(happening: str, seed: int) -> None:
    """With these seeds a check used to come first, after which the cluster rightly refused the test settings."""
    check_all_pairs(happening, "between the two nodes", DELAY, seed)


def check_all_pairs(happening: str, moment: str, delay: int, seed: int = 1) -> None:
    """Check for all pairs of nodes that a triplet waits for `DELAY`, with one fault at the given moment."""
    options = Options(voters=3, disks=("fast",), operations_per_second=2.0, waits=(delay, 120, 240))
    run = Simulation(f"timing: {happening}, {moment}", seed, options=options)
    run.begin()
    run.workload.begin()

    def run_until(until: float) -> None:
        run.scheduler.run(until, lambda: bool(run.checker.violations))
        assert not run.checker.violations, f"{run.profile}/{run.seed}: {run.checker.violations[0]}"

    # Wait until the delay is configured.
    run_until(run.scheduler.time + SETTLED_SECONDS)
    while run.workload.clients[0].results is None:  # The first operation configures the greylist.
        run_until(run.scheduler.time + SETTLED_SECONDS)
    assert run.workload.clients[0].results == [[0, 1]], "the waits are set"

    # Make a first attempt for each pair of nodes, and schedule the fault.
    began = run.scheduler.time
    pairs = list(product(run.processes.values(), repeat=2))
    first = [Check(run, 1_000 + number, one) for number, (one, _) in enumerate(pairs)]
    run.scheduler.at(began + MOMENTS[moment], lambda: HAPPENINGS[happening](run, current_leader(run)))
    run_until(began + DELAY - 1)
    assert all(check.deferred for check in first)

    # Retry at the pair's other node a second before the delay ends, and a second after.
    early = [Check(run, 1_000 + number, other) for number, (_, other) in enumerate(pairs)]
    run_until(max(check.answered for check in first) + DELAY + 1)
    late = [Check(run, 1_000 + number, other) for number, (_, other) in enumerate(pairs)]
    run_until(run.scheduler.time + AWAY_SECONDS + 6)

    # Early retries that were answered in time must be deferred. Late retries must pass.
    in_time = 0
    for (one, other), begin, before, after in zip(pairs, first, early, late, strict=True):
        pair = f"{one.name} -> {other.name}"
        assert before.deferred is not None, f"{pair}: not answered"
        assert after.deferred is not None, f"{pair}: not answered"
        if before.answered < begin.called + DELAY - 0.1:
            in_time += 1
            assert before.deferred, f"{pair}: passed {before.answered - begin.called:.3f} s after its first attempt"
        assert not after.deferred, f"{pair}: deferred {after.called - begin.answered:.3f} s after its first attempt"
    undisturbed = happening in ("steady", "leader's clock a day ahead", "leader's clock a day behind")
    if undisturbed or moment != "just before the early one":  # else an election may have taken the second that was left
        assert in_time == len(pairs)
