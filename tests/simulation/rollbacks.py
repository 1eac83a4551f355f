"""Runs in which any subset of the nodes is rolled back to an earlier copy of its disk.

Snapshots are taken of running nodes, the cluster goes on, some nodes are put back, and all return in some order. A
minority may be down during all that, and be misled later. In the end:

* no node is excluded unless it was put back, and no two stay apart unless one has run without those that knew better;
* nodes that replicate to each other have the same ledger, and all others say why they do not;
* a node that had acknowledged commands and was not put back still has them, in their order;
* if there is such a node, each one that was put back is stopped, and is named by all that run (unless it stopped in
  their absence);
* if that node returned together with those that were put back, they have decided nothing;
* a majority that agrees goes on.

When all nodes that knew of a command are put back, the rollback cannot be detected; such runs are counted as `untold`.

`rollback_recent` leaves no time for receipts, so only the first three rules hold there. Nor does it leave time for
every node to learn that the last entries were committed. To a node that has not, the second history looks like the
continuation of its own, and it follows. That has two outcomes, which the first two rules must allow for:

* The node replaces those entries. It then has the second history, and must stay apart from the nodes with the first.
* The second history has used the same term at those indexes, so the node keeps its entries and applies them. Its tables
  then differ from the others', and the table comparer must stop it or raise its alarm. Such runs count as `diverged`.
  In any profile, the same can happen to a node whose snapshot is a moment later than another node's.

Neither excuses an alarm about nodes that are alike, nor lets nodes work together that differed before they met.
"""

from copy import deepcopy
from itertools import combinations, product

from raftcluster.consensus.operations import Ring
from raftcluster.consensus.table_comparer import DIVERGED
from raftcluster.internal import limits
from tests.simulation.light_cluster import LightCluster
from tests.simulation.scheduler import Scheduler
from tests.support.memory_storage import MemoryDisk

PROFILES = ("rollback", "rollback_majority", "rollback_recent")
RECEIPT_SECONDS = 2 * limits.EVIDENCE_SECONDS + 0.5
"""The time for two saves of the receipts, plus a margin for simulated steps and disks."""
PATIENCE = 15.0


def copy_disk(node):
    image = MemoryDisk()
    vars(image).update(deepcopy({**vars(node.image), "log": None, "store": None}))
    return image, node.evidence


