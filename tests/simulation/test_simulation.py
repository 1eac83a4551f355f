"""Tests of the simulator itself: every profile passes, and a seed always gives the same run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.profiles import PROFILES
from tests.simulation.simulation import LIGHT, simulate
from tests.support import checkout

SEEDS = range(5_000, 5_002)
"""`./run simulate --ci` has the seeds from 0 on."""
QUICK_PROFILES = {"static", "snapshot", "membership", "adversarial", "power", "full_disk", "objects", "rollback"}
"""The short simulation of `./run test`."""


@pytest.mark.nightly
@pytest.mark.parametrize(
    "profile",
    [pytest.param(name, marks=() if name in QUICK_PROFILES else pytest.mark.slow) for name in [*PROFILES, *LIGHT]],
)
def test_invariants_hold_in_every_simulation_scenario(profile: str) -> None:
    for seed in SEEDS:
        outcome = simulate(profile, seed)
        assert outcome.violations == [], f"./run simulate --profile {profile} --seed {seed} --story"
        if profile in PROFILES:
            assert outcome.counts["acknowledged"] > 0, f"{profile}/{seed} did nothing"


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("profile", ["membership_snapshot", "adversarial"])
def test_simulation_is_deterministic_across_python_hash_seeds(profile: str) -> None:
    program = (
        f"from tests.simulation.simulation import simulate; o = simulate({profile!r}, 7); "
        "print(o.fingerprint, o.counts)"
    )
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hashseed},
            cwd=checkout.ROOT,
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for hashseed in ("1", "2")
    }
    outcome = simulate(profile, 7)
    assert outputs == {f"{outcome.fingerprint} {outcome.counts}\n"}


@pytest.mark.slow
def test_violation_is_printed_with_a_command_to_reproduce_it() -> None:
    command = [sys.executable, "-m", "tests.simulation", "--profile", "single", "--seeds", "0:3", "--without", "single"]
    ran = subprocess.run(command, cwd=checkout.ROOT, check=False, capture_output=True, text=True)
    assert ran.returncode == 1
    assert "single/0: durability: " in ran.stdout
    assert "python -m tests.simulation --profile single --seed 0 --without single --story" in ran.stdout


@pytest.mark.slow
def test_resumed_simulation_skips_completed_seeds(tmp_path: Path) -> None:
    done = tmp_path / "done"
    command = [sys.executable, "-m", "tests.simulation", "--profile", "single", "--seeds", "0:2", "--long", str(done)]
    first, second = (
        subprocess.run(command, cwd=checkout.ROOT, check=True, capture_output=True, text=True).stdout for _ in range(2)
    )
    assert done.read_text() == "single 0:2\n"
    assert "2 seeds" in first
    assert "2 seeds" not in second


def test_simulated_batches_include_duplicate_request_ids() -> None:
    counts = simulate("batches", 1).counts
    assert counts["batches"] > counts["repeated in a batch"] > 0
