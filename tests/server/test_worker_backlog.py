"""Mail log entries and counts that a worker queues while its node is unreachable are delivered later, exactly once."""

import os
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from raftcluster import Mail, Rejected, Worker, WorkerServer
from raftcluster.calls import node_client
from raftcluster.calls.node_client import WorkerBacklog
from raftcluster.internal import limits
from raftcluster.internal.system import forks
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.testing import Cluster
from tests.server.paused_server import paused
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.fixture
def node(real_nodes):
    with Cluster(1, replay=False) as cluster:
        yield cluster[0]


@pytest.fixture
def worker(tmp_path, monkeypatch):
    monkeypatch.setattr(node_client, "FLUSH_SECONDS", 60)
    monkeypatch.setattr(node_client, "FLUSH_ANSWER_SECONDS", 60)
    with Worker(tmp_path / "w", patience=0) as worker:
        yield worker


@contextmanager
def serving(node, worker):
    with closing(WorkerServer(node, worker.path)) as server:
        server.start()
        yield server


def wait_until_delivered(worker):
    eventually(lambda: WorkerBacklog.of(worker._client.connection())._thread is None)


def write(worker, count):
    for number in range(count):
        worker.maillog.write("antispam", "Deleted", subject=str(number))


def logged(node):
    assert node.maillog.flush(60)
    return Counter(int(entry.subject) for entry in node.maillog.read() if entry.action == "Deleted")


def greylist_of(node):
    return next(each for each in node._extensions if isinstance(each, GreylistExtension))


def metric(node, name):
    return next(each.values for each in greylist_of(node).metrics() if each.name == name)


@pytest.mark.slow
def test_pausing_the_node_does_not_lose_or_duplicate_mail_log_entries(node, worker, monkeypatch):
    with serving(node, worker) as server:
        eventually(lambda: worker.config.keys() == [])
        with paused(server), monkeypatch.context() as hurried:
            hurried.setattr(limits, "CALL_SECONDS", 0.2)
            write(worker, 100)
        wait_until_delivered(worker)
        eventually(lambda: len(logged(node)) == 100)
    assert logged(node) == Counter(range(100))
    assert node.maillog.status()["dropped"] == 0


def test_entries_dropped_from_a_full_backlog_are_counted(node, worker, monkeypatch):
    monkeypatch.setattr(node_client, "BACKLOG_CALLS", 10)
    write(worker, 25)
    with serving(node, worker):
        wait_until_delivered(worker)
    assert logged(node) == Counter(range(10))
    assert [entry.lost for entry in node.maillog.read() if entry.action == "Dropped"] == [15]
    assert node.maillog.status()["dropped"] == 15


def test_log_entry_written_in_a_callback_reaches_the_node(node, worker):
    written = threading.Event()
    worker.greylist.submit(lambda *_: (write(worker, 1), written.set()), **MAIL)
    assert written.wait(60)
    eventually(
        lambda: any(
            each.call.name == "maillog.write" for each in WorkerBacklog.of(worker._client.connection())._calls.copy()
        )
    )
    with serving(node, worker):
        wait_until_delivered(worker)
    assert logged(node) == Counter([0])


def test_new_worker_sends_log_entries_left_by_a_closed_worker(node, worker):
    write(worker, 5)
    worker.close()
    assert [each for each in threading.enumerate() if each.name == "raftcluster-backlog"] == []
    with serving(node, worker), Worker(worker.path) as later:
        later.about()
        wait_until_delivered(later)
    assert logged(node) == Counter(range(5))


def test_worker_flushes_its_backlog_on_close(node, worker, monkeypatch):
    monkeypatch.setattr(node_client, "retry_pauses", lambda: iter([60] * 10))
    write(worker, 5)
    with serving(node, worker):
        worker.close()
    assert logged(node) == Counter(range(5))


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_does_not_inherit_the_backlog(worker):
    write(worker, 5)
    backlog = WorkerBacklog.of(worker._client.connection())
    if (child := os.fork()) == 0:
        forks.notice()
        os._exit(len(backlog._calls))
    assert os.waitpid(child, 0)[1] == 0
    assert len(backlog._calls) == 5


def test_metrics_include_checks_made_while_the_worker_was_disconnected(node, worker):
    worker.greylist.check(**MAIL)
    worker.greylist.check_many([Mail(**MAIL), Mail(**MAIL), Mail(**MAIL, authenticated=True)])
    with serving(node, worker):
        wait_until_delivered(worker)
    assert metric(node, "degraded_checks_total") == 3
    assert metric(node, "checks_total")["pass", "not-running"] == 3
    assert metric(node, "checks_total")["pass", "authenticated"] == 1
    assert node._extensions.check_counts().degraded == 3


def test_checks_made_while_the_node_was_down_do_not_trigger_alarms(worker):
    worker.greylist.check_many([Mail(**MAIL)] * 50)
    eventually(lambda: WorkerBacklog.of(worker._client.connection())._calls)
    with Cluster(1, replay=False) as cluster, serving(cluster[0], worker):
        wait_until_delivered(worker)
        assert metric(cluster[0], "degraded_checks_total") == 50
        assert cluster[0]._extensions.check_counts().degraded == 0


def test_statistics_sent_twice_by_a_worker_are_counted_once(node, worker):
    reports = {"greylist.count_undecided": [["pass", "unheard-of", True, 7]], "maillog.count_dropped": [[7]]}
    with serving(node, worker), Worker(worker.path, timeout=60) as patient:
        for call, counts in [*reports.items()] * 2:
            patient._client.request(call, {"counts": counts, "since": time.time()}, bytes(16))
    assert metric(node, "checks_total")["pass", "unavailable"] == 7
    assert node.maillog.status()["dropped"] == 7


def test_malformed_worker_report_is_rejected(node, worker):
    with serving(node, worker), Worker(worker.path, timeout=60) as patient:
        for call in ("greylist.count_undecided", "maillog.count_dropped"):
            for counts in (None, [[-1]], [["pass", "unavailable", True, -1]], [["other", "unavailable", True, 1]]):
                with pytest.raises(Rejected, match="counts"):
                    patient.call(call, counts=counts, since=0.0)
        with pytest.raises(TypeError, match="colour"):
            patient.maillog.write("antispam", "Deleted", colour="red")
