"""Small clusters of real processes: one node that grows under load, two nodes, and four nodes.

The tests check what docs/cluster/members.md says about clusters of these sizes.

No sender waits long enough to pass, so every decision of the cluster is a deferral, with another status than
one by `on_unavailable`.
"""

import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from raftcluster.errors import RaftclusterError
from tests.support.helpers import eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import SECONDS, Served, ServedCluster, retried

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

DECIDED = "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in "
UNDECIDED = {"pass": "DUNNO", "defer": "DEFER_IF_PERMIT 4.3.0 "}
"""The answer without a quorum, for each value of `on_unavailable`."""
CLIENT, RECIPIENT = "192.0.2.7", "box@example.org"
TRIPLETS = 20  # few, so that records are counted up again and again, by all nodes
PAUSE_SECONDS = 0.01
STEADY = 100  # This many further decisions for each client count as progress.


def sender_of(triplet: int) -> str:
    return f"t{triplet}x@sender.example"


class LoadClient(threading.Thread):
    """A thread that asks one node again and again, until `end` is called or the node is gone.

    Each check is in an SMTP transaction of its own.
    """

    def __init__(self, node: Served, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self.node = node
        self.decided: dict[str, int] = {}
        """The triplets of the acknowledged checks, by instance."""
        self.open: dict[str, int] = {}
        """The triplets of the checks with an unknown outcome, by instance."""
        self.unexpected: list[str] = []
        """Answers that match neither `DECIDED` nor `UNDECIDED`."""
        self._ending = threading.Event()

    def run(self) -> None:
        with suppress(OSError, EOFError), PolicyClient(self.node.policy) as client:
            number = 0
            while not self._ending.wait(PAUSE_SECONDS):
                number += 1
                instance = f"{self.name}.{number}"
                self.open[instance] = number % TRIPLETS
                self._ask(client, instance)

    def _ask(self, client: PolicyClient, instance: str) -> None:
        triplet = self.open[instance]
        action = client.ask(client_address=CLIENT, sender=sender_of(triplet), recipient=RECIPIENT, instance=instance)
        if action.startswith(DECIDED):
            self.decided[instance] = self.open.pop(instance)
        elif not action.startswith(tuple(UNDECIDED.values())):
            self.unexpected.append(action)

    def end(self) -> None:
        self._ending.set()
        self.join()

    def finish(self) -> int:
        """Repeat the checks with an unknown outcome until all are decided, and return their number."""
        self.end()
        count = len(self.open)
        with PolicyClient(self.node.policy) as client:
            for instance in list(self.open):
                eventually(lambda asked=instance: self._again(client, asked), SECONDS, f"{instance} is decided")  # type: ignore[misc]
        return count

    def _again(self, client: PolicyClient, instance: str) -> bool:
        self._ask(client, instance)
        return instance not in self.open


class Load:
    """The clients that load the nodes, and the assertions about their answers."""

    def __init__(self) -> None:
        self.load_clients: list[LoadClient] = []

    def add(self, node: Served) -> None:
        load_client = LoadClient(node, f"{node.name}.{len(self.load_clients)}")
        self.load_clients.append(load_client)
        load_client.start()

    def wait_for_progress(self, *nodes: Served) -> None:
        """Wait until each running client, or each one at `nodes`, has had `STEADY` more decisions."""
        load_clients = [each for each in self.load_clients if each.is_alive() and (not nodes or each.node in nodes)]
        assert load_clients, "somebody asks"
        before = [len(each.decided) for each in load_clients]
        eventually(
            lambda: all(len(each.decided) >= was + STEADY for each, was in zip(load_clients, before, strict=True)),
            2 * SECONDS,
            "the cluster goes on deciding",
        )

    def check(self, nodes: Sequence[Served]) -> None:
        """Assert that every acknowledged check is counted, and none twice.

        Then repeat the unanswered checks, and assert that all nodes have counted each check exactly once.
        """
        for load_client in self.load_clients:
            load_client.end()
        acknowledged = Counter(triplet for load_client in self.load_clients for triplet in load_client.decided.values())
        asked = acknowledged + Counter(
            triplet for load_client in self.load_clients for triplet in load_client.open.values()
        )
        retried(lambda: nodes[0].client.config.get("a/key", consistency="linearizable"), "it has applied all of them")
        found = counts(nodes[0])
        for triplet in range(TRIPLETS):
            assert acknowledged[triplet] <= found[triplet], f"{triplet}: an acknowledged check is lost"
            assert found[triplet] <= asked[triplet], f"{triplet}: a check was carried out twice"
        again = sum(load_client.finish() for load_client in self.load_clients)
        print(f"{acknowledged.total()} checks acknowledged, {again} asked again")
        for node in nodes:
            eventually(lambda at=node: counts(at) == asked, SECONDS, f"{node.name} has counted each check once")  # type: ignore[misc]
        assert [load_client.unexpected for load_client in self.load_clients] == [[] for _ in self.load_clients]


def set_long_delay(cluster: ServedCluster) -> None:
    """Set a delay so long that no sender passes during a test, however slow the machine is."""
    retried(lambda: cluster.nodes[0].client.greylist.configure({"delay": 3600}), "the delay")


def counts(node: Served) -> Counter[int]:
    """How many checks each triplet's record has counted."""
    found: Counter[int] = Counter()
    for triplet in range(TRIPLETS):
        explained = node.client.greylist.explain(CLIENT, sender_of(triplet), RECIPIENT)
        found[triplet] = sum(int(row["deferred"]) + int(row["passed"]) for row in explained["seen_by"])
    return +found


def logged_errors(cluster: ServedCluster) -> list[str]:
    """Return the nodes' log lines that are more severe than a warning."""
    signs = (" ERROR ", " CRITICAL ", "Traceback")
    return [line for node in cluster.nodes for line in node.log().splitlines() if any(sign in line for sign in signs)]


def check_new_sender(node: Served, name: str) -> str:
    """Return the policy server's action for a new sender."""
    with PolicyClient(node.policy) as client:
        return client.ask(client_address=CLIENT, sender=f"{name}@stranger.example", recipient=RECIPIENT, instance=name)


def has_record(node: Served, name: str) -> bool:
    """Return whether this node has applied a check for the sender `name`."""
    return bool(node.client.greylist.explain(CLIENT, f"{name}@stranger.example", RECIPIENT)["seen_by"])


@pytest.fixture
def load() -> Iterator[Load]:
    made = Load()
    yield made
    for load_client in made.load_clients:
        load_client.end()


def test_cluster_grows_from_one_to_three_nodes_under_load(tmp_path: Path, load: Load) -> None:
    with ServedCluster(tmp_path, 3) as cluster:
        set_long_delay(cluster)
        for _ in range(2):
            load.add(cluster.nodes[0])
        load.wait_for_progress()
        for size in (2, 3):
            node = cluster.grow()
            assert len(cluster.voters()) == size
            load.add(node)
            load.wait_for_progress()
        load.check(cluster.nodes)
        assert logged_errors(cluster) == []


@pytest.mark.parametrize(("leads", "on_unavailable"), [(True, "pass"), (False, "defer")])
def test_two_node_cluster_loses_no_data_when_one_node_crashes(
    tmp_path: Path, load: Load, leads: bool, on_unavailable: str
) -> None:
    with ServedCluster(tmp_path, 2) as cluster:
        set_long_delay(cluster)
        cluster.grow()
        for node in cluster.nodes:
            load.add(node)
        load.wait_for_progress()
        retried(lambda: cluster.nodes[0].client.greylist.configure({"on_unavailable": on_unavailable}), "the setting")
        eventually(cluster.settings_agree, SECONDS, "both know the setting")
        leader = cluster.leader()
        gone = leader if leads else next(node for node in cluster.nodes if node is not leader)
        survivor = next(node for node in cluster.nodes if node is not gone)
        gone.kill()
        actions = [check_new_sender(survivor, f"early{number}x") for number in range(3)]
        assert all(action.startswith(UNDECIDED[on_unavailable]) for action in actions), actions
        assert not any(has_record(survivor, f"early{number}x") for number in range(3))
        with pytest.raises(RaftclusterError):
            survivor.client.config.set("a/key", 1, deadline=1.0)

        gone.start()
        load.add(gone)
        load.wait_for_progress()
        load.check(cluster.nodes)
        assert logged_errors(cluster) == []


def test_four_node_cluster_tolerates_one_failure_but_not_two(tmp_path: Path, load: Load) -> None:
    with ServedCluster(tmp_path, 4) as cluster:
        set_long_delay(cluster)
        while len(cluster.nodes) < 4:
            cluster.grow()
        for node in cluster.nodes:
            load.add(node)
        load.wait_for_progress()
        first = cluster.leader()
        first.kill()
        rest = [node for node in cluster.nodes if node is not first]
        load.wait_for_progress(*rest)

        second = rest[0]
        second.kill()
        left = rest[1:]
        for node in left:
            assert check_new_sender(node, f"lonely-{node.name}-x") == UNDECIDED["pass"]
            assert not has_record(node, f"lonely-{node.name}-x")

        second.start()
        load.wait_for_progress(*left)
        first.start()
        for node in (first, second):
            load.add(node)
        load.wait_for_progress()
        load.check(cluster.nodes)
        assert logged_errors(cluster) == []
