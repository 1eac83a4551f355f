"""A worker has the node's calls, including those of the configuration that take a type or a function."""

from __future__ import annotations

import asyncio
import gc
import threading
import weakref
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import msgspec
import pytest

from raftcluster import Rejected, Worker, WorkerServer
from raftcluster.config import worker as worker_config
from raftcluster.config.reconciler import ConfigReconciler
from raftcluster.config.rules import InvalidValue
from raftcluster.config.worker_problems import KEPT_SECONDS, KEPT_WORKERS, WorkerProblems
from tests.support.helpers import eventually
from tests.support.local_node import LocalNode
from tests.support.parts import backend_of

pytestmark = pytest.mark.usefixtures("real_nodes")

NODE_ONLY = {
    "config": set(),
    "config.local": set(),
    "greylist": {"preload"},
    "greylist.lists": set(),
    "greylist.records": set(),
    "lease": set(),
    "notifications": set(),
    "quarantine": {"attach"},
}
"""Each part, with its methods that a worker lacks. `attach` takes the quarantine's key."""


class Scores(msgspec.Struct):
    tag: int = 5
    reject: int = 10

    def __post_init__(self) -> None:
        if self.tag > self.reject:
            raise ValueError("tag is above reject")


@pytest.fixture
def node() -> Iterator[LocalNode]:
    node = LocalNode()
    yield node
    backend_of(node.config).close()


@pytest.fixture
def server(node: LocalNode, tmp_path: Path) -> Iterator[WorkerServer]:
    server = WorkerServer(node, tmp_path / "w")
    server.start()
    yield server
    server.close()


