"""A worker outlives its node's cluster. Nothing that it learned there may give a wrong answer in the next one."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Annotated

import msgspec
import pytest

import raftcluster
from raftcluster import Node, OutcomeUnknown, Rejected, RevisionMismatch, Worker, WorkerServer
from raftcluster.mail.greylist.lists.remote import RemoteFileStore
from raftcluster.objects import Dict, FellBehind
from raftcluster.server.call_server import CallServer
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Settings(msgspec.Struct):
    per_hour: Annotated[int, msgspec.Meta(gt=0)] = 100


class Notes(Dict[str, str], name="notes"): ...


class Host:
    """A host whose worker socket stays at one path while its node changes."""

    def __init__(self, folder):
        self.path = folder / "data"
        self.backup = folder / "empty.backup"
        self.socket = folder / "workers.sock"
        self.running = ExitStack()

    def start(self):
        self.node = self.running.enter_context(Node.open(self.path, machines=[Notes()], nameservers="none"))

    def serve(self):
        server = WorkerServer(self.node, self.socket)
        server.start()
        self.running.callback(server.close)

    def change(self, way):
        """Start the node again, without its worker socket yet."""
        if way == "same data":
            self.backup = self.backup.with_name("latest.backup")
            self.node.backup(self.backup)
        self.running.close()
        listen = ("127.0.0.1", *free_ports(1))
        if way != "restart":
            shutil.rmtree(self.path, ignore_errors=True)
        if way == "init":
            raftcluster.init(self.path, cluster="mail", node="a", listen=listen)
        elif way != "restart":
            raftcluster.restore(self.path, self.backup, node="a", listen=listen, machines=[Notes()])
        self.start()


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    with host.running:
        host.change("init")
        host.node.backup(host.backup)
        host.serve()
        yield host


@pytest.fixture
def worker(host):
    with Worker(host.socket, patience=60) as worker:
        yield worker


@pytest.mark.parametrize("way", ["init", "older data", "same data"])
def test_worker_goes_on_in_the_next_cluster(host, worker, way):
    notes = Notes(worker)
    applied = []
    worker.config.load("gateway", Settings)
    worker.config.set("site/name", "old")
    worker.config.apply("site/", lambda values, revision: applied.append(values.get("site/name")))
    eventually(lambda: applied == ["old"])
    lease = worker.lease("scan", seconds=3_000)
    assert lease.acquire()
    streams = [worker.config.watch(), notes.table.watch(), worker.notifications.subscribe()]
    worker.config.set("site/other", 1)
    notes.set("a", "old")
    worker.notifications.publish("info", "old")
    for stream in streams:
        next(stream)
    former = worker.about()["cluster_id"]

    host.change(way)
    host.node.config.set("gateway/per_hour", 5)
    host.node.config.set("site/name", "new")
    host.serve()

    assert worker.config.load("gateway", Settings).per_hour == 5
    with pytest.raises(Rejected):
        host.node.config.set("gateway/per_hour", -5)
    eventually(lambda: applied[-1] == "new")
    for stream in streams:
        with pytest.raises(FellBehind, match="another cluster"):
            next(stream)
    lease._renew_at = 0
    assert lease.wait_lost(60)

    assert worker.about()["cluster_id"] == host.node.cluster_id != former
    with worker.config.watch() as changes, worker.lease("other", seconds=3_000):
        worker.config.set("site/other", 2)
        assert next(changes)
    notes.set("a", "new")
    assert Notes(host.node).get("a") == notes.get("a") == "new"


def test_restart_in_the_same_cluster_keeps_everything(host, worker):
    with worker.config.watch() as changes, worker.lease("scan", seconds=3_000) as lease:
        host.change("restart")
        host.serve()
        worker.config.set("a", 1)
        assert next(changes)
        lease._renew_at = 0
        eventually(lambda: lease._renew_at and lease._renewal_sent_at is None)
        assert lease.held


def test_release_does_not_end_the_lease_that_has_the_same_token_in_the_next_cluster(host, worker):
    old = worker.lease("scan", seconds=3_000)
    assert old.acquire()
    host.change("init")
    host.serve()
    with host.node.lease("scan", seconds=3_000) as new:
        assert new.token == old.token
        old.release()
        assert not host.node.lease("scan", seconds=3_000).acquire()


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda worker: worker.config.set("a", "lost update", expect_revision=1), RevisionMismatch),
        (lambda worker: worker.config.transact([("a", "revision", 1)], [("delete", "a")]), RevisionMismatch),
        (lambda worker: worker.config.rollback(1), FellBehind),
        (lambda worker: worker.notifications.acknowledge(1), FellBehind),
    ],
    ids=["set", "transact", "rollback", "acknowledge"],
)
def test_change_does_not_take_its_number_into_the_next_cluster(host, worker, change, error):
    assert worker.config.set("a", "old") == worker.notifications.publish("info", "old") == 1
    host.change("init")
    assert host.node.config.set("a", "new") == host.node.notifications.publish("info", "new") == 1
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(change, worker)
        host.serve()
        with pytest.raises(error, match="another cluster"):
            waiting.result()
    assert worker.config.set("a", "read again", expect_revision=worker.config.entry("a").revision)


def test_consumer_does_not_store_its_position_in_the_next_cluster(host, worker):
    host.node.notifications.publish("info", "old")
    subscription = worker.notifications.subscribe("pager", since=0)
    next(subscription)
    host.change("init")
    host.node.notifications.publish("info", "new")
    host.serve()
    with pytest.raises(FellBehind):
        next(subscription)
    assert host.node.notifications.cursor("pager") is None


def test_callback_gets_the_next_clusters_values_at_the_same_revision(host, worker):
    applied = []
    host.node.config.set("site/name", "old")
    worker.config.apply("site/", lambda values, revision: applied.append((values["site/name"], revision)))
    eventually(lambda: worker.config._callbacks._reconciler._revision)
    host.change("init")
    host.node.config.set("site/name", "new")
    host.serve()
    eventually(lambda: applied == [("old", 1), ("new", 1)])


def test_import_of_a_list_starts_over_in_the_next_cluster(host, worker, tmp_path, monkeypatch):
    file = tmp_path / "whitelist_clients"
    file.write_text("192.0.2.7\n")
    put_file = RemoteFileStore.put_file

    def change_cluster_first(*arguments, **named):
        monkeypatch.setattr(RemoteFileStore, "put_file", put_file)
        host.change("init")
        host.serve()
        return put_file(*arguments, **named)

    monkeypatch.setattr(RemoteFileStore, "put_file", change_cluster_first)
    assert worker.greylist.lists.load(file)["added"] == 1
    assert [each["name"] for each in host.node.greylist.lists.files()] == [file.name]


def test_unanswered_change_is_not_repeated_in_the_next_cluster(host, worker, monkeypatch):
    has_arrived = threading.Event()

    def add():
        with raftcluster.once(b"0123456789abcdef"):
            worker.config.set("a", 1, deadline=120)

    with ThreadPoolExecutor(1) as pool:
        with monkeypatch.context() as patch:
            patch.setattr(CallServer, "_write_in_loop", lambda *_: has_arrived.set())
            change = pool.submit(add)
            assert has_arrived.wait(60)
        host.change("init")
        host.serve()
        with pytest.raises(OutcomeUnknown, match="another cluster"):
            change.result()
    assert host.node.config.revision() == 0
    add()
    assert host.node.config.get("a") == 1
