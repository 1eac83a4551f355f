"""Common pitfalls of embedding either work correctly or produce an explanatory warning or error."""

import asyncio
import multiprocessing

import pytest

from raftcluster import Rejected, Worker
from raftcluster.objects import Counter, Replicated, command
from raftcluster.testing import Cluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Tags(Replicated, name="tags"):
    @command
    def tag(self, name: str, tags: list[str] = []) -> list[str]:  # noqa: B006
        tags.append(name)
        return tags


def define_visits():
    class Visits(Counter, name="visits"): ...

    return Visits


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, Tags, define_visits(), mail=False, replay=False) as running:
        yield running


def test_mutable_default_argument_is_copied_for_each_command(cluster):
    for host in (cluster[0], cluster.worker(0)):
        assert Tags(host).tag("a") == ["a"]
        batch = Tags(host).tag.batch()
        batch.add("b")
        batch.add("c")
        assert batch.call() == [["b"], ["c"]]


def test_redefining_a_replicated_class_logs_a_warning(cluster, caplog):
    define_visits()(cluster[0])
    assert "Visits was defined again" in caplog.text


def test_replicated_object_cannot_be_sent_to_another_process(cluster):
    reader, writer = multiprocessing.Pipe()
    with reader, writer, pytest.raises(TypeError, match=r"make Tags\(Worker\(path\)\) there"):
        writer.send(Tags(cluster.worker(0)))


def test_worker_fails_open_when_the_node_is_unreachable(tmp_path):
    mail = {"sender": "j\udcfcrgen@example.net", "recipient": "b@example.org"}
    with Worker(tmp_path / "absent.sock", patience=0) as worker:
        verdict = worker.greylist.check(client="192.0.2.7", **mail)
        assert (verdict.action, verdict.degraded) == ("pass", True)
        with pytest.raises(Rejected):
            worker.greylist.check(client="no address", **mail)


@pytest.mark.parametrize("kind", ["node", "worker"])
def test_local_read_is_not_blocked_by_writes_waiting_for_a_quorum(kind):
    async def read_beside_changes(host):
        changes = [asyncio.create_task(host.notifications.apublish("info", "x", deadline=600)) for _ in range(40)]
        await asyncio.sleep(0)
        assert await asyncio.wait_for(host.config.aget("a/b", "unset"), 60) == "unset"
        await asyncio.to_thread(cluster.heal)
        await asyncio.gather(*changes)

    with Cluster(2, mail=False, replay=False) as cluster:
        cluster.partition([0], [1])
        asyncio.run(read_beside_changes(cluster[0] if kind == "node" else cluster.worker(0)))
