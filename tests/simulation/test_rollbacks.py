"""Each check of the rollback detector is needed: without it, a simulated run or a scripted scenario fails."""

from types import SimpleNamespace

import pytest

from raftcluster.consensus.rollback_detector import CHECKS, RollbackDetector
from raftcluster.internal import limits
from tests.simulation import rollbacks
from tests.simulation.light_cluster import LightCluster
from tests.simulation.rollbacks import PATIENCE, RECEIPT_SECONDS, copy_disk
from tests.simulation.scheduler import Scheduler
from tests.simulation.search import failing_seed
from tests.simulation.simulation import simulate

pytestmark = pytest.mark.slow

MUTANTS = [
    ("rollback", "own_receipt", "unnoticed", 0),
    ("rollback_majority", "own_log", "unnoticed", 28),
    ("rollback_majority", "two_lives", "lost", 3),
    ("rollback_recent", "digests", "silent difference", 45),
    ("rollback", "saved_first", "false alarm", 1),
    ("clone", "own_receipt", "progress", 2),
    ("clone_recent", "digests two_lives", "lost", 24),
]
"""A profile, the disabled checks, the violation that then shows, and the seed at which the search begins."""


def test_every_rollback_check_has_a_test_that_disables_it():
    assert {check for _, checks, _, _ in MUTANTS for check in checks.split()} | {"roll_call"} == set(CHECKS)


@pytest.mark.parametrize(("profile", "checks", "violation", "first"), MUTANTS)
def test_simulation_fails_when_a_rollback_check_is_disabled(profile, checks, violation, first):
    seed = failing_seed(lambda seed: simulate(profile, seed, checks.split()).violations, violation, first)
    assert simulate(profile, seed).violations == []


def test_simulation_detects_a_node_wrongly_isolated_after_a_rollback(monkeypatch):
    compare = RollbackDetector._compare

    def compare_wrongly(detector, peer, link):
        compare(detector, peer, link)
        if detector.evidence.forked:
            detector._separate(peer)

    with monkeypatch.context() as patch:
        patch.setattr(RollbackDetector, "_compare", compare_wrongly)
        seed = failing_seed(lambda seed: simulate("rollback_recent", seed).violations, "stays apart", first=6)
    assert simulate("rollback_recent", seed).violations == []


def started_cluster(size, disabled):
    """Return a cluster that n1 leads, and in which each node has applied one command."""
    cluster = LightCluster(Scheduler("rollback"), size, 256, disabled)
    for node in cluster.nodes.values():
        node.start()
    cluster.wait(limits.ROLL_CALL_SECONDS)
    assert cluster.wait(PATIENCE, lambda: all(node.replica.engine.leader for node in cluster.running))
    hand_over(cluster, cluster.nodes["n1"])
    assert cluster.write(PATIENCE)
    cluster.wait(RECEIPT_SECONDS)
    return cluster


def hand_over(cluster, node):
    node.run(lambda: node.replica.leadership.transfer(node.id))
    assert cluster.wait(PATIENCE, lambda: node.replica.engine.is_leader)


def restore(snapshots):
    """Restart each of these nodes with its earlier disk."""
    for node in snapshots:
        node.crash()
    for node, snapshot in snapshots.items():
        node.image, node.evidence = snapshot
        node.start()


@pytest.mark.parametrize("disabled", [(), ("roll_call",)])
def test_rolled_back_majority_waits_for_a_voter_that_connects_a_moment_later(disabled):
    cluster = started_cluster(3, disabled)
    n1, n2, n3 = cluster.nodes.values()
    snapshots = {node: copy_disk(node) for node in (n1, n2)}
    assert cluster.write(PATIENCE)
    cluster.wait(RECEIPT_SECONDS)

    # n1 asks for a pre-vote as soon as it has a link to n2. Only n3 knows of the rollback.
    n3.crash()
    restore(snapshots)
    assert cluster.wait(PATIENCE, lambda: n1.replica.guard.linked and n2.replica.guard.linked)
    n1.run(n1.replica.guard.start_pre_vote)
    has_decided = cluster.write(limits.ROLL_CALL_SECONDS / 2, [n1])
    assert has_decided == bool(disabled)


@pytest.mark.parametrize("disabled", [(), ("digests", "two_lives")])
def test_diverged_logs_are_detected_between_undamaged_nodes(disabled):
    cluster = started_cluster(5, disabled)
    *victims, informed, misled = cluster.nodes.values()
    snapshots = {node: copy_disk(node) for node in victims}

    # Of the two nodes that keep their disks, one has a command that the rollback loses.
    misled.crash()
    assert cluster.write(PATIENCE, [informed])
    cluster.wait(RECEIPT_SECONDS)
    informed.crash()

    # The other follows the second history.
    restore(snapshots)
    misled.start()
    assert cluster.write(PATIENCE, [misled])
    cluster.wait(RECEIPT_SECONDS)

    informed.start()
    are_apart = cluster.wait(5.0, lambda: misled.id in informed.rollback_detector.evidence.forked)
    assert are_apart == (not disabled)
    assert rollbacks.have_forked(informed, misled), "the simulation would take this for a false alarm"


def reuse_a_term(disabled):
    """Return a cluster in which n3 has applied another command than n1 and n2, with the same index and term."""
    cluster = started_cluster(3, disabled)
    n1, n2, n3 = cluster.nodes.values()
    snapshots = {node: copy_disk(node) for node in (n1, n2)}

    # n3 leads the next term, and stores a command that the others never get.
    hand_over(cluster, n3)
    assert cluster.wait(PATIENCE, lambda: n3.replica.engine.applied == n3.replica.journal.last_index)
    n1.crash()
    n2.crash()
    assert not cluster.write(0.2, [n3])
    n3.crash()

    # The others have forgotten that term, and use it again.
    restore(snapshots)
    assert cluster.write(PATIENCE)
    assert n1.replica.journal.last[1:] == n3.replica.journal.last[1:]

    # The digests cover only the latest entries, so they will not show the difference.
    for _ in range(2 * limits.EVIDENCE_DIGESTS):
        assert cluster.write(PATIENCE)
    n3.start()
    assert cluster.wait(PATIENCE, lambda: len(n3.ledger()) == len(n1.ledger()) == len(n2.ledger()))
    assert n3.ledger() != n1.ledger()
    return cluster


@pytest.mark.parametrize("disabled", [(), ("slices", "samples")])
def test_table_comparison_detects_divergence_caused_by_a_reused_term(disabled):
    cluster = reuse_a_term(disabled)
    nodes = list(cluster.nodes.values())
    ledgers = {node: node.ledger() for node in nodes}
    cluster.compare_tables(limits.COMPARE_SECONDS)

    # The simulation accepts a reported difference between nodes that were all rolled back, however early it arose.
    is_reported = cluster.wait(PATIENCE, lambda: not rollbacks.silent_differences(nodes, [], ledgers))
    assert is_reported == (not disabled)
    assert rollbacks.diverged(nodes) == ([] if disabled else [cluster.nodes["n3"]])


def test_simulation_sees_a_fork_in_the_ledgers_after_the_logs_are_compacted():
    def compacted(*ledger):
        replica = SimpleNamespace(journal=SimpleNamespace(first_index=9), engine=SimpleNamespace(commit_index=9))
        return SimpleNamespace(replica=replica, ledger=lambda: ledger)

    assert rollbacks.have_forked(compacted(1, 2), compacted(1, 3))
    assert not rollbacks.have_forked(compacted(1, 2), compacted(1))
