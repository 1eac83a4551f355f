"""Callers pass invalid arguments, or call at the worst moment.

The node must neither stop nor report a wrong outcome. Most of these are regression tests.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.consensus import runtime
from raftcluster.errors import (
    OutcomeUnknown,
    RaftclusterError,
    Rejected,
    Removed,
    StorageFailed,
    StorageRefusal,
    Unavailable,
)
from raftcluster.mail.policy.server import PolicyServer
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient

pytestmark = pytest.mark.usefixtures("real_nodes")

REQUEST_ID = bytes(range(16))
MAIL: dict[str, Any] = {"client": "192.0.2.9", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    path = tmp_path / "node"
    raftcluster.init(path, cluster="one", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(path, machines=[Counter()]) as node:
        yield node


def fail(*_: Any) -> None:
    raise ZeroDivisionError


def set_health(node: Node, health: str) -> None:
    """With "full" the leader accepts operations but appends no entries. With "ok" it resumes."""
    node._runtime.call(lambda replica: setattr(replica, "health", health))


def crash_tick_thread(node: Node) -> None:
    """End the tick thread with an unexpected exception."""
    node._runtime.post(fail)
    eventually(lambda: node.failure is not None and not node._runtime._thread.is_alive())


CALLS: dict[str, Callable[[Node], Any]] = {
    "an object": lambda node: node.propose("counter", object()),
    "a set": lambda node: node.propose("counter", {1}),
    "no text": lambda node: node.propose("counter", "\udcff"),
    "a long integer": lambda node: node.propose("counter", 2**70),
    "an id that is no key": lambda node: node.propose("counter", "a", id=[1]),  # type: ignore[arg-type]
    "a short id": lambda node: node.propose("counter", "a", id=b"abc"),
    "a machine that is no name": lambda node: node.propose(5, "a"),  # type: ignore[arg-type]
    "for ever": lambda node: node.propose("counter", "a", deadline=float("inf")),
    "no number of seconds": lambda node: node.propose("counter", "a", deadline=float("nan")),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
def test_invalid_proposal_is_rejected_and_the_node_keeps_running(node: Node, name: str) -> None:
    with pytest.raises(Rejected):
        CALLS[name](node)
    assert node.propose("counter", "a") == 1
    assert node.failure is None


def test_failing_listener_does_not_stop_the_node(node: Node) -> None:
    node.on_apply("counter", fail)
    assert [node.propose("counter", "a") for _ in range(2)] == [1, 2]
    assert node.failure is None


def test_on_apply_callback_can_read_tables_while_the_node_closes(node: Node) -> None:
    is_applying = threading.Event()
    is_closing = threading.Event()
    found = []

    def listener(index: int) -> None:
        is_applying.set()
        is_closing.wait(30)
        found.append(node.query("counter", lambda tables, _: tables.get("totals", b"a"), consistency="local"))

    node.on_apply("counter", listener)
    node.submit("counter", "a", lambda value, error: None)
    assert is_applying.wait(30)
    node._runtime.stop(flush_seconds=0)
    is_closing.set()
    node.close()
    assert found == [b"1"]


def test_closing_on_the_tick_thread_is_refused(node: Node) -> None:
    outcomes: list[BaseException] = []
    done = threading.Event()

    def callback(value: Any, error: RaftclusterError | None) -> None:
        try:
            node.close()
        except Rejected as refused:
            outcomes.append(refused)
        done.set()

    node.submit("counter", "a", callback)
    assert done.wait(60)
    assert len(outcomes) == 1
    assert node.propose("counter", "a") == 2


def test_pending_command_fails_with_outcome_unknown_when_the_node_crashes(node: Node) -> None:
    set_health(node, "full")
    outcomes: list[RaftclusterError | None] = []
    node.submit("counter", "a", lambda value, error: outcomes.append(error), deadline=30.0)
    eventually(lambda: node._runtime.call(lambda replica: len(replica._queue)))
    crash_tick_thread(node)
    assert len(outcomes) == 1
    assert isinstance(outcomes[0], OutcomeUnknown)


def test_retry_of_a_possibly_applied_command_raises_outcome_unknown(node: Node) -> None:
    set_health(node, "full")
    with pytest.raises(OutcomeUnknown):
        node.propose("counter", "a", id=REQUEST_ID, deadline=0.1)
    bounds = node._replica.bounds
    node._replica.bounds = replace(bounds, pending=0)
    with pytest.raises(OutcomeUnknown):
        node.propose("counter", "a", id=REQUEST_ID, deadline=0.1)
    with pytest.raises(Unavailable):
        node.propose("counter", "a", deadline=0.1)
    node._replica.bounds = bounds
    set_health(node, "ok")
    assert node.propose("counter", "a", id=REQUEST_ID) == 1


def test_retry_after_the_result_is_evicted_is_not_applied_twice(node: Node) -> None:
    node._replica.applier._ring._capacity = 4
    set_health(node, "full")
    with pytest.raises(OutcomeUnknown):
        # As the library does with an id that it draws.
        node._runtime.propose("counter", "a", id=REQUEST_ID, deadline=0.1)
    set_health(node, "ok")
    for _ in range(10):
        node.propose("counter", "b")
    with pytest.raises(OutcomeUnknown):
        node._runtime.propose("counter", "a", id=REQUEST_ID)
    assert node.propose("counter", "a") == 2


def test_operation_ids_are_unpredictable(node: Node) -> None:
    for _ in range(3):
        node.propose("counter", "a")
    ids = node._runtime.call(lambda replica: list(replica.applier._ring._results))
    assert len({request_id[:8] for request_id in ids}) == len(ids) >= 3


def test_failure_traceback_does_not_grow_with_each_refused_call(node: Node) -> None:
    crash_tick_thread(node)
    for _ in range(20):
        with pytest.raises(StorageRefusal):
            node.propose("counter", "a")
    depth, trace = 0, node.failure.__traceback__ if node.failure else None
    while trace is not None:
        depth, trace = depth + 1, trace.tb_next
    assert depth < 10


def test_pending_call_fails_immediately_when_the_node_stops(node: Node) -> None:
    def fail_before_it() -> None:
        eventually(lambda: node._runtime._posts)
        fail()

    node._runtime.post(fail_before_it)
    with pytest.raises(StorageFailed, match="stopped after a fatal error"):
        node._runtime.call(lambda _: None, deadline=86_400)


def test_a_call_that_races_with_close_raises_unavailable(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.close()
    monkeypatch.setattr(node._runtime, "_check", lambda: None)  # it was still running a moment ago
    with pytest.raises(Unavailable):
        asyncio.run(asyncio.wait_for(node.apropose("counter", "a"), 60))


@pytest.fixture
def short_look_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also covers the node's own calls since it was opened, which would otherwise linger for ten seconds."""
    monkeypatch.setattr(runtime, "LOOK_AHEAD", 5)


