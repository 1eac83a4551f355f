"""Lists of commands, and commands with ids that share an operation: each is applied once and gets its own result."""

from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, Refusal
from raftcluster.consensus.operations import decode_operation, entry_operations
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.host import Host, submit_many
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports
from tests.support.local_host import LocalHost

pytestmark = pytest.mark.usefixtures("real_nodes")

A, B, C = (letter * 16 for letter in (b"a", b"b", b"c"))
SECONDS = 30.0


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    raftcluster.init(tmp_path / "node", cluster="one", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(tmp_path / "node", machines=[Counter()], nameservers="none") as node:
        eventually(lambda: node._replica.applier.has_id_per_command)
        yield node


def submit_batch(host: Host, commands: list[Any], ids: Any = None, deadline: float = SECONDS) -> SimpleQueue[Any]:
    box: SimpleQueue[Any] = SimpleQueue()
    submit_many(host, "counter", commands, lambda *outcome: box.put(outcome), ids=ids, deadline=deadline)
    return box


def outcomes(box: SimpleQueue[Any]) -> list[Any]:
    """Each command's value, or the class of its error."""
    values, errors = box.get(timeout=SECONDS)
    assert all(values[at] is None for at in errors)
    return [type(errors[at]) if at in errors else value for at, value in enumerate(values)]


def operation_sizes(node: Node) -> list[int]:
    entries = node._runtime.call(lambda replica: list(replica.journal.entries))
    found = [decode_operation(packed) for entry in entries for packed in entry_operations(entry[0])]
    return [len(each.commands) for each in found if each and each.machine == "counter"]


def set_health(node: Node, health: str) -> None:
    """With "full" the leader takes operations and makes no entries of them."""
    node._runtime.call(lambda replica: setattr(replica, "health", health))


def test_batch_results_are_the_same_on_real_and_in_memory_nodes(node: Node) -> None:
    hosts: list[Host] = [node, LocalHost([Counter()])]
    for host in hosts:
        assert outcomes(submit_batch(host, [])) == []
        assert outcomes(submit_batch(host, ["x"] * 4, [A, None, A, B])) == [1, 2, 1, 3]
        assert host.propose("counter", "x", id=B) == 3
        assert host.propose("counter", "x", id=C) == 4
        assert outcomes(submit_batch(host, ["x"] * 3, [C, None, A])) == [4, 5, 1]
        for ids in ([A], [A, b""], [A, b"short"], [A, "a" * 16]):
            with pytest.raises(Rejected, match="each command needs an id"):
                submit_batch(host, ["x", "x"], ids)
        assert outcomes(submit_batch(host, ["x"])) == [6]


def test_large_batch_is_split_and_applied_in_order(node: Node) -> None:
    count = 2 * limits.OPERATION_COMMANDS + 2
    ids = [number.to_bytes(16) for number in range(count)]
    assert outcomes(submit_batch(node, ["x"] * count, ids)) == list(range(1, count + 1))
    assert operation_sizes(node) == [limits.OPERATION_COMMANDS, limits.OPERATION_COMMANDS, 2]
    mixed = [(count + number).to_bytes(16) if number % 3 else None for number in range(count)]
    assert outcomes(submit_batch(node, ["x"] * count, mixed)) == list(range(count + 1, 2 * count + 1))


@pytest.mark.parametrize(("is_enabled", "sizes"), [(True, [3]), (False, [1, 1, 1])])
def test_batching_calls_with_request_ids_requires_a_feature_flag(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_enabled: bool, sizes: list[int]
) -> None:
    monkeypatch.setattr(node._replica.applier._gate, "is_enabled", lambda _: is_enabled)
    node._runtime.call(lambda replica: replica.applier._read_gate())
    box: SimpleQueue[Any] = SimpleQueue()

    def submit(_: object) -> None:
        for request_id in (A, B, C):
            node.submit("counter", "x", lambda value, error: box.put(value), id=request_id, deadline=SECONDS)

    with monkeypatch.context() as patch:
        patch.setattr("raftcluster.consensus.calls.WHEEL_SECONDS", 1e12)  # The three deadlines fall into one step.
        node._runtime.call(submit)
        assert [box.get(timeout=SECONDS) for _ in range(3)] == [1, 2, 3]
    assert operation_sizes(node) == sizes


def test_invalid_command_does_not_fail_the_rest_of_the_batch(node: Node) -> None:
    commands = ["x", object(), 7, "y" * limits.OPERATION_BYTES, "x"]
    for ids, expected in ((None, [1, 2]), ([A, None, B, None, C], [3, 4])):
        assert outcomes(submit_batch(node, commands, ids)) == [expected[0], Rejected, Refusal, Rejected, expected[1]]


def test_timeout_of_a_duplicate_request_does_not_fail_the_original(node: Node) -> None:
    set_health(node, "full")
    first, second = submit_batch(node, ["x", "x"], [A, B]), submit_batch(node, ["x", "x"], [B, C])
    assert outcomes(submit_batch(node, ["x", "x"], [A, C], deadline=0.05)) == [OutcomeUnknown] * 2
    set_health(node, "ok")
    assert (outcomes(first), outcomes(second), operation_sizes(node)) == ([1, 2], [2, 3], [2, 1])


def test_late_retry_of_a_timed_out_batch_is_not_applied_twice(node: Node) -> None:
    node._replica.applier._ring._capacity = 4
    set_health(node, "full")
    assert outcomes(submit_batch(node, ["x", "x"], [A, B], deadline=0.05)) == [OutcomeUnknown] * 2
    set_health(node, "ok")
    for _ in range(10):
        node.propose("counter", "y")
    assert outcomes(submit_batch(node, ["x"] * 3, [A, C, B])) == [1, 3, 2]


def test_batch_that_races_with_close_fails_with_unavailable(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.close()
    with pytest.raises(Unavailable):
        submit_batch(node, ["x"])
    monkeypatch.setattr(node._runtime, "_check", lambda: None)
    assert outcomes(submit_batch(node, ["x", "x"], [A, B])) == [Unavailable] * 2
