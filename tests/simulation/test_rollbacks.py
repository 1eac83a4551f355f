"""Each check of the rollback detector is needed: without it a named seed fails."""

import pytest

from raftcluster.consensus.rollback_detector import CHECKS, RollbackDetector
from tests.simulation.simulation import simulate

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("without_round_trips")]

SEEDS = {
    "own_receipt": ("rollback", 1, "unnoticed"),
    "own_log": ("rollback_majority", 17, "unnoticed"),
    "two_lives": ("rollback_majority", 8, "lost"),
    "digests": ("rollback_recent", 1, "silent difference"),
    "saved_first": ("rollback", 1, "false alarm"),
    "roll_call": ("rollback", 4, "too late"),
}


@pytest.mark.parametrize("check", CHECKS)
def test_simulation_fails_when_a_rollback_check_is_disabled(check):
    profile, seed, violation = SEEDS[check]
    assert simulate(profile, seed).violations == []
    assert any(each.startswith(violation) for each in simulate(profile, seed, [check]).violations)


def test_table_comparison_detects_divergence_caused_by_a_reused_term():
    outcome = simulate("rollback_recent", 2376)
    assert outcome.violations == []
    assert outcome.counts["diverged"] == outcome.counts["stopped"] == 1
    uncompared = simulate("rollback_recent", 2376, ["slices", "samples"])
    assert uncompared.violations[0].startswith("silent difference")


@pytest.mark.usefixtures("upkeep_in_every_step")
def test_diverged_logs_are_detected_between_undamaged_nodes():
    outcome = simulate("rollback_recent", 891681953)
    assert outcome.violations == []
    assert outcome.counts["forks of intact nodes"] == 1


def test_simulation_detects_a_node_wrongly_isolated_after_a_rollback(monkeypatch):
    compare = RollbackDetector._compare

    def compare_wrongly(detector, peer, link):
        compare(detector, peer, link)
        if detector.evidence.forked:
            detector._separate(peer)

    assert simulate("rollback_recent", 6).violations == []
    monkeypatch.setattr(RollbackDetector, "_compare", compare_wrongly)
    assert any("stays apart" in each for each in simulate("rollback_recent", 6).violations)


def test_cloned_node_stalls_the_cluster_without_clone_detection():
    assert simulate("clone", 65).violations == []
    assert simulate("clone", 65, ["own_receipt"]).violations[0].startswith("progress")


def test_history_divergence_caused_by_a_cloned_node_is_detected():
    outcome = simulate("clone_recent", 71)
    assert outcome.violations == []
    assert outcome.counts["forks"] == 1
    unnamed = simulate("clone_recent", 71, ["digests", "two_lives"])
    assert any(each.startswith("lost") for each in unnamed.violations)
