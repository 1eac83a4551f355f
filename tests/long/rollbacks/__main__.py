"""Rollbacks of random subsets of three `raftcluster serve` processes.

    python -m tests.long.rollbacks [--rounds N] [--seed N]

Each round starts from a copy of one stopped cluster, which is also the snapshot. The program prints the time from the
start of the last node (its event `node-started`, which precedes every link) until all nodes have recorded each
exclusion.
"""

import argparse
import random
import shutil
import tempfile
from pathlib import Path

from raftcluster import Excluded, read_events
from tests.support.helpers import eventually
from tests.support.served import SECONDS, ServedCluster, retried


def put_back(node):
    shutil.rmtree(node.directory)
    shutil.copytree(node.directory.with_suffix(".copy"), node.directory)


def times_of(node, event):
    return [record["time"] for record in read_events(node.directory) if record["event"] == event]


def change(node, value, times):
    for number in range(times):
        retried(lambda key=f"a/b{number}": node.client.config.set(key, value), "a change")


def one_round(cluster, chance):
    for node in cluster.nodes:
        put_back(node)
        node.launch()
    eventually(cluster.settled, SECONDS, "a leader")
    victims = chance.sample(cluster.nodes, chance.randint(1, 2))
    others = [node for node in cluster.nodes if node not in victims]
    change(others[0], "kept", chance.randint(1, 8))
    eventually(cluster.settled, SECONDS, "all have the changes")
    away = others if chance.random() < 0.5 else []
    for node in victims + away:
        node.stop()
    for node in victims:
        put_back(node)
        node.launch()
    if away and len(victims) == 2:
        change(victims[0], "second history", chance.randint(1, 8))
    for node in away:
        node.launch()

    assert [node.child.process.wait(SECONDS) for node in victims] == [Excluded.exit_code] * len(victims)
    eventually(lambda: all(len(times_of(n, "member-excluded")) == len(victims) for n in others), SECONDS, "events")
    for node in others:
        alarm = retried(node.client.status, "status")["alarms"]["rolled-back"]
        assert all(victim.name in alarm for victim in victims)
        assert node.client.config.get("a/b0") == "kept"
    for node in cluster.nodes:
        node.stop()
    started, noticed = (max(times_of(n, e)[-1] for n in cluster.nodes) for e in ("node-started", "member-excluded"))
    names = ", ".join(node.name for node in victims)
    print(f"{names} put back, the others {'stopped' if away else 'running'}: {noticed - started:.2f} s", flush=True)
    return noticed - started


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    given = parser.parse_args()
    print(f"seed {given.seed}")
    with tempfile.TemporaryDirectory() as folder, ServedCluster(Path(folder), 3) as cluster:
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled, SECONDS, "one generation")
        for node in cluster.nodes:
            node.stop()
            shutil.copytree(node.directory, node.directory.with_suffix(".copy"))
        chance = random.Random(given.seed)
        slowest = max(one_round(cluster, chance) for _ in range(given.rounds))
    print(f"all {given.rounds} noticed, the slowest after {slowest:.2f} s")


if __name__ == "__main__":
    main()
