"""An operation with an id per command equals as many operations of one command each.

It is skipped until its feature is enabled.
"""

from random import Random
from typing import Any

import pytest

from raftcluster.codec import Value, pack
from raftcluster.consensus.operations import DONE, UNKNOWN, Operation, encode_entry
from raftcluster.consensus.outbox import Outbox
from raftcluster.errors import Rejected
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.machine import Tables
from raftcluster.membership.state.machine import ClusterMachine
from tests.long.fuzz.commands import Node
from tests.long.fuzz.surfaces.cluster import GENESIS

A, B, C = (letter * 16 for letter in (b"a", b"b", b"c"))
ENABLE = Operation("cluster", bytes(16), 0, [GENESIS, ["report", "id-1", "mta/1", ["raftcluster.id-per-command"]]])


class Text(GatedMachine):
    """Appends bytes to a text, and returns its end."""

    name, schema, tables = "text", 1, ("rows",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        text = (tables.get("rows", b"text") or b"") + (command if type(command) is bytes else b"?")
        tables.put("rows", b"text", text)
        if command == "reject":
            raise Rejected("no")
        return {(1, 2): 3} if command == "unreadable" else text[-4:]

    def tick(self, tables: Tables, time: int) -> None:
        pass


class BulkText(Text):
    def apply_many(self, commands: list[Value], start: int, tables: Tables, time: int) -> list[bytes]:
        stop = next((at for at in range(start, len(commands)) if type(commands[at]) is not bytes), None)
        return [self.apply(command, tables, time) for command in commands[start:stop]]


def entry(index: int, *operations: Operation) -> tuple[bytes, int, int]:
    return b"\0" + encode_entry(index, [pack(list(each)) for each in operations]), index, 1


def results(node: Node, index: int, *operations: Operation) -> list[Any]:
    return [result for _, found in node.applier.apply(entry(index, *operations))[0] for result in found]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_batch_is_equivalent_to_applying_its_commands_individually(seed: int) -> None:
    random = Random(seed)
    batched, single = Node(lambda: [ClusterMachine(), BulkText()]), Node(lambda: [ClusterMachine(), Text()])
    assert results(batched, 2, ENABLE) == results(single, 2, ENABLE)
    for index in range(3, 60):
        batches, singles = [], []
        for _ in range(random.randint(1, 3)):
            machine, submit_index = random.choice(["text"] * 9 + ["none"]), index - random.choice((1, 1, 1, 3))
            ids = [random.randrange(1, 60).to_bytes(16) for _ in range(random.randint(1, 4))]
            commands = [random.choice([random.randbytes(1)] * 5 + ["reject", "unreadable", 7]) for _ in ids]
            batches.append(Operation(machine, b"".join(ids), submit_index, commands))
            singles += [Operation(machine, each, submit_index, [commands[n]]) for n, each in enumerate(ids)]
        assert results(batched, index, *batches) == results(single, index, *singles)
        for node in (batched, single):
            node.checkpoint(entry(index))
        assert batched.hashes() == single.hashes()
        if random.random() < 0.2:
            batched.open()


def test_batches_are_ignored_until_the_batch_feature_is_enabled() -> None:
    node, batch = Node(lambda: [ClusterMachine(), Text()]), Operation("text", A + B, 0, [b"x", b"y"])
    assert node.applier.apply(entry(2, batch)) == ([], set())
    assert node.applier.apply(entry(3, ENABLE, batch))[1] == {"cluster"}
    assert node.applier.results(A + B) is None
    assert results(node, 4, batch) == [[DONE, b"x"], [DONE, b"xy"]] == node.applier.results(A + B)
    assert node.applier.results(A + C) is None


def test_batch_with_the_wrong_number_of_request_ids_is_skipped() -> None:
    node = Node(lambda: [Text()])
    assert results(node, 2, *(Operation("text", ids, 0, [b"x", b"y"]) for ids in (A + B + C, A + B[1:], b""))) == []


def test_reusing_the_request_id_of_a_batch_returns_outcome_unknown() -> None:
    node = Node(lambda: [Text()])
    results(node, 2, Operation("text", A, 0, [b"x", b"y"]))
    assert results(node, 3, Operation("text", A + B, 0, [b"v", b"w"])) == [[UNKNOWN], [DONE, b"xyw"]]


def test_batch_is_not_cancelled_while_another_caller_is_waiting() -> None:
    outbox, answers = Outbox(), []

    def whole(*_: object) -> None:
        raise AssertionError("it has given up")

    outbox.add(Operation("text", A + B, 0, [b"x", b"y"]), whole)
    assert outbox.has_any([C, B])
    assert outbox.join(B, lambda found, _: answers.append(found))
    assert not outbox.give_up(A + B, whole), "it may still be applied"
    outbox.answer(A + B, [[DONE, 1], [DONE, 2]])
    assert answers == [[[DONE, 2]]]
    assert not outbox.has_any([A, B])
    assert len(outbox) == outbox.commands == 0
