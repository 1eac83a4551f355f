"""Scripted simulations in which a host joins while voters are down. All rules of the checker apply throughout."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftcluster.membership.state.tables import ClusterView
from tests.simulation.profiles import options_of
from tests.simulation.simulation import Simulation

pytestmark = pytest.mark.slow

PATIENCE_SECONDS = 90.0
NIGHTLY = pytest.mark.nightly(part="simulation")


class Scenario:
    """A cluster of `size` voters under load, with one more host that has yet to join, and no random faults."""

    def __init__(self, seed: int, size: int) -> None:
        options = replace(options_of("joins", seed), spares=size, strikes=False, disks=("fast",))
        self.simulation = simulation = Simulation("joins", seed, options=options)
        assert simulation.membership is not None
        self.membership = simulation.membership
        *self.voters, self.joiner = simulation.processes
        simulation.begin()
        self.membership.begin()
        for _ in range(size - 1):
            self.membership.admit()
        self.run_until(lambda: not self.membership.unmet_condition())
        simulation.workload.begin()

    def view(self) -> ClusterView:
        view = self.membership.view()
        assert view is not None
        return view

    def run_until(self, condition: Callable[[], object]) -> None:
        scheduler, violations = self.simulation.scheduler, self.simulation.checker.violations
        end = scheduler.time + PATIENCE_SECONDS
        while True:
            scheduler.run(scheduler.time + 0.01, lambda: bool(violations))
            assert violations == []
            if condition():
                return
            assert scheduler.time < end, self.membership.unmet_condition()

    def join_without(self, count: int) -> list[str]:
        """Crash `count` random voters, let the host ask to join, and return the names of those voters."""
        down = self.simulation.scheduler.random.sample(self.voters, count)
        for name in down:
            self.simulation.processes[name].crash()
        others = [self.membership.reconcilers[name] for name in self.voters if name not in down]
        self.run_until(lambda: all(each.links.keys().isdisjoint(down) for each in others))
        self.membership.admit()
        return down

    def phase(self) -> str:
        """Return the phase of the joiner's generation, or "" if that is not pending."""
        pending = self.view().pending
        return pending.phase if pending is not None and self.joiner in pending.joiners else ""

    def finish(self) -> None:
        """Start the hosts that are down, and check that all vote and that nothing acknowledged is lost."""
        simulation = self.simulation
        simulation.heal()
        simulation.workload.finish()
        simulation.checker.check_periodic()
        simulation.checker.finish()
        assert simulation.checker.violations == []
        assert set(self.view().chain_voters()) == {*self.voters, self.joiner}


@pytest.mark.parametrize(
    ("size", "count"), [(3, 1), pytest.param(4, 1, marks=NIGHTLY), pytest.param(5, 2, marks=NIGHTLY)]
)
def test_host_gets_its_vote_while_a_minority_is_down(size: int, count: int) -> None:
    scenario = Scenario(size, size)
    down = scenario.join_without(count)
    expected = {*scenario.voters, scenario.joiner} - set(down)
    scenario.run_until(lambda: set(scenario.view().chain_voters()) == expected)
    assert scenario.simulation.scheduler.counts["joins without a voter"] == 1
    scenario.finish()


@NIGHTLY
@pytest.mark.parametrize("phase", ["collect", "trust", "switch"])
@pytest.mark.parametrize("is_another_lost", [False, True])
def test_voter_may_return_in_any_phase_even_as_another_one_fails(phase: str, is_another_lost: bool) -> None:
    scenario = Scenario(1, 3)
    (down,) = scenario.join_without(1)
    scenario.run_until(lambda: scenario.phase() == phase)
    scenario.simulation.processes[down].start()
    if is_another_lost:
        other = next(name for name in scenario.voters if name != down)
        scenario.simulation.processes[other].crash(15.0)
    scenario.run_until(lambda: scenario.joiner in scenario.view().chain_voters())
    scenario.finish()
