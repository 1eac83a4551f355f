"""Each guard is necessary: a known seed or schedule fails without it, and passes with it."""

import re
from dataclasses import replace

import pytest

from raftcluster.consensus.guard import GUARDS
from raftcluster.node.planned_stop import STOP_RULES
from tests.simulation.mutation import PROFILES, SCHEDULES, STOP_SEEDS, simultaneous_pre_votes
from tests.simulation.profiles import options_of
from tests.simulation.reconciler import BACKDATED_MS, DATE_CHECKS
from tests.simulation.search import failing_seed
from tests.simulation.simulation import Simulation, simulate
from tests.support.checkout import ROOT

RENEWALS = {
    "expired": (2, 150.0, "is expired"),
    "postdated": (1, 10.0, "is postdated"),
}
"""For each check: the seed of the profile `renewal` at which the search begins, the seconds that a run may take to
heal, and the violation that shows without the check.
"""


def test_every_safety_check_has_exactly_one_mutation_test() -> None:
    assert sorted([*PROFILES, *SCHEDULES]) == sorted(GUARDS)


def test_one_of_two_voters_wins_when_their_pre_votes_cross() -> None:
    assert not simultaneous_pre_votes([])
    assert simultaneous_pre_votes(["tie_break"])


def test_design_doc_lists_the_mutation_test_for_each_safety_check() -> None:
    note = (ROOT / "raftcluster/consensus/DESIGN.md").read_text()
    documented = dict(re.findall(r"^\| \**`(\w+)`\** \|.*\|.*\| (.*) \|$", note, re.MULTILINE))
    profiles = {guard: f"profile `{profile}`" for guard, profile in PROFILES.items()}
    schedules = {guard: f"`{schedule.__name__}`" for guard, schedule in SCHEDULES.items()}
    assert documented == profiles | schedules


@pytest.mark.nightly
@pytest.mark.parametrize("check", [each for each in DATE_CHECKS if each != "clock_ahead"])
@pytest.mark.slow
def test_simulation_detects_a_disabled_certificate_date_check(check: str) -> None:
    first, healed, violation = RENEWALS[check]

    def run(seed: int, *disabled: str) -> list[str]:
        options = replace(options_of("renewal", seed), healed=healed)
        return Simulation("renewal", seed, options=options, disabled=disabled).run().violations

    assert run(failing_seed(lambda seed: run(seed, check), violation, first)) == []


def renew_under_a_leader_whose_clock_is_ahead(seed: int, *disabled: str) -> list[str]:
    """Return the violations of a run without other faults."""
    simulation = Simulation("renewal", seed, disabled=disabled)
    scheduler, membership = simulation.scheduler, simulation.membership
    simulation.begin()
    membership.begin()
    for _ in range(simulation.options.spares):
        membership.admit()
    simulation._until_healthy(list(simulation.processes))

    leader = next(each for each in simulation.processes.values() if each.up and each.replica.engine.is_leader)
    membership.set_clocks([leader.name], 2 * BACKDATED_MS / 1000)
    scheduler.run(scheduler.time + 2.0, bool)
    membership.submit(leader, ["rotate", "x", [], False], lambda result: None, 5.0)
    scheduler.run(scheduler.time + 10.0, bool)
    return simulation.checker.violations


@pytest.mark.nightly
def test_simulation_detects_a_leader_that_mints_by_a_clock_that_is_ahead() -> None:
    run = renew_under_a_leader_whose_clock_is_ahead
    assert run(failing_seed(lambda seed: run(seed, "clock_ahead"), "mints by a clock that is ahead")) == []


@pytest.mark.nightly
@pytest.mark.parametrize("rule", STOP_RULES)
@pytest.mark.slow
def test_shutdown_simulation_fails_when_a_safeguard_is_disabled(rule: str) -> None:
    first, violation = STOP_SEEDS[rule]
    failing = failing_seed(lambda seed: simulate("stops", seed, [rule]).violations, violation, first)
    print(f"./run simulate --profile stops --seed {failing} --without {rule}")
    assert simulate("stops", failing).violations == []
