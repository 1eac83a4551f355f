"""Each guard is necessary: a known seed or schedule fails without it, and passes with it."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from raftcluster.consensus.guard import GUARDS
from raftcluster.node.planned_stop import STOP_RULES
from tests.simulation.mutation import PROFILES, SCHEDULES, STOP_SEEDS, simultaneous_pre_votes
from tests.simulation.profiles import options_of
from tests.simulation.reconciler import DATE_CHECKS
from tests.simulation.search import failing_seed
from tests.simulation.simulation import Simulation, simulate
from tests.support.checkout import ROOT

RENEWALS = {
    "expired": (2, 150.0, "is expired"),
    "postdated": (1, 10.0, "is postdated"),
    "clock_ahead": (54, 90.0, "mints by a clock that is ahead"),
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
@pytest.mark.parametrize("check", DATE_CHECKS)
@pytest.mark.slow
def test_simulation_detects_a_disabled_certificate_date_check(check: str) -> None:
    first, healed, violation = RENEWALS[check]

    def run(seed: int, *disabled: str) -> list[str]:
        options = replace(options_of("renewal", seed), healed=healed)
        return Simulation("renewal", seed, options=options, disabled=disabled).run().violations

    assert run(failing_seed(lambda seed: run(seed, check), violation, first)) == []


@pytest.mark.nightly
@pytest.mark.parametrize("rule", STOP_RULES)
@pytest.mark.slow
def test_shutdown_simulation_fails_when_a_safeguard_is_disabled(rule: str) -> None:
    first, violation = STOP_SEEDS[rule]
    failing = failing_seed(lambda seed: simulate("stops", seed, [rule]).violations, violation, first)
    print(f"./run simulate --profile stops --seed {failing} --without {rule}")
    assert simulate("stops", failing).violations == []
