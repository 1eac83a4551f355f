"""Conflicting receipts of one member keep its witnesses apart, unless their digests show one history."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from raftcluster.consensus import rollback_detector
from raftcluster.internal import limits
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


def give_n4_two_lives(seed, size=5):
    """Return a cluster with one history, in which n1, n4 and n5 are down. The running nodes witnessed n4's second life.

    n1 and n5 witnessed its first life, but only n5 has the receipt that says so.
    """
    cluster = LightCluster(Scheduler(str(seed)), size, 256, ())
    n1, n2, n3, rolled_back, n5, *others = nodes = cluster.nodes.values()
    for node in nodes:
        node.start()
    assert cluster.write(PATIENCE)
    cluster.wait(3)
    snapshot = copy_disk(rolled_back)

    # All members witness one more write, but only n5 saves the receipt for it.
    assert cluster.write(PATIENCE, [rolled_back])
    for node in (n1, n2, n3, *others):
        node.crash()
    cluster.wait(2)
    n5.crash()
    rolled_back.crash()

    # The member's second life is witnessed by all but n1 and n5.
    rolled_back.image, rolled_back.evidence = snapshot
    for node in (n2, n3, rolled_back, *others):
        node.start()
    cluster.wait(4)
    assert cluster.write(PATIENCE)
    cluster.wait(2)
    rolled_back.crash()
    return cluster


@pytest.mark.parametrize(("seed", "has_caught_up"), [(0, True), (1, True), (2, True), (3, False), (5, False)])
def test_witnesses_of_conflicting_receipts_keep_their_quorum_if_they_share_one_history(seed, has_caught_up):
    """In these seeds, n1 gets the receipt from n2 or n3 before the one from n5."""
    cluster = give_n4_two_lives(seed)
    n1, n2, n3, rolled_back, n5 = cluster.nodes.values()
    n1.start()
    if has_caught_up:
        cluster.wait(4)
        assert cluster.write(PATIENCE)

    n5.start()
    assert cluster.wait(PATIENCE, lambda: rolled_back.id in n1.rollback_detector.evidence.excluded)
    cluster.wait(2)  # n1 may have heard of the exclusion before it got the receipt from n5.
    assert not {n2.id, n3.id} & {*n1.rollback_detector.evidence.forked}
    assert cluster.write(PATIENCE, [n2, n3])


@contextmanager
def unconfirmed_witnesses(cluster):
    """Show n1 both receipts. It gets no appends until the block ends, so it cannot compare the witnesses' digests."""
    n1, n5 = cluster.nodes["n1"], cluster.nodes["n5"]
    n1.start()
    deliver = n1.dispatcher.deliver

    def drop_appends(peer, message):
        if message["type"] != "append_entries":
            deliver(peer, message)

    n1.dispatcher.deliver = drop_appends
    cluster.wait(2)
    n5.start()
    assert cluster.wait(PATIENCE, lambda: "n2" in n1.rollback_detector._unconfirmed), "choose another seed"
    n5.crash()
    yield
    n1.dispatcher.deliver = deliver


def wait_for_leader(cluster):
    assert cluster.wait(PATIENCE, lambda: any(node.replica.engine.is_leader for node in cluster.running))
    return next(node for node in cluster.running if node.replica.engine.is_leader)


def set_reachable(cluster, node, peers):
    """Let `node` reach exactly these peers."""
    allowed = {node.name, *(peer.name for peer in peers)}
    cluster.network.admits = lambda *ends: node.name not in ends or set(ends) <= allowed
    for name in cluster.nodes:
        if name not in allowed:
            cluster.network.drop(node.name, name)


@pytest.mark.parametrize("seed", range(3))
def test_ignored_snapshot_offer_does_not_bar_an_unconfirmed_witness(seed):
    cluster = give_n4_two_lives(seed, size=7)
    n1 = cluster.nodes["n1"]
    with unconfirmed_witnesses(cluster):
        leader = wait_for_leader(cluster)

    # The offer names an entry that n1 already has.
    _, index, term = n1.replica.journal.last
    offer = {
        "type": "append_entries",
        "term": leader.replica.engine.term,
        "commit_index": leader.replica.engine.commit_index,
        "seq": 0,
        "offer": (index, term),
    }
    n1.run(lambda: n1.dispatcher.deliver(leader.id, offer))
    assert n1.rollback_detector.evidence.forked == ["n5"]
    assert n1.replica.engine.leader == leader.id, "the offer has not reached the replica"

    # n1 catches up from the log, and stays with all witnesses.
    assert cluster.write(PATIENCE, [n1])
    assert n1.rollback_detector.evidence.forked == ["n5"]


@pytest.mark.parametrize("seed", range(3))
def test_node_that_awaits_a_snapshot_does_not_fetch_it_from_an_unconfirmed_witness(seed):
    """A rejoined member fetches without an offer. Here the leader makes none, because its log is complete."""
    cluster = give_n4_two_lives(seed, size=7)
    n1 = cluster.nodes["n1"]
    with unconfirmed_witnesses(cluster):
        leader = wait_for_leader(cluster)
        ledger = n1.ledger()
        n1.replica.guard.is_awaiting_snapshot = True

    cluster.wait(2)
    assert cluster.scheduler.counts["snapshots"] == 0
    assert n1.ledger() == ledger
    assert leader.id in n1.evidence["forked"]
    assert not n1.replica.is_fetching


@pytest.mark.parametrize("seed", range(3))
def test_witness_that_links_after_the_conflict_confirms_the_history_for_all(seed):
    cluster = give_n4_two_lives(seed, size=7)
    n1, n2, n3, _, n5, *_ = cluster.nodes.values()

    def make_leader(node):
        leader = wait_for_leader(cluster)
        if leader is not node:
            leader.run(lambda: leader.replica.leadership.transfer(node.id))
        assert cluster.wait(PATIENCE, lambda: node.replica.engine.is_leader)

    # n2 is the only linked witness when the receipts conflict. n1 then catches up with n3 alone.
    set_reachable(cluster, n1, [n2, n5])
    with unconfirmed_witnesses(cluster):
        make_leader(n3)
        set_reachable(cluster, n1, [n3])
    assert cluster.write(PATIENCE, [n1])
    cluster.wait(2)

    # While n1 is cut off, n2 becomes leader and compacts its log.
    set_reachable(cluster, n1, [])
    make_leader(n2)
    n2.replica.bounds = replace(n2.replica.bounds, keep_entries=0)
    for _ in range(2 * limits.EVIDENCE_DIGESTS):
        assert cluster.write(PATIENCE, [n2])
    assert cluster.wait(PATIENCE, lambda: n2.replica.journal.first_index > n1.replica.journal.last_index)

    # n1 cannot compare the digests of n2, but accepts its snapshot.
    set_reachable(cluster, n1, [n2])
    cluster.wait(PATIENCE, lambda: n1.ledger() == n2.ledger())
    assert n1.rollback_detector.evidence.forked == ["n5"]
    assert cluster.scheduler.counts["snapshots"] == 1
    assert n1.ledger() == n2.ledger()
