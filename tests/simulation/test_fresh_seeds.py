"""The simulation on seeds from `SEED` on. Each push repeats the same seeds, so only these find the rare failures.

Find the cause of every seed that fails, and add a test that fails without the fix. The seed itself is no such test:
the next change of the product gives it another run.
"""

import pytest

from tests.simulation.samples import EACH_NIGHT
from tests.simulation.targets import WITHIN_SECONDS, follower_deposes_leader, seconds_to_step_down
from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="simulation")

TARGET_SEEDS = range(SEED, SEED + 40)
"""A sample of what `--targets` measures on fixed seeds."""
REPEAT_TARGETS = f"To repeat it: SEED={SEED} ./run test tests/simulation/test_fresh_seeds.py -k target"


@pytest.mark.parametrize("profile", EACH_NIGHT)
def test_profile_violates_no_invariant(profile):
    run_module("tests.simulation", "--profile", profile, "--seeds", f"{SEED}:{SEED + EACH_NIGHT[profile]}")


def test_leader_meets_the_target_of_never_being_deposed_by_an_isolated_node():
    print(REPEAT_TARGETS)
    assert [seed for seed in TARGET_SEEDS if follower_deposes_leader(seed)] == []


def test_leader_without_a_quorum_meets_the_target_for_stepping_down():
    print(REPEAT_TARGETS)
    assert [seed for seed in TARGET_SEEDS if seconds_to_step_down(seed) > WITHIN_SECONDS] == []


def test_each_event_is_counted_once_while_the_leader_is_killed():
    run_module("tests.simulation", "--kills", 200, "--seed", SEED)


def test_nothing_grows_without_bound_in_hours_of_virtual_time():
    run_module("tests.simulation", "--soak", 6, "--seed", SEED)
