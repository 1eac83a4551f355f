"""Three `raftcluster serve` processes under load, their failures, and what their alarm command announces."""

import itertools
import subprocess
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress

from raftcluster import NodeHealth, read_events
from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import SECONDS, Served, ServedCluster, program

CONNECTIONS = 10
"""To each node, so that slow answers do not end the load."""


class Announcing(Served):
    def command(self):
        line = f'echo "$(date +%s.%N) $ALARM_STATE $ALARM_CODE $ALARM_SUBJECT" >>{self.directory.parent}/announced'
        return [*super().command(), "--nameserver", "none", "--alarm-command", line]


@contextmanager
def running(folder, volume, rate):
    """A campaign with at most `rate` checks a second. `volume(path)` makes a node's file system."""
    with ExitStack() as stack:
        volumes = {name: stack.enter_context(closing(volume(folder / name))) for name in ("mx1", "mx2", "mx3")}
        cluster = stack.enter_context(ServedCluster(folder, 3, Announcing))
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled, SECONDS, "one generation")
        campaign = Campaign(folder, cluster, volumes)
        stack.callback(campaign.ended.set)
        if rate:
            for node in cluster.nodes * CONNECTIONS:
                threading.Thread(target=campaign.load, args=(node, 3 * CONNECTIONS / rate), daemon=True).start()
        yield campaign


class Campaign:
    def __init__(self, folder, cluster, volumes):
        self.file, self.cluster, self.volumes = folder / "announced", cluster, volumes
        self.file.touch()
        self.expected = set()
        self.checks = itertools.count()
        self.undecided = {node: [] for node in cluster.nodes}
        """The times at which a new sender has passed."""
        self.ended = threading.Event()

    def announced(self):
        lines = (line.partition(" ") for line in self.file.read_text().splitlines())
        return [(float(at), text) for at, _, text in lines]

    def unexpected(self):
        return [each for each in self.announced() if each not in self.expected]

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
                    if not self.is_decided(node, client):
                        self.undecided[node].append(time.time())

    def is_decided(self, node, client):
        """Check a new sender."""
        number = next(self.checks)
        sender = f"a@{node.name}-{number}.example"
        return "DEFER" in client.ask(sender=sender, recipient=f"{node.name}-{number}@example.org").upper()

    def fail(self, chance):
        """Kill, stop or pause a node; the seconds until its alarm, and from its return until the end."""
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
        return {"announced": raised, "ended": ended}

    def freeze(self, node):
        """Freeze a node's file system, and return two times in seconds.

        The first runs until the last check that another node has not decided, and the second until all nodes have the
        alarm.
        """
        role, others = node.client.status()["role"], [each for each in self.cluster.nodes if each is not node]
        with self.volumes[node.name].frozen():
            frozen = time.time()
            self.wait_for(f"raised storage {node.name}", frozen)
            for each in self.cluster.nodes:
                eventually(
                    lambda each=each: f"the disk of {node.name} is not responding" in str(health(each)),
                    SECONDS,
                    each.name,
                )
            announced = time.time() - frozen
            for each in others:
                with PolicyClient(each.policy) as client:
                    while not self.is_decided(each, client):
                        self.undecided[each].append(time.time())
                        assert time.time() < frozen + SECONDS, f"{each.name} does not decide"
            command = [*program(), "-C", str(node.directory), "health"]
            line = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS).stdout
            assert line.startswith("RAFTCLUSTER CRITICAL"), line
            assert f"the disk of {node.name} is not responding" in line, line
            with PolicyClient(node.policy) as client:
                self.is_decided(node, client)  # It answers, one way or the other.
            decided = max([frozen, *(at for each in others for at in self.undecided[each])]) - frozen
        thawed = time.time()
        ended = self.wait_for(f"ended storage {node.name}", frozen) - thawed
        times = {"decided again": decided, "announced": announced, "ended": ended}
        print(f"freeze {node.name} ({role}):", ", ".join(f"{k} after {v:.1f} s" for k, v in times.items()), flush=True)
        return times


def health(node):
    return NodeHealth.from_status(node.client.status())
