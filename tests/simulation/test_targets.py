"""Short runs of the quantitative guarantees and of the soak test. `--targets` does all 200 runs."""

import pytest

from tests.simulation.soak import Soak
from tests.simulation.targets import WITHIN_SECONDS, follower_deposes_leader, seconds_to_step_down

pytestmark = pytest.mark.slow

SEEDS = range(1_000, 1_008)


@pytest.mark.nightly
def test_partitioned_or_removed_node_does_not_depose_a_healthy_leader() -> None:
    assert not any(follower_deposes_leader(seed) for seed in SEEDS)
    assert any(follower_deposes_leader(seed, ["pre_vote", "sticky"]) for seed in SEEDS[:2])


@pytest.mark.parametrize("seed", SEEDS)
def test_leader_without_a_quorum_steps_down_within_two_election_timeouts(seed: int) -> None:
    assert seconds_to_step_down(seed) <= WITHIN_SECONDS


@pytest.mark.nightly
def test_half_hour_soak_shows_no_unbounded_growth() -> None:
    soak = Soak(0.5, 1, waits=(10, 60, 120))
    assert soak.run() == []
    print(soak.figures())
    assert soak.simulation.scheduler.counts["acknowledged"] > 500
    assert soak.simulation.scheduler.counts["faults"] > 5


def test_soak_test_detects_a_collection_that_keeps_growing() -> None:
    soak = Soak(0.2, 1)
    leaked = 0

    def grow() -> None:
        nonlocal leaked
        leaked += 2
        for process in soak.simulation.processes.values():
            if process.replica is not None:
                process.replica.guard.election._grants |= {str(n) for n in range(leaked)}
        soak.simulation.scheduler.after(1.0, grow)

    soak.simulation.scheduler.after(1.0, grow)
    (growth,) = [each for each in soak.run() if "guard" in each]
    assert "guard.election._grants peaks at " in growth
