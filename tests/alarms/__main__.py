"""Alarms of three `raftcluster serve` processes under load: `./run alarms [--failures N | --quiet MINUTES] [--seed N]`.

Each failure kills, stops or freezes a random member. The times run from the signal, and from the member's return (its event
`node-started`, or SIGCONT), until the alarm command has run. Any other run of that command is a false alarm.
"""

import argparse
import random
import statistics
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

from raftcluster import read_events
from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import SECONDS, Cluster, Served

TARGET_SECONDS = 10.0


class Announcing(Served):
    def command(self):
        line = f'echo "$(date +%s.%N) $ALARM_STATE $ALARM_CODE $ALARM_SUBJECT" >>{self.directory.parent}/announced'
        return [*super().command(), "--nameserver", "none", "--alarm-command", line]


class Campaign:
    def __init__(self, folder, cluster):
        self.file, self.cluster = folder / "announced", cluster
        self.file.touch()
        self.expected = set()
        self.checks = dict.fromkeys(cluster.nodes, 0)
        self.ended = threading.Event()

    def announced(self):
        return [
            (float(at), text) for at, _, text in (line.partition(" ") for line in self.file.read_text().splitlines())
        ]

    def wait_for(self, text, since):
        found = eventually(
            lambda: [each for each in self.announced() if each[0] > since and each[1] == text], SECONDS, text
        )
        self.expected.add(found[0])
        return found[0][0]

    def load(self, node, pause):
        while not self.ended.wait(0.5):
            with suppress(OSError, EOFError, AssertionError), PolicyClient(node.policy) as client:
                while not self.ended.wait(pause):
                    client.ask(recipient=f"{node.name}-{self.checks[node]}@example.org")
                    self.checks[node] += 1

    def fail(self, chance):
        node, how = chance.choice(self.cluster.nodes), chance.choice(["kill", "stop", "pause"])
        role, failed = node.client.status()["role"], time.time()
        getattr(node, how)()
        raised = self.wait_for(f"raised member-down {node.name}", failed) - failed
        self.ended.wait(chance.random())
        back = time.time()
        if how == "pause":
            node.resume()
        else:
            node.start()
            back = max(each["time"] for each in read_events(node.directory) if each["event"] == "node-started")
        ended = self.wait_for(f"ended member-down {node.name}", failed) - back
        print(f"{how} {node.name} ({role}): announced after {raised:.1f} s, ended after {ended:.1f} s", flush=True)
        self.ended.wait(chance.random())
        return raised, ended


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--failures", type=int, default=50)
    parser.add_argument("--quiet", type=float, default=0, metavar="MINUTES", help="load without failures")
    parser.add_argument("--rate", type=float, default=300, help="checks a second, at most")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    given = parser.parse_args()
    print(f"seed {given.seed}", flush=True)
    chance = random.Random(given.seed)
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), 3, Announcing) as cluster:
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled, SECONDS, "one generation")
        campaign = Campaign(Path(folder), cluster)
        for node in cluster.nodes:
            threading.Thread(target=campaign.load, args=(node, 3 / given.rate), daemon=True).start()
        times = [] if given.quiet else [campaign.fail(chance) for _ in range(given.failures)]
        campaign.ended.wait(60 * given.quiet or TARGET_SECONDS)
        campaign.ended.set()
        false = [each for each in campaign.announced() if each not in campaign.expected]
        if given.quiet:
            events = [each for node in cluster.nodes for each in read_events(node.directory)]
            false += [(each["time"], each["message"]) for each in events if each["event"] == "alarm-raised"]
    for name, seconds in zip(("announced", "ended"), zip(*times, strict=True), strict=False):
        met = sum(each <= TARGET_SECONDS for each in seconds)
        print(
            f"{name}: {met} of {len(seconds)} in time, median {statistics.median(seconds):.1f} s, at most {max(seconds):.1f} s"
        )
    print(f"{sum(campaign.checks.values())} checks, {len(false)} false or repeated announcements", *false, sep="\n")
    sys.exit(bool(false) or any(max(each) > TARGET_SECONDS for each in times))


if __name__ == "__main__":
    main()
