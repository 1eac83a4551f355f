"""Typical first uses of a node, a service and a worker either work or are rejected with a remedy."""

import asyncio
import gc
import resource
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

import raftcluster
from raftcluster import Migration, Node, Refusal, Rejected, Service, Worker
from raftcluster.internal.system import malloc
from raftcluster.membership.changes import promotion
from raftcluster.node import node as node_node
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class Echo:
    name, schema, tables = "echo", 1, ("t",)

    def apply(self, command: Any, tables: Any, time: int) -> Any:
        if command == "text key":
            tables.put("t", command, b"")
        return 1 // 0 if command == "defect" else (command,)

    def tick(self, tables: Any, time: int) -> None: ...


def init_node(path: Path) -> Path:
    raftcluster.init(path, cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    return path


@pytest.fixture(scope="module")
def callers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Node, Worker]]:
    path = init_node(tmp_path_factory.mktemp("embedders") / "n")
    with (
        Service(path, policy=None, workers=path / "w", machines=[Echo()], ready_seconds=SECONDS) as service,
        Worker(path / "w") as worker,
    ):
        yield service.node, worker


def test_current_time_stays_constant_during_a_query(callers: tuple[Node, Worker]) -> None:
    node, _ = callers
    times: set[int] = set()

    def window(tables: Any, now: int) -> Any:
        times.add(now)
        assert len(times) == 1
        eventually(lambda: node.query("echo", lambda _, later: later > now))
        return [tables.scan("t", b"%d:%d" % (user, now - 60_000), limit=9) for user in range(3)]

    assert callers[1].query("echo", window) == [[], [], []]


def test_tables_cannot_be_used_after_the_query_returns(callers: tuple[Node, Worker]) -> None:
    for caller in callers:
        kept = caller.query("echo", lambda tables, _: tables)
        with pytest.raises(Rejected, match="outside their query"):
            kept.get("t", b"key")
        with ThreadPoolExecutor(1) as pool, pytest.raises(Rejected, match="outside their query"):
            caller.query("echo", lambda tables, _: pool.submit(tables.scan, "t").result())


def test_mutating_a_command_after_submit_has_no_effect(callers: tuple[Node, Worker]) -> None:
    node, command = callers[0], [0]
    results: SimpleQueue[Any] = SimpleQueue()

    def submit_all(*_: object) -> None:
        for command[0] in range(3):
            node.submit("echo", command, lambda value, error: results.put(value))

    node.query("echo", submit_all)  # on the tick thread, which cannot encode them meanwhile
    assert sorted(results.get(timeout=SECONDS) for _ in range(3)) == [[[0]], [[1]], [[2]]]


def test_retried_proposal_returns_the_same_result(callers: tuple[Node, Worker]) -> None:
    node, worker = callers
    assert [each.propose("echo", 1, id=b"a" * 16) for each in (node, node, worker)] == [[1]] * 3
    assert asyncio.run(node.apropose("echo", 1)) == [1]


def test_state_machine_exception_is_reported_with_a_distinct_error_code(callers: tuple[Node, Worker]) -> None:
    for caller in callers:
        with pytest.raises(Refusal, match="ZeroDivisionError") as raised:
            caller.propose("echo", "defect")
        assert raised.value.code == "machine-failed"
        with pytest.raises(Rejected, match="a key in 't' is str, not bytes"):
            caller.propose("echo", "text key")


def test_on_apply_rejects_an_unknown_state_machine(callers: tuple[Node, Worker]) -> None:
    with pytest.raises(Rejected, match=r"machine='ecko' is invalid.*echo"):
        callers[0].on_apply("ecko", print)


def test_async_function_is_rejected_as_a_synchronous_callback(callers: Any, tmp_path: Path) -> None:
    async def awaited(*_: object) -> None: ...

    node, worker = callers
    path = init_node(tmp_path / "n")
    applying, ticking = (type("Async", (Echo,), {name: awaited})() for name in ("apply", "tick"))
    for call in (
        lambda: Node.open(path, machines=[applying]),
        lambda: Node.open(path, machines=[Migration(new=ticking)]),
        lambda: node.on_apply("echo", awaited),
        lambda: node.config.apply("a/", awaited),
        lambda: worker.config.apply("a/", awaited),
        lambda: node.lease("scan", on_lost=awaited),
    ):
        with pytest.raises(Rejected, match="is an `async def`"):
            call()


@pytest.mark.parametrize("settings", [{}, {"dedicated": True}], ids=str)
def test_service_does_not_change_process_wide_settings_by_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: dict[str, bool]
) -> None:
    tuned: list[None] = []
    monkeypatch.setattr(malloc, "lean", lambda: tuned.append(None))
    monkeypatch.setattr(resource, "setrlimit", lambda *_: tuned.append(None))
    threshold, frozen = gc.get_threshold(), gc.get_freeze_count()
    with Service(init_node(tmp_path / "n"), policy=None, **settings):
        assert (gc.get_threshold() != threshold) == (gc.get_freeze_count() > frozen) == bool(settings)
    assert len(tuned) == 2 * len(settings)


@pytest.mark.parametrize("dedicated", [False, True])
def test_memory_trimming_runs_only_in_a_dedicated_process(tmp_path, monkeypatch, dedicated):
    def has_trimmer():
        return any(thread.name == "raftcluster-trim" for thread in threading.enumerate())

    monkeypatch.setattr(malloc, "lean", lambda: None)
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    with Service(init_node(tmp_path / "n"), policy=None, dedicated=dedicated):
        assert has_trimmer() == dedicated
    assert not has_trimmer()


def test_node_refuses_to_open_under_gevent_monkey_patching(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, real = init_node(tmp_path / "n"), threading.get_ident

    def get_ident() -> int:
        return real()

    get_ident.__module__ = "gevent.thread"
    with monkeypatch.context() as patch:
        patch.setattr(threading, "get_ident", get_ident)
        with pytest.raises(Refusal, match=r"which gevent has replaced.*Worker"):
            Node.open(path)
    Node.open(path, ready_seconds=0).close()


def join(cluster: Cluster, number: int) -> Node:
    first, name = cluster.nodes[0], f"mx{number}"
    listen = ("127.0.0.1", free_ports(1)[0])
    join_with_retries(
        cluster.path(number), address=first._mesh.address, token=first.members.invite(name), node=name, listen=listen
    )
    return cluster.start(number)


def test_joining_node_is_a_voter_when_open_returns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_node, "PROMOTION_SECONDS", SECONDS)
    with Cluster(tmp_path, 1) as cluster:
        for number in (1, 2):
            assert len(join(cluster, number).status()["voters"]) == number + 1
        cluster.stop(0)
        assert cluster.nodes[1].config.set("a/b", 1, deadline=SECONDS) == 1


def test_node_opens_with_a_warning_if_it_is_not_promoted_to_voter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(node_node, "PROMOTION_SECONDS", 0.1)
    monkeypatch.setattr(promotion, "decide", lambda view, local: [])
    with Cluster(tmp_path, 1) as cluster:
        assert join(cluster, 1).config.set("a/b", 1, deadline=SECONDS) == 1
    assert "mx1 is not a voter yet" in caplog.text