@pytest.fixture
def worker(server: WorkerServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    monkeypatch.setattr(worker_config, "POLL_SECONDS", 0.02)
    with Worker(server.path, timeout=60) as worker:
        yield worker


@pytest.mark.parametrize("part", NODE_ONLY)
def test_worker_exposes_the_same_methods_as_the_node(node: LocalNode, worker: Worker, part: str) -> None:
    api = type(attrgetter(part)(node))
    calls = {name for name in dir(api) if name[0] != "_" and callable(getattr(api, name))}
    assert {name for name in calls if not hasattr(attrgetter(part)(worker), name)} == NODE_ONLY[part]


def test_type_registered_by_a_worker_is_enforced_on_the_node(node: LocalNode, worker: Worker) -> None:
    assert worker.config.register("scores", Scores, version=2) == 2
    with pytest.raises(InvalidValue):
        node.config.set("scores/tag", "high")
    worker.config.set("scores/tag", 6)
    worker.config.set("scores/tag", 7, node=node.name)
    assert worker.config.load("scores") == Scores(7, 10)
    assert asyncio.run(worker.config.aload("scores", node="other")) == Scores(6, 10)


def test_worker_rejects_changes_that_fail_cross_field_validation(worker: Worker) -> None:
    worker.config.register("scores", Scores)
    revision = worker.config.transact([], [("set", "scores/tag", 15), ("set", "scores/reject", 20)])
    for change in (
        lambda: worker.config.set("scores/tag", 21, node="other"),
        lambda: asyncio.run(worker.config.adelete("scores/reject")),
        lambda: worker.config.transact([], [("set", "scores/reject", 1)]),
    ):
        with pytest.raises(InvalidValue, match="above reject"):
            change()
    assert worker.config.revision() == revision


def test_config_callback_runs_again_after_an_error_or_a_restart(
    node: LocalNode, server: WorkerServer, worker: Worker
) -> None:
    seen: SimpleQueue[Any] = SimpleQueue()
    errors = [OSError("the first attempt")]

    def apply(values: Any, revision: int) -> None:
        if errors:
            raise errors.pop()
        seen.put((values, revision))

    revision = node.config.set("scores/tag", 1)
    worker.config.apply("scores/", apply)
    assert seen.get(timeout=60) == ({"scores/tag": 1}, revision)
    node.config.set("elsewhere", 1)
    server.close()
    revision = node.config.set("scores/tag", 2, node=node.name)
    restarted = WorkerServer(node, server.path)
    restarted.start()
    try:
        assert seen.get(timeout=60) == ({"scores/tag": 2}, revision)
    finally:
        restarted.close()
    worker.close()
    assert "raftcluster-config-worker" not in [each.name for each in threading.enumerate()]


def test_alarm_stays_active_while_any_worker_callback_fails(node, server, worker):
    def apply(values, revision):
        int(values["scores/tag"])

    node.config.set("scores/tag", "five")
    worker.config.apply("scores/", apply)
    assert "in a worker, scores/: ValueError" in eventually(backend_of(node.config).alarms)["config"]
    with Worker(server.path, timeout=60) as other:
        is_applied = threading.Event()
        other.config.apply("scores/", lambda values, revision: is_applied.set())
        assert is_applied.wait(60)
    assert backend_of(node.config).alarms()

    node.config.set("scores/tag", "5")
    eventually(lambda: not backend_of(node.config).alarms())


def test_node_reports_the_revision_applied_by_its_workers(node, worker):
    def apply(values, revision):
        int(values["scores/tag"])

    def reported():
        return [(report.revision, "ValueError" in report.problem) for report in node.config.reports()]

    first = node.config.set("scores/tag", "4")
    worker.config.apply("scores/", apply)
    eventually(lambda: reported() == [(first, False)])
    node.config.set("scores/tag", "five")
    eventually(lambda: reported() == [(first, True)])
    last = node.config.set("scores/tag", "5")
    eventually(lambda: reported() == [(last, False)])


def test_progress_report_ignores_dead_workers():
    problems = WorkerProblems(on_progress=lambda: None)
    problems.note(0, "ended", "", 1)
    problems.note(0, "failing", "error", 2)
    problems.note(0, "working", "", 3)
    assert problems.progress(0) == (2, "in a worker, error")
    assert problems.progress(KEPT_SECONDS) == (3, "")


@pytest.mark.parametrize("default", [object(), (1, 2), []], ids=["sentinel", "tuple", "list"])
def test_get_returns_the_default_for_a_missing_key(worker, default):
    worker.config.set("nothing", None)
    assert worker.config.get("nothing", default) is None
    assert worker.config.get("absent", default) is default
    assert asyncio.run(worker.config.local.aget("local/absent", default=default)) is default


def test_errors_from_dead_workers_do_not_accumulate():
    problems = WorkerProblems(on_progress=lambda: None)
    for number in range(2 * KEPT_WORKERS):
        problems.note(0, f"dead {number}", f"error {number}")
    assert len(problems.texts(0)) == KEPT_WORKERS
    problems.note(1, "living", "error")
    assert problems.texts(KEPT_SECONDS) == ["in a worker, error"]


@pytest.fixture(params=["node", "worker"])
def config(request):
    return request.getfixturevalue(request.param).config


@pytest.fixture
def release(monkeypatch):
    """An event for a callback to hang on, with limits that detect the hang soon."""
    monkeypatch.setattr("raftcluster.internal.concurrency.jobs.HANG_SECONDS", 0.05)
    monkeypatch.setattr("raftcluster.config.reconciler.WATCHDOG_SECONDS", 0.02)
    event = threading.Event()
    yield event
    event.set()


def test_callback_stays_registered_until_explicitly_closed(config):
    closed, kept = SimpleQueue(), SimpleQueue()
    with config.apply("a/", lambda values, revision: closed.put(values)) as callback:
        config.apply("a/", lambda values, revision: kept.put(values))
        assert closed.get(timeout=60) == {}
        assert kept.get(timeout=60) == {}
    callback.close()
    config.set("a/x", 1)
    assert kept.get(timeout=60) == {"a/x": 1}
    assert closed.empty()


def test_callback_can_unregister_itself_and_be_registered_again(config):
    handles, seen = SimpleQueue(), SimpleQueue()

    def once(values, revision):
        handles.get(timeout=60).close()
        seen.put(values)

    for number in range(3):
        config.set("a/x", number)
        handles.put(config.apply("a/", once))
        assert seen.get(timeout=60) == {"a/x": number}


def test_unregistering_a_failing_callback_clears_its_alarm(node, config):
    with config.apply("a/", lambda values, revision: values["a/missing"]):
        eventually(lambda: any(each.problem for each in node.config.reports()))
    eventually(lambda: not backend_of(node.config).alarms())
    eventually(lambda: not any(each.problem for each in node.config.reports()))


def test_worker_is_garbage_collected_after_its_callback_is_unregistered(server):
    worker = Worker(server.path, timeout=60)
    threads = SimpleQueue()
    with worker.config.apply("a/", lambda values, revision: threads.put(threading.current_thread())) as callback:
        thread = threads.get(timeout=60)
    reference = weakref.ref(worker)
    del worker
    eventually(lambda: not thread.is_alive())

    def is_freed():
        gc.collect()
        return reference() is None

    eventually(is_freed)
    callback.close()


def test_hung_callback_triggers_an_alarm_until_it_returns(release, node, config):
    revision = config.set("a/x", 1)
    config.apply("a/", lambda values, revision: release.wait(60))
    assert "a/: the callback has not returned" in eventually(backend_of(node.config).alarms)["config"]
    eventually(lambda: any("not returned" in each.problem for each in node.config.reports()))

    # A worker repeats its report, so the alarm outlasts the report's expiry.
    backend_of(node.config).worker_problems._problems.clear()
    eventually(backend_of(node.config).alarms)

    release.set()
    eventually(lambda: not backend_of(node.config).alarms())
    eventually(lambda: [(each.revision, each.problem) for each in node.config.reports()] == [(revision, "")])


def close_owner(config, worker):
    (worker if config is worker.config else backend_of(config)).close()


def test_close_waits_for_a_hung_callback(release, node, worker, config, monkeypatch):
    returned = []
    config.apply("a/", lambda values, revision: returned.append(release.wait(60)))
    eventually(backend_of(node.config).alarms)
    join = ConfigReconciler.join

    def outlast_any_timeout(reconciler, seconds=None):
        if seconds is None:
            release.set()
            join(reconciler)

    monkeypatch.setattr(ConfigReconciler, "join", outlast_any_timeout)
    close_owner(config, worker)
    assert returned == [True]


def test_request_with_an_unknown_argument_is_rejected(worker, caplog):
    with pytest.raises(Rejected, match="use a client of this version"):
        worker.call("config.at", revision=0, unknown=1)
    assert "Traceback" not in caplog.text


def test_close_does_not_wait_forever_for_a_hung_callback(release, node, worker, config, monkeypatch):
    returned = []
    callback = config.apply("a/", lambda values, revision: returned.append(release.wait(60)))
    eventually(backend_of(node.config).alarms)
    monkeypatch.setattr("raftcluster.internal.limits.CALL_SECONDS", 0.05)
    callback.close()
    close_owner(config, worker)
    assert returned == []


def test_callback_runs_when_a_node_local_setting_changes(config):
    seen = SimpleQueue()
    config.local.set("local/ui/theme", "dark")
    config.apply("local/ui/", lambda values, revision: seen.put(values))
    assert seen.get(timeout=60) == {"local/ui/theme": "dark"}
    config.local.set("local/other", 1)
    config.local.set("local/ui/theme", "light")
    assert seen.get(timeout=60) == {"local/ui/theme": "light"}
    config.local.delete("local/ui/theme")
    assert seen.get(timeout=60) == {}
