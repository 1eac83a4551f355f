"""Conflicting receipts of one member keep its witnesses apart, unless their digests show one history."""

import pytest

from raftcluster.consensus import rollback_detector
from tests.simulation.light_cluster import LightCluster
from tests.simulation.rollbacks import PATIENCE, copy_disk
from tests.simulation.scheduler import Scheduler
from tests.simulation.simulation import simulate

pytestmark = pytest.mark.slow


def test_members_stay_apart_if_the_receipt_from_the_other_history_arrives_first(monkeypatch):
    """n1 commits with the original, and n2 with the copy. n2 has compacted its log, so the digests show nothing."""
    outcome = simulate("clone_recent", 929382349)
    assert outcome.violations == []
    assert outcome.counts["forks"] == 1
    monkeypatch.setattr(rollback_detector, "later_witnesses", lambda receipt, than: [])
    assert simulate("clone_recent", 929382349).violations[0].startswith("lost")


@pytest.mark.parametrize(("seed", "has_caught_up"), [(0, True), (1, True), (2, True), (3, False), (5, False)])
def test_witnesses_of_conflicting_receipts_keep_their_quorum_if_they_share_one_history(seed, has_caught_up):
    """In these seeds, n1 gets the receipt from n2 or n3 before the one from n5."""
    cluster = LightCluster(Scheduler(str(seed)), 5, 256, ())
    n1, n2, n3, rolled_back, n5 = nodes = cluster.nodes.values()
    for node in nodes:
        node.start()
    assert cluster.write(PATIENCE)
    cluster.wait(3)
    snapshot = copy_disk(rolled_back)

    # All members witness one more write, but only n5 saves the receipt for it.
    assert cluster.write(PATIENCE, [rolled_back])
    for node in (n1, n2, n3):
        node.crash()
    cluster.wait(2)
    n5.crash()
    rolled_back.crash()

    # The member's second life is witnessed by n2 and n3. Later, n1 returns and adopts its receipt.
    rolled_back.image, rolled_back.evidence = snapshot
    for node in (n2, n3, rolled_back):
        node.start()
    cluster.wait(4)
    assert cluster.write(PATIENCE)
    cluster.wait(2)
    rolled_back.crash()
    n1.start()
    if has_caught_up:
        cluster.wait(4)
        assert cluster.write(PATIENCE)

    n5.start()
    assert cluster.wait(PATIENCE, lambda: rolled_back.id in n1.rollback_detector.evidence.excluded)
    cluster.wait(2)  # n1 may have heard of the exclusion before it got the receipt from n5.
    assert not {n2.id, n3.id} & {*n1.rollback_detector.evidence.forked}
    assert cluster.write(PATIENCE, [n2, n3])
