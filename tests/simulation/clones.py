"""Runs in which a copy of a member's disk runs beside its original, and gets links that the original has lost.

The mesh refuses a copy while its original answers. That needs sockets and threads, so `./run chaos --only clone` tests
it; here a peer simply links with one of the two at a time. These runs test the rest, which is the job of the rollback
detector: the original is cut off from some peers, and the copy takes its place there. The other members stay connected,
and in the end:

* each change at them has succeeded within the time that the rule of progress allows;
* they have all that was acknowledged, in one order, and none of them is excluded;
* the copy has stopped, and all of them name the member. Its original stops too, because no peer can tell which of the
  two is the copy.

In `clone_recent` the copy lacks nothing, so no receipt can tell it from a member that has moved, and the last rule does
not hold. While both run, the member has two votes, and two majorities may decide. Then the members that differ must
stay apart and say so; such runs are counted as `forks`. Without a fork the first two rules hold.
"""

from itertools import combinations

from tests.simulation import progress
from tests.simulation.light_cluster import LightCluster, LightNode
from tests.simulation.rollbacks import PATIENCE, RECEIPT_SECONDS, are_prefix_consistent, copy_disk
from tests.simulation.scheduler import Scheduler

PROFILES = ("clone", "clone_recent")


def run(profile: str, scheduler: Scheduler, disabled) -> list[str]:
    """Run one seed, and return its violations."""
    random, is_recent = scheduler.random, profile == "clone_recent"
    cluster = LightCluster(scheduler, random.choice((3, 3, 5)), random.choice((0, 2, 256)), disabled)
    network, members = cluster.network, list(cluster.nodes.values())

    # Start the cluster, and build some history.
    for node in members:
        node.start()
    if not all(cluster.write(PATIENCE) for _ in range(random.randint(1, 3))):
        return ["liveness: nothing is acknowledged before the copy"]
    cluster.wait(RECEIPT_SECONDS if is_recent else 0)

    # Copy one member's disk.
    leaders = [node for node in members if node.replica.engine.is_leader]
    original = random.choice(leaders if leaders and scheduler.chance(0.5) else members)
    others = [node for node in members if node is not original]
    copy = cluster.nodes["copy"] = LightNode("copy", cluster, original.id)
    copy.image, copy.evidence = copy_disk(original)
    found = []

    def write_some(most):
        for _ in range(random.randint(1, most)):
            if not cluster.write(progress.SECONDS, others):
                found.append(f"progress: a change has no result after {progress.SECONDS} s")

    def admits(one, other):
        ends = {one, other} & {original.name, copy.name}
        if len(ends) != 1:
            return not ends
        (peer,), (rival,) = {one, other} - ends, {original.name, copy.name} - ends
        return not network.is_connected(peer, rival)

    # Let the copy become outdated.
    if not is_recent:
        write_some(4)
        cluster.wait(RECEIPT_SECONDS)

    # Start the copy, and cut the original off from some peers so that the copy takes its place there.
    network.admits = admits
    scheduler.counts["clones"] += 1
    copy.start()
    for peer in random.sample(others, random.randint(1, len(others))):
        network.block(peer.name, original.name)
        network.block(original.name, peer.name)
        if is_recent:
            network.drop(peer.name, original.name)
    cluster.wait(2.0 if is_recent else 0)

    # Write through the other members, and through the original and its copy. Then heal the partition.
    end = scheduler.time + 8.0
    while scheduler.time < end and not found:
        write_some(2)
        cluster.write(0.3, [original, copy])
        cluster.wait(random.uniform(0, 0.5))
    network.unblock()

    def unnoticed():
        running = [f"unnoticed: {node.name} runs" for node in (original, copy) if node.up]
        unaware = [node for node in others if original.id not in node.rollback_detector.evidence.excluded]
        return running + [f"unnoticed: {node.name} does not know" for node in unaware]

    # An outdated copy must be detected.
    if not is_recent:
        cluster.wait(PATIENCE, lambda: not unnoticed())
        found += unnoticed()

    # The other members must agree and have all acknowledged commands, unless they report a fork.
    write_some(1)
    cluster.wait(PATIENCE, lambda: all({*cluster.acknowledged} <= {*node.ledger()} for node in others))
    forks = [
        (one, other) for one, other in combinations(others, 2) if other.id in one.rollback_detector.evidence.forked
    ]
    silent = [
        f"silent difference: {one.name} has {one.ledger()}, {other.name} {other.ledger()}"
        for one, other in combinations(others, 2)
        if (one, other) not in forks and not are_prefix_consistent(one.ledger(), other.ledger())
    ]
    if is_recent and forks:
        scheduler.counts["forks"] += 1
        return silent
    for node in others:
        if lost := {*cluster.acknowledged} - {*node.ledger()}:
            found.append(f"lost: {node.name} lacks {sorted(lost)}")
        if innocent := {*node.rollback_detector.evidence.excluded, *node.rollback_detector.evidence.forked} - {
            original.id
        }:
            found.append(f"false alarm: {node.name} stays apart from {sorted(innocent)}")
    return found + silent
