"""Each guard is necessary: a known seed or schedule fails without it, and passes with it."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from raftcluster.consensus.guard import GUARDS
from raftcluster.node.planned_stop import STOP_RULES
from tests.simulation.mutation import PROFILES, SCHEDULES, SEEDS, STOP_SEEDS
from tests.simulation.profiles import options_of
from tests.simulation.reconciler import DATE_CHECKS
from tests.simulation.simulation import Simulation, simulate
from tests.support.checkout import ROOT

RENEWALS = {
    "expired": (2, 150.0, "is expired"),
    "postdated": (1, 10.0, "is postdated"),
    "clock_ahead": (54, 90.0, "mints by a clock that is ahead"),
}
"""For each check: a seed of the profile `renewal`, the seconds that its run needs to heal, and the violation that shows
without the check.
"""


def test_every_safety_check_has_exactly_one_mutation_test() -> None:
    assert sorted([*PROFILES, *SCHEDULES]) == sorted(GUARDS)


def test_design_doc_lists_the_mutation_test_for_each_safety_check() -> None:
    note = (ROOT / "raftcluster/consensus/DESIGN.md").read_text()
    documented = dict(re.findall(r"^\| \**`(\w+)`\** \|.*\|.*\| (.*) \|$", note, re.MULTILINE))
    profiles = {guard: f"profile `{profile}`" for guard, profile in PROFILES.items()}
    schedules = {guard: f"`{schedule.__name__}`" for guard, schedule in SCHEDULES.items()}
    assert documented == profiles | schedules


@pytest.mark.nightly
@pytest.mark.usefixtures("without_round_trips")
@pytest.mark.parametrize("check", DATE_CHECKS)
@pytest.mark.slow
def test_simulation_detects_a_disabled_certificate_date_check(check: str) -> None:
    seed, healed, violation = RENEWALS[check]
    options = replace(options_of("renewal", seed), healed=healed)
    assert Simulation("renewal", seed, options=options).run().violations == []
    assert violation in Simulation("renewal", seed, options=options, disabled=[check]).run().violations[0]


@pytest.mark.nightly
@pytest.mark.parametrize("rule", STOP_RULES)
@pytest.mark.slow
def test_shutdown_simulation_fails_when_a_safeguard_is_disabled(rule: str) -> None:
    """A change of the engine's timing gives each seed another course, so the seeds after the named one count too."""
    first, violation = STOP_SEEDS[rule]
    seeds = range(first, first + 2 * SEEDS)
    failing = next((seed for seed in seeds if violation in str(simulate("stops", seed, [rule]).violations)), None)
    assert failing is not None
    print(f"./run simulate --profile stops --seed {failing} --without {rule}")
    assert simulate("stops", failing).violations == []
