"""A node finds the first use of a request id among the entries that it keeps."""

from __future__ import annotations

import gc
import tracemalloc

import pytest

from raftcluster.codec import Value
from raftcluster.consensus import first_uses
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.calls import Calls, Submission
from raftcluster.consensus.operations import REGULAR, Operation, encode_entry, encode_operation
from raftcluster.internal.host import Errors
from raftcluster.machine import Tables
from tests.long.fuzz.commands import RING, Node

FIRST = b"a" * 16
SECOND = b"b" * 16


class Plain:
    name = "plain"
    schema = 1
    tables = ()

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        return None

    def tick(self, tables: Tables, time: int) -> None:
        pass


class WithMethods(Plain):
    name = "object"
    _has_methods = True


@pytest.fixture
def applier() -> Applier:
    return Node(lambda: [Plain(), WithMethods()]).applier


def apply(applier: Applier, index: int, machine: str, ident: bytes, *commands: Value) -> None:
    packed = encode_operation(Operation(machine, ident, index, [*commands]))
    applier.apply((REGULAR + encode_entry(1, [packed]), index, 1))


def is_refused(applier: Applier, ident: bytes, machine: str, command: Value) -> bool:
    return applier.first_uses.refusal(ident, machine, command) is not None


def test_request_id_cannot_be_reused_with_a_different_method(applier: Applier) -> None:
    apply(applier, 2, "object", FIRST + SECOND, ["put", {}], ["take", {}])
    apply(applier, 3, "object", SECOND, ["put", {}])
    assert not is_refused(applier, FIRST, "object", ["put", {"other": 1}])
    assert not is_refused(applier, SECOND, "object", ["take", {}])
    assert is_refused(applier, SECOND, "object", ["put", {}])


def test_reusing_a_request_id_for_a_different_method_fails(applier: Applier) -> None:
    errors: Errors = {}
    submission = Submission("object", [["take", {}]], [FIRST], 0.0, lambda start, values, found: errors.update(found))
    waiting = Calls(FIRST, submission, 0, applier)
    apply(applier, 2, "object", FIRST, ["put", {}])
    waiting.answer(applier.results(FIRST), None)
    assert errors[0].code == "id-reused"


def test_request_id_cannot_be_reused_with_a_different_state_machine(applier: Applier) -> None:
    apply(applier, 2, "plain", FIRST, ["anna", {}])
    assert not is_refused(applier, FIRST, "plain", ["ben", {}])
    assert is_refused(applier, FIRST, "object", ["anna", {}])


def test_request_id_can_be_reused_after_its_result_is_evicted(applier: Applier) -> None:
    apply(applier, 2, "plain", FIRST, None)
    assert is_refused(applier, FIRST, "object", None)
    for index in range(3, 3 + RING):
        apply(applier, index, "plain", index.to_bytes(16), None)
    assert not is_refused(applier, FIRST, "object", None)
    apply(applier, 3 + RING, "object", FIRST, None)
    assert is_refused(applier, FIRST, "plain", None)


def test_oldest_request_ids_are_evicted_at_the_size_limit(applier: Applier, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(first_uses, "FIRST_USE_BYTES", 1_000)
    apply(applier, 2, "plain", FIRST, bytes(600))
    apply(applier, 3, "plain", SECOND, bytes(600))
    assert not is_refused(applier, FIRST, "object", None)
    assert is_refused(applier, SECOND, "object", None)


def traced_bytes() -> int:
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


def test_lookup_holds_no_memory_after_the_ring_has_turned_over() -> None:
    batch = 256
    node = Node(lambda: [Plain()])
    applier = Applier([Plain()], node.store, 4 * batch, 0)

    def apply_batches(indexes: range) -> None:
        for index in indexes:
            ids = b"".join((index * batch + offset).to_bytes(16) for offset in range(batch))
            apply(applier, index, "plain", ids, *[None] * batch)

    tracemalloc.start()
    try:
        apply_batches(range(2, 14))  # The ring turns over until its own containers have their final size.
        before = traced_bytes()
        # The id is unknown, so the lookup indexes the ring without caching a decoded entry.
        assert not is_refused(applier, FIRST, "object", None)
        apply_batches(range(14, 18))
        growth = traced_bytes() - before
    finally:
        tracemalloc.stop()
    assert growth < 10_000  # The index of 1,024 ids takes about 90,000 bytes.


def test_reuse_is_still_refused_after_older_ids_are_evicted(applier: Applier) -> None:
    apply(applier, 2, "plain", FIRST, None)
    apply(applier, 3, "plain", SECOND, None)
    assert is_refused(applier, FIRST, "object", None)
    for index in range(4, 3 + RING):
        apply(applier, index, "plain", index.to_bytes(16), None)
    assert not is_refused(applier, FIRST, "object", None)
    assert is_refused(applier, SECOND, "object", None)


def test_reuse_is_still_refused_after_a_reload() -> None:
    node = Node(lambda: [Plain()])
    apply(node.applier, 2, "plain", FIRST, None)
    assert is_refused(node.applier, FIRST, "object", None)
    node.checkpoint((REGULAR + encode_entry(1, []), 2, 1))
    node.applier.reload(node.stamp)
    assert is_refused(node.applier, FIRST, "object", None)
