"""`config.load` with a type: it registers the type once, on a node and in a worker."""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any

import msgspec
import pytest

from raftcluster import NotRunning, OutcomeUnknown, Rejected, Unavailable, Worker, WorkerServer, once
from raftcluster.config.rules import InvalidValue
from raftcluster.config.typed_settings import TypedSettings
from raftcluster.config.usable_values import Version, usable_values
from raftcluster.errors import Refusal
from raftcluster.internal.waiting.deadlines import Deadline
from raftcluster.testing import Cluster
from tests.support.local_node import LocalNode
from tests.support.parts import backend_of

pytestmark = pytest.mark.usefixtures("real_nodes")


class Limits(msgspec.Struct):
    per_hour: Annotated[int, msgspec.Meta(gt=0)] = 100


class MoreLimits(Limits):
    per_day: int = 1_000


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
def other(server: WorkerServer) -> Iterator[Worker]:
    """Another process of the application."""
    with Worker(server.path, timeout=60) as worker:
        yield worker


@pytest.fixture(params=["node", "worker"])
def config(request: pytest.FixtureRequest, node: LocalNode, server: WorkerServer) -> Iterator[Any]:
    with Worker(server.path, timeout=60) as worker:
        yield node.config if request.param == "node" else worker.config


def _versions(config: Any) -> list[int]:
    return [each.version for each in config.schemas()]


def test_load_registers_the_type_for_all_processes(config: Any, other: Worker) -> None:
    config.set("limits/per_hour", 5)
    assert config.load("limits", Limits) == Limits(5)
    assert config.load("limits") == Limits(5)
    assert asyncio.run(config.aload("limits", Limits)) == Limits(5)
    with pytest.raises(InvalidValue):
        other.config.set("limits/per_hour", 0)


def test_aload_registers_the_type(config: Any, other: Worker) -> None:
    assert asyncio.run(config.aload("limits", Limits)) == Limits()
    assert _versions(other.config) == [1]


def test_first_loads_of_many_threads_all_succeed(config: Any, other: Worker) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(lambda _: config.load("limits", Limits), range(8))) == [Limits()] * 8
    assert _versions(other.config) == [1]


def test_load_names_the_stored_value_that_does_not_fit(config: Any) -> None:
    config.set("limits/per_hour", 0)
    with pytest.raises(Refusal, match="limits/per_hour"):
        config.load("limits", Limits)
    config.set("limits/per_hour", 1)
    assert config.load("limits", Limits) == Limits(1)


def test_changed_type_is_refused_until_it_is_registered_with_a_higher_version(config: Any, other: Worker) -> None:
    other.config.load("limits", Limits)
    with pytest.raises(Refusal, match=r'config.load\("limits", MoreLimits, version=2\)'):
        config.load("limits", MoreLimits)
    assert config.load("limits", MoreLimits, version=2) == MoreLimits()
    assert _versions(other.config) == [2]


def test_earlier_release_loads_its_own_type_when_the_cluster_has_a_higher_version(config: Any, other: Worker) -> None:
    other.config.register("limits", MoreLimits, version=2)
    other.config.transact([], [("set", "limits/per_hour", 5), ("set", "limits/per_day", 50)])
    assert config.load("limits", Limits) == Limits(5)
    assert _versions(other.config) == [2]


def test_load_does_not_replace_the_type_of_its_process(config: Any) -> None:
    config.register("limits", MoreLimits, version=2)
    with pytest.raises(Rejected, match="use one class for a prefix"):
        config.load("limits", Limits)
    assert config.load("limits") == MoreLimits()


def test_registration_uses_up_no_request_id(config: Any) -> None:
    def handle_request() -> int:
        with once(b"r" * 16):
            config.load("limits", Limits)
            return int(config.set("limits/per_hour", 5))

    assert handle_request() == handle_request()


def test_worker_registers_once_its_node_has_started(node: LocalNode, tmp_path: Path) -> None:
    with Worker(tmp_path / "late", timeout=60, patience=0) as worker:
        with pytest.raises(NotRunning):
            worker.config.load("limits", Limits)
        server = WorkerServer(node, tmp_path / "late")
        server.start()
        try:
            assert worker.config.load("limits", Limits) == Limits()
        finally:
            server.close()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_worker_loads_inherited_and_new_types(other: Worker) -> None:
    other.config.load("limits", Limits)
    if (child := os.fork()) == 0:
        is_loaded = False
        try:
            is_loaded = other.config.load("limits", Limits) == other.config.load("more", Limits) == Limits()
        finally:
            os._exit(0 if is_loaded else 1)
    assert os.waitpid(child, 0)[1] == 0
    assert _versions(other.config) == [1, 1]


def test_only_the_first_load_registers_and_its_read_gets_the_rest_of_the_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = [0.0]
    calls = []

    def register(prefix: str, document: Any, version: int, deadline: float) -> int:
        calls.append(("register", deadline))
        clock[0] += 1.5
        return version

    def read(*_: object, deadline: float | None = None) -> dict[str, Any]:
        calls.append(("read", deadline))
        return {}

    monkeypatch.setattr("raftcluster.internal.waiting.deadlines.time", SimpleNamespace(monotonic=lambda: clock[0]))
    settings = TypedSettings(register, read, list, str, print)
    for _ in range(2):
        settings.load("limits", Limits, 1, None, "local", Deadline(2.0))
    assert calls == [("register", 2.0), ("read", 0.5), ("read", None)]


def test_registration_with_an_unknown_outcome_makes_load_unavailable() -> None:
    def register(*_: object) -> int:
        raise OutcomeUnknown("no answer")

    with pytest.raises(Unavailable, match="no answer"):
        TypedSettings(register, lambda *_: {}, list, str, print).load("limits", Limits, 1, None, "local", Deadline(2.0))


class Holiday(msgspec.Struct):
    until: date = date(2027, 1, 1)
    per_hour: int = 100


@pytest.mark.slow
@pytest.mark.parametrize("is_override", [False, True])
@pytest.mark.parametrize("is_worker", [False, True])
def test_mistyped_value_is_ignored_and_raises_an_alarm(is_worker: bool, is_override: bool) -> None:
    with Cluster(2, mail=False, replay=False) as cluster:
        node, operator = cluster[0].config, cluster[1].config
        program = cluster.worker(0).config if is_worker else node
        where = {"node": cluster[0].name} if is_override else {}
        assert program.load("gateway", Holiday) == Holiday()
        operator.set("gateway/until", "24.12.2027", **where)
        assert program.load("gateway", consistency="linearizable") == Holiday()
        operator.set("gateway/until", "2027-12-23", **where)
        operator.set("gateway/until", "24.12.2027", **where)
        operator.set("gateway/per_hour", 5)
        assert program.load("gateway", consistency="linearizable") == Holiday(date(2027, 12, 23), 5)
        assert "until" in backend_of(node).alarms()["config"]
        operator.set("gateway/until", "2027-12-24", **where)
        assert program.load("gateway", consistency="linearizable") == Holiday(date(2027, 12, 24), 5)
        assert backend_of(node).alarms() == {}


def test_forgotten_value_is_not_replaced_by_the_default() -> None:
    histories = {(False, "until"): [Version(revision=9, number=7, value="wrong", deleted=False)]}
    assert usable_values(histories, lambda values: "until" not in values) is None
