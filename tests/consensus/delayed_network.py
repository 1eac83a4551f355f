"""A scripted cluster with delayed replies, for tests of the pacing of replication."""

from collections import Counter, deque

from raftcluster.consensus.follower_pace import RACE_ENTRIES
from tests.simulation.scripted_cluster import GuardedCluster, Message

STEP_SECONDS = 0.00025
USUAL_STEPS = 4
"""The answers of a healthy follower take this many steps of the clock."""


class DelayedNetwork:
    """Runs a cluster that n1 leads in small steps of time, and delays the answers of each follower."""

    def __init__(self, size: int = 3) -> None:
        self.ids = [f"n{number}" for number in range(1, size + 1)]
        self.cluster = GuardedCluster(self.ids)
        self.cluster.elect("n1", self.ids[1:])
        self.cluster.run_rounds(self.ids, rounds=8)
        self.cluster.clock.reading_seconds = 0.0
        self.leader = self.cluster.nodes["n1"]
        self.delays = dict.fromkeys(self.ids[1:], USUAL_STEPS)
        """The messages of each follower take this many steps to the leader."""
        self.appends: Counter[str] = Counter()
        """Counts the appends with entries that each follower has been sent."""
        self._under_way: dict[str, deque[tuple[int, Message]]] = {follower: deque() for follower in self.delays}
        self._steps = 0

    def step(self) -> None:
        cluster = self.cluster
        cluster.heartbeat("n1", seconds=STEP_SECONDS)
        self._steps += 1
        for follower, under_way in self._under_way.items():
            self.appends[follower] += sum(bool(message.get("entries")) for message in cluster.queues["n1", follower])
            cluster.deliver_queued("n1", follower)
            cluster.tick(follower)
            under_way.extend((self._steps, message) for message in cluster.take_queued(follower, "n1"))
            while under_way and under_way[0][0] + self.delays[follower] <= self._steps:
                _, message = under_way.popleft()
                cluster.deliver(follower, "n1", message)
        assert cluster.errors == []

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_SECONDS)):
            self.step()

    def call(self, count: int, node: str = "n1") -> list[int]:
        """Make `count` calls at `node`, one after another, and return the steps that each has taken."""
        taken = []
        for _ in range(count):
            begun = self._steps
            number = self.cluster.propose(node)
            while number not in self.cluster.acknowledged:
                assert self._steps - begun < 1000
                self.step()
            taken.append(self._steps - begun)
        return taken

    def behind(self) -> list[str]:
        """Return the followers that lack an entry."""
        last_index = self.leader.journal.last_index
        return [node for node in self.ids if self.cluster.nodes[node].journal.last_index < last_index]

    def call_until_one_is_spared(self) -> None:
        self.call(4 * RACE_ENTRIES)
        if not self.behind():
            self.call(1)
        assert self.behind() == ["n3"]
