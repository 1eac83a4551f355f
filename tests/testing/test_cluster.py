"""`raftcluster.testing.Cluster` as applications use it, with the default deadlines and nothing patched."""

import itertools
import threading
from typing import Any

import pytest

from raftcluster import Migration, NodeHealth, Rejected, Unavailable, read_events
from raftcluster.cli.status_screen import listed_members, observers_line
from raftcluster.consensus.ports import Timing
from raftcluster.errors import Refusal
from raftcluster.objects import Replicated, Table, command, read
from raftcluster.server.web.metrics import scrape
from raftcluster.testing import Cluster, ReplicasDiffer
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = pytest.mark.slow

DAY = 86_400
CALLS = itertools.count()


class Notes(Replicated, name="notes"):
    texts = Table(str)
    numbers = Table(int)

    @command
    def write(self, key: str, text: str, ttl: float | None = None) -> float:
        self.texts.set(key, text, ttl=ttl)
        return self.now

    @command
    def count_calls(self) -> None:
        self.numbers.set("calls", next(CALLS))

    @command
    def answer_calls(self) -> int:
        return next(CALLS)

    @read
    def time(self) -> float:
        return self.now


class Unsteady:
    """Writes the value that it was made with."""

    name, schema, tables = "unsteady", 1, ("seen",)

    def __init__(self, value: bytes = b"usual") -> None:
        self._value = value

    def apply(self, command: Any, tables: Any, time: int) -> None:
        tables.put("seen", b"key", self._value)


def test_observers_can_write_but_do_not_count_toward_the_quorum() -> None:
    with Cluster(1, Notes, observers=2, mail=False, replay=False) as cluster:
        assert [each.status()["role"] for each in cluster] == ["leader", "observer", "observer"]
        Notes(cluster[1]).write("key", "from an observer")
        assert Notes(cluster[2]).texts.get("key") == "from an observer"
        receipts = cluster[0]._exclusions.rollback_detector.evidence.receipts
        assert not any(receipts.values()), "receipts would grow with the square of the members"
        cluster.kill(1)
        cluster.partition([2])
        assert cluster.leader() == 0
        Notes(cluster[0]).write("key", "without observers")
        status = cluster[0].status()
        assert observers_line(status) == "0 of 2 linked"
        assert [row["name"] for row in listed_members(status)] == ["mx0"]
        assert NodeHealth.from_status(status).performance["observers"] == 2
        metrics = scrape(backend_of(cluster[0]), status).decode()
        assert 'raftcluster_member_is_observer{cluster="test",member="mx2",node="mx0"} 1' in metrics
        assert 'raftcluster_ready{cluster="test",node="mx0"} 1' in metrics


def test_majority_stays_available_when_the_leader_is_killed_stopped_or_partitioned() -> None:
    threads = {*threading.enumerate()}
    with Cluster(3, Notes) as cluster:
        assert [len(each.status()["voters"]) for each in cluster] == [3, 3, 3]
        worker = cluster.worker(first := cluster.leader())
        for fault, last_event in ((cluster.kill, False), (cluster.stop, True)):
            fault(leader := cluster.leader())
            assert (list(read_events(cluster.path(leader)))[-1]["event"] == "node-stopped") == last_event
            assert len(cluster) == 3
            assert len(list(cluster)) == 2
            Notes(cluster[(leader + 1) % 3]).write("fault", fault.__name__)
            assert Notes(cluster.start(leader), consistency="local").texts.get("fault") == fault.__name__
        assert worker.name == f"mx{first}"
        assert Notes(worker).texts.get("fault") == "stop"

        cluster.partition([leader := cluster.leader()])
        assert cluster.leader() != leader
        Notes(cluster[(leader + 1) % 3]).write("fault", "partition")
        with pytest.raises(Unavailable):
            Notes(cluster[leader], deadline=0.2).texts.get("fault")
        assert Notes(cluster[leader], consistency="local").texts.get("fault") == "stop"
        cluster.heal()
        assert Notes(cluster[leader], consistency="local").texts.get("fault") == "partition"

        cluster.partition([0], [1], [2])
        with pytest.raises(Unavailable, match="no majority"):
            cluster.leader()
    assert not cluster.path(0).parent.exists()
    eventually(lambda: {*threading.enumerate()} <= threads, 30, "all threads have ended")


@pytest.mark.nightly
def test_advancing_the_clock_affects_running_and_stopped_nodes() -> None:
    with Cluster(3, Notes) as cluster:
        began = Notes(cluster[0]).write("short", "lived", ttl=DAY)
        cluster.stop(2)
        cluster.advance(DAY - 600)
        assert Notes(cluster[1]).texts.get("short") == "lived"
        cluster.advance(600)
        cluster.start(2)
        assert [Notes(each, consistency="local").texts.get("short") for each in cluster] == [None] * 3
        for number in range(3):
            cluster.kill(number)
        cluster.advance(29 * DAY)
        for number in range(3):
            cluster.start(number)
        times = [Notes(cluster[0]).write("a", "b"), *(Notes(each).time() for each in cluster)]
        assert all(30 * DAY <= each - began < 30 * DAY + 600 for each in times)

        cluster.advance(365 * DAY)  # Certificates are renewed.
        Notes(cluster[1]).write("a", "c")
        assert not [code for each in cluster for code in each.status()["alarms"] if "cl" in code or "cert" in code]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("verb", "finding"),
    [("count_calls", "table 'numbers' of machine 'notes', on mx0, mx1"), ("answer_calls", "the results of commands")],
)
def test_nondeterministic_command_is_detected_even_without_a_quorum(verb: str, finding: str) -> None:
    cluster = Cluster(2, Notes)
    getattr(Notes(cluster[0]), verb)()
    cluster.stop(1)
    with pytest.raises(ReplicasDiffer, match=finding) as raised, cluster:
        pass
    assert "texts" not in str(raised.value)


def test_cluster_raises_an_error_when_a_replica_diverges() -> None:
    cluster = Cluster(3, Unsteady, timing=Timing(compare=0.02))
    with pytest.raises(ReplicasDiffer, match=r"table 'seen' of machine 'unsteady'.*\n.*mx2 has tables"), cluster:  # noqa: PT012
        cluster.stop(2)
        node = cluster.start(2, Unsteady(b"other"))
        cluster[0].propose("unsteady", None)
        eventually(lambda: node.failure, 60, "mx2 is excluded")


def test_cluster_rejects_invalid_arguments() -> None:
    with Cluster(1, Notes) as cluster:
        for mistake, text in (
            (lambda: Cluster(Notes), "number of nodes"),
            (lambda: cluster[1], "from 0 to 0"),
            (lambda: cluster.start(0), r"stop\(0\) first"),
            (lambda: cluster.partition(0), "lists of numbers"),
            (lambda: cluster.partition([0], [0]), "only once"),
            (lambda: cluster.advance(-1), "0 or more"),
        ):
            with pytest.raises(Rejected, match=text):
                mistake()
        cluster.stop(0)
        with pytest.raises(Rejected, match=r"start\(0\)"):
            cluster[0]
        with pytest.raises(Refusal, match="notes"):
            cluster.start(0, Unsteady)
        assert "unsteady" in cluster.start(0, Notes, Migration(new=Unsteady())).schemas()


def test_consistency_check_on_exit_does_not_mask_an_exception() -> None:
    with pytest.raises(KeyError), Cluster(2, Notes) as cluster:  # noqa: PT012
        Notes(cluster[0]).count_calls()
        raise KeyError
