"""Regression seeds from long runs, each listed with the cause of its former failure."""

from __future__ import annotations

import pytest

from tests.simulation.simulation import simulate

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("without_round_trips")]

SEEDS = {
    "a holder was told before its predecessors of the same entry were looked at": ("small", 300315),
    "a stamp was only in the new leader's log, and its time known to nobody": ("membership_snapshot", 301534),
    "an older leader's time was gone on with, which had missed how the last one steered": (
        "membership_snapshot",
        306532,
    ),
    "a generation was minted before its minter heard that a learner votes": ("members", 302760),
    "a voter was demoted while the chain named a learner that did not vote yet": ("observers", 48),
    "a learner got a vote before the one that the chain named": ("observers", 289),
    "a learner got a vote although the pending generation had no certificate for it": ("observers", 1358),
    "a simulated process that was frozen never heard that its snapshot was installed": ("observers", 1938),
    "a simulated link outlived the root of its certificate": ("renewal", 235),
    "a leader had three voters campaign that asked for the leadership at once": ("half_broken", 1541),
    "a fork was judged before the next receipt had brought its digests": ("rollback", 58621700),
    **{
        f"the followers of a slow leader split the vote twice ({seed})": ("half_broken", seed)
        for seed in (1100, 1508, 1586, 1650)
    },
}


@pytest.mark.parametrize(("profile", "seed"), SEEDS.values(), ids=SEEDS)
def test_previously_failing_seed_passes(profile: str, seed: int) -> None:
    assert simulate(profile, seed).violations == []