def run(profile: str, scheduler: Scheduler, disabled) -> list[str]:
    """Run one seed, and return its violations."""
    random, is_recent = scheduler.random, profile == "rollback_recent"
    size = random.choice((2, 3, 3, 3, 3, 5))
    cluster = LightCluster(scheduler, size, 256 if is_recent else random.choice((0, 2, 256)), disabled)
    nodes, spare = list(cluster.nodes.values()), (size - 1) // 2

    def write_some(most):
        return all(cluster.write(PATIENCE) for _ in range(random.randint(1, most)))

    # Start the cluster, and build some history.
    for node in nodes:
        node.start()
    write_some(3)
    if random.random() < 0.3:  # A crash is no rollback.
        scheduler.after(0, lambda: cluster.network.open_second_connection())
        cluster.wait(random.uniform(0, 0.1))
        (node := random.choice(nodes)).crash()
        node.start()

    # A minority may be down until the rollback.
    sleepers = random.sample(nodes, random.choice((0, spare)))
    for node in sleepers:
        node.crash()
    awake = cluster.running
    cluster.wait(PATIENCE, lambda: all({n.name for n in awake} == {*a.replica.guard.linked, a.name} for a in awake))

    # Choose the nodes to roll back, and copy their disks.
    count = len(awake) - max(1, spare) if profile != "rollback" else random.randint(0, len(awake))
    victims = random.sample(awake, count)
    intact = [node for node in awake if node not in victims]
    snapshots = []
    for node in victims:
        snapshots.append(copy_disk(node))
        scheduler.trace(node.name, "is copied")
        if random.random() < 0.3:
            write_some(2)
    if random.random() < 0.4:  # The silent case: both histories will have a term of the same number.
        random.choice(awake).replica.leadership.transfer()
        cluster.wait(0.2)

    # Commit the commands that the rollback will lose.
    if not write_some(6):
        return ["liveness: nothing is acknowledged before the rollback"]
    cluster.wait(0 if is_recent else RECEIPT_SECONDS)
    held = {node: node.ledger() for node in intact}

    # The intact nodes may be partitioned or down during the rollback.
    are_away = profile != "rollback" or random.random() < 0.3
    if are_away and (is_recent or random.random() < 0.3):
        for one in intact:
            for other in victims + sleepers:
                cluster.network.block(one.name, other.name)
                cluster.network.block(other.name, one.name)
    elif are_away or random.random() < 0.5:
        for node in intact:
            node.crash()

    # Restore the old disks, and restart. Without the intact nodes, a second history may begin.
    for node, (image, evidence) in zip(victims, snapshots, strict=True):
        node.crash()
        scheduler.trace(node.name, "is put back")
        scheduler.counts["rollbacks"] += 1
        node.image, node.evidence = image, evidence if is_recent or random.random() < 0.9 else node.evidence
    before = len(cluster.acknowledged)
    for node in victims + sleepers:
        node.start()
    if are_away:
        if all(cluster.write(2.5, victims + sleepers) for _ in range(random.randint(1, 12))):
            scheduler.counts["second histories"] += 1
        cluster.wait(random.choice((0, RECEIPT_SECONDS)) if is_recent else RECEIPT_SECONDS)
        if sleepers and not is_recent and random.random() < 0.5:  # The misled meet the intact nodes first.
            for node in victims:
                node.crash()
                scheduler.after(2.0, node.start)
    else:
        for one, other in product(intact, victims + sleepers):  # A host that is up again resets its old connections.
            if one.up:
                cluster.network.drop(one.name, other.name)
                cluster.network.on_process_up(one.name)
        cluster.write(0.62, victims)
    misled = {node: node.ledger() for node in sleepers}
    unheard = [node for node in victims if are_away and node.name in node.rollback_detector.evidence.excluded]

    # Bring all nodes together again.
    before_meeting = {node: node.ledger() for node in nodes}
    cluster.compare_tables(limits.COMPARE_SECONDS)
    cluster.network.unblock()
    for node in intact:
        node.start()

    def unnoticed():
        return [
            f"unnoticed: {victim.name} was put back, and {node.name} " + ("runs" if node is victim else "does not know")
            for victim in (victims if intact and not is_recent else ())
            for node in cluster.running
            if node is victim or (victim not in unheard and victim.name not in node.rollback_detector.evidence.excluded)
        ]

    cluster.wait(PATIENCE, lambda: have_all_reconnected(nodes) and not unnoticed())

    def has_quorum():
        names = {node.name for node in cluster.running}
        return len(names) > size // 2 and not any(
            names & {*node.rollback_detector.evidence.forked} for node in cluster.running
        )

    # The rollback must be detected, and a majority that agrees must make progress.
    found = unnoticed()
    goes_on = cluster.write(PATIENCE if has_quorum() else 1.0)
    if not goes_on and diverged(nodes):  # The change may have gone to the node that has stopped since.
        goes_on = cluster.write(PATIENCE)
    if not goes_on and has_quorum():
        found.append("liveness: a majority that agrees does not go on")
    cluster.wait(3.0, lambda: not has_quorum() or len({node.replica.engine.applied for node in cluster.running}) == 1)

    # A fork that closes a link is told on the next one, and the table comparer needs some rounds.
    cluster.wait(
        PATIENCE, lambda: have_all_reconnected(nodes) and not silent_differences(nodes, intact, before_meeting)
    )
    scheduler.counts["diverged"] += bool(cluster.reports)
    scheduler.counts["untold"] += not intact and len(cluster.running) == size
    scheduler.counts["stopped"] += size - len(cluster.running)

    # The nodes that were not rolled back must have lost nothing.
    for node, numbers in (held | misled).items():
        # After a crash without a quorum, the last commands are in the log and wait to be applied again.
        now, journal = node.ledger(), node.replica.journal
        if not are_prefix_consistent(now, numbers) or (
            len(now) < len(numbers) and node.replica.engine.applied == journal.last[1]
        ):
            found.append(f"lost: {node.name} had {numbers} and has {now}")
    if intact and not are_away:
        for node in victims:
            if set(node.ledger()) & set(cluster.acknowledged[before:]) and not are_prefix_consistent(
                node.ledger(), held[intact[0]]
            ):
                found.append(f"too late: {node.name} has decided by old data")

    # Every exclusion and every reported fork must be justified.
    outvoted = [node for node in diverged(nodes) if sum(have_forked(node, other) for other in nodes) > size // 2]
    may_be_excluded = {node.name for node in victims + (outvoted if is_recent else [])}
    for node in nodes:
        if innocent := set(node.rollback_detector.evidence.excluded) - may_be_excluded:
            found.append(f"false alarm: {node.name} excludes {sorted(innocent)}")
    for one, other in combinations(cluster.running, 2):
        if other.name in one.rollback_detector.evidence.forked:
            scheduler.counts["forks"] += 1
            if intact and not (are_away and {one, other} & {*sleepers, *victims}):
                scheduler.counts["forks of intact nodes"] += 1
                if not (is_recent and have_forked(one, other)):
                    found.append(f"false alarm: {one.name} stays apart from {other.name}")
    if cluster.reports and not any(have_forked(one, other) for one, other in combinations(nodes, 2)):
        found.append(f"false alarm: {cluster.reports[0]}")
    return found + silent_differences(nodes, intact, before_meeting)


def silent_differences(nodes, intact, before_meeting):
    """Return a violation for each two nodes with different histories that neither stay apart nor may report it.

    `intact` are the nodes that were not rolled back. `before_meeting` has each node's ledger from before they returned.
    """

    def were_alike(one, other):
        """True if they were alike when they met. On each side of the rollback, all had begun with one history."""
        return (one in intact) == (other in intact) or are_prefix_consistent(before_meeting[one], before_meeting[other])

    return [
        f"silent difference: {one.name} has {one.ledger()}, {other.name} {other.ledger()}"
        for one, other in combinations([node for node in nodes if node.up or node in diverged(nodes)], 2)
        if other.name not in one.rollback_detector.evidence.forked
        and not are_prefix_consistent(one.ledger(), other.ledger())
        and not (were_alike(one, other) and is_reported(one, other))
    ]


def diverged(nodes):
    """The nodes that know that the table comparer has excluded them."""
    return [node for node in nodes if node.rollback_detector.evidence.excluded.get(node.name) == DIVERGED]


def is_reported(one, other):
    """True if the table comparer has stopped one of the two and the other names it, or both show its alarm."""
    if not (one.up and other.up):
        stopped = {node.name for node in (one, other) if not node.up}
        return all(stopped <= node.rollback_detector.evidence.excluded.keys() for node in (one, other) if node.up)
    return all(
        any(each.span.table != Ring.FULL_NAME for each in node.table_comparer.undecided) for node in (one, other)
    )


def have_forked(one, other):
    """True if their ledgers, or the committed entries that both logs still hold, show two histories."""
    if not are_prefix_consistent(one.ledger(), other.ledger()):
        return True
    logs = one.replica.journal, other.replica.journal
    first = max(log.first_index for log in logs) + 1  # The first entry may be a placeholder.
    last = min(node.replica.engine.commit_index for node in (one, other))
    return any(logs[0].get(index) != logs[1].get(index) for index in range(first, last + 1))


def have_all_reconnected(nodes):
    """True once each node has stopped permanently, or has admitted or refused all others."""
    left = [node for node in nodes if node.up or node.name not in node.evidence["excluded"]]
    return all(
        one.up
        and one.name not in one.rollback_detector.evidence.excluded
        and {other.name for other in left}
        <= {one.name, *one.replica.guard.linked, *one.rollback_detector.evidence.forked}
        for one in left
    )


def are_prefix_consistent(one, other):
    """True if one ledger begins with the other."""
    return one[: len(other)] == other[: len(one)]