def test_deadline_timer_is_removed_when_a_call_completes(short_look_ahead: None, node: Node) -> None:
    for _ in range(5):
        node.propose("counter", "a", deadline=3600.0)
    eventually(lambda: node._runtime.call(lambda replica: not any(node._runtime._wheel.values())))


def test_close_in_a_forked_child_does_not_affect_the_parent(node: Node) -> None:
    child = os.fork()
    if child == 0:
        try:
            node.close()
        finally:
            os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    with pytest.raises(StorageRefusal):
        Node.open(node._directory.path)
    assert node.propose("counter", "a") == 1


@pytest.mark.slow
@pytest.mark.parametrize("failure", [StorageFailed("the disk broke"), Removed("it was removed"), ZeroDivisionError()])
def test_failed_node_returns_the_configured_fallback_answer(node: Node, failure: BaseException) -> None:
    """Postfix, waiting callers and callbacks all get the same answer as without a quorum."""

    outcomes: list[Any] = []
    asked = threading.Event()

    def fail() -> None:
        assert asked.wait(60)
        raise failure

    def ask() -> None:
        node.greylist.submit(lambda verdict, error: outcomes.append(verdict or error), **MAIL)

    node.greylist.configure({"on_unavailable": "defer"})
    assert node.greylist.check(**MAIL).reason == "new"
    server = PolicyServer(backend_of(node.greylist), "inet:127.0.0.1:0")
    server.start()
    try:
        node._runtime.post(fail)
        ask()  # it waits for the thread that stops
        asked.set()
        eventually(lambda: node.failure is not None and not node._runtime._thread.is_alive())
        ask()
        with PolicyClient(server.address) as client:
            assert client.ask(instance="1").startswith("DEFER_IF_PERMIT 4.3.0")
        outcomes.append(node.greylist.check(**MAIL))
        outcomes.append(asyncio.run(node.greylist.acheck(**MAIL)))
    finally:
        server.close()
    assert [(each.action, each.degraded) for each in outcomes] == 4 * [("defer", True)]
