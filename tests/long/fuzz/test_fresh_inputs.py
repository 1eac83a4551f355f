"""The fuzzer, the property tests and the generated cases, on more inputs than a push tries, all drawn from `SEED`."""

import pytest

from tests.long.fuzz.corpus import SURFACES
from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="fuzz")

FUZZ_SECONDS = 5
GENERATED = {
    "tests/mail/weeks/test_weeks.py": {"WEEKS": 50},
    "tests/lifecycle/test_damage.py": {"CASES": 10},
    "tests/native": {"SCALE": 2},
    "tests/library/test_worker_parity.py": {"SCALE": 3},
    "tests/objects/test_random_upgrades.py": {"SCALE": 3},
    "tests/upgrades/test_rolling_upgrade.py": {"SCALE": 2},
    "tests/upgrades/test_trial_upgrade.py": {"SCALE": 2},
}
"""The tests that generate their cases, with the variable that says how many. No path may include this file."""
ALSO_NIGHTLY = "(nightly or not nightly)"
"""Tests marked `nightly` are deselected unless the expression of `-m` names that marker."""


@pytest.mark.parametrize("surface", SURFACES)
def test_fuzzer_finds_no_failing_input(surface):
    run_module("tests.long.fuzz", "--target", surface, "--seed", SEED, "--seconds", FUZZ_SECONDS)


def test_properties_hold_for_fresh_examples():
    # Hypothesis marks its own tests, so this one is not selected again.
    selection = ["tests", "-m", f"hypothesis and {ALSO_NIGHTLY}"]
    run_module("pytest", "-q", *selection, "--hypothesis-profile=fuzz", f"--hypothesis-seed={SEED}", SEED=SEED)


@pytest.mark.parametrize("path", GENERATED)
def test_generated_cases_pass(path):
    run_module("pytest", "-q", path, "-m", ALSO_NIGHTLY, SEED=SEED, **GENERATED[path])


def test_generated_weeks_agree_with_the_newest_release(tmp_path):
    run_module("tests.mail.weeks.compared", "--seed", SEED, "--weeks", 20, "--cache", tmp_path)
