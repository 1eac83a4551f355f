"""A fault of this host's tables stops the node, whatever the state machine catches."""

from contextlib import suppress
from typing import NoReturn

import pytest

from raftcluster import OutcomeUnknown, Rejected, StorageFailed, Tables
from raftcluster.codec import Value
from raftcluster.consensus.operations import REGULAR, Operation, encode_entry, encode_operation
from raftcluster.machine import ReadTables
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from tests.long.fuzz.commands import Node

pytestmark = pytest.mark.usefixtures("real_nodes")


class ErrorSwallowingMachine:
    """Reads in the way that its command names, or else in its tick, and hides every error."""

    name = "careless"
    schema = 1
    tables = ("rows",)

    def __init__(self, *, reads_in_tick: bool) -> None:
        self._reads_in_tick = reads_in_tick

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        try:
            if command == "scan":
                tables.scan("rows")
            elif command != "tick":
                tables.get("rows", b"key")
        except BaseException as error:
            if command == "reject":
                raise Rejected("there is no such row") from error
        return None

    def tick(self, tables: Tables, time: int) -> None:
        if self._reads_in_tick:
            with suppress(Exception):
                tables.get("rows", b"key")


class Tally(Replicated, name="tally"):
    rows = Table(int)

    @command
    def add(self, key: str) -> bool:
        try:
            self.rows[key] = self.rows.get(key, 0) + 1
        except Rejected:
            return False
        return True


@pytest.mark.parametrize("fault", [StorageFailed("a damaged page"), MemoryError()], ids=repr)
@pytest.mark.parametrize("way", ["get", "scan", "reject", "tick"])
def test_storage_fault_aborts_apply_even_if_the_state_machine_catches_it(
    way: str, fault: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> NoReturn:
        raise fault

    node = Node(lambda: [ErrorSwallowingMachine(reads_in_tick=way == "tick")])
    monkeypatch.setattr(node.store, "get", fail)
    monkeypatch.setattr(node.store, "scan", fail)
    entry = REGULAR + encode_entry(1, [encode_operation(Operation("careless", bytes(16), 0, [way]))])
    with pytest.raises(StorageFailed, match="the state machine 'careless' cannot apply log entry 2"):
        node.applier.apply((entry, 2, 1))
    assert node.applier.results(bytes(16)) is None


@pytest.mark.slow
def test_command_interrupted_by_a_storage_fault_is_applied_after_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    def read(tables: ReadTables, time: int) -> bytes | None:
        with suppress(Rejected):
            return tables.get("rows", b"damaged")
        return None

    with Cluster(1, Tally) as cluster:
        node = cluster[0]
        store = node._replica.store
        real_get = store.get

        def get(table: str, key: bytes) -> bytes | None:
            if b"damaged" in key:
                raise StorageFailed("a damaged page")
            return real_get(table, key)

        # A query that hits the fault fails, and the node keeps running.
        monkeypatch.setattr(store, "get", get)
        with pytest.raises(StorageFailed, match="a damaged page"):
            node.query("tally", read, consistency="local")
        assert Tally(node).add("sound")

        # A command that hits it stops the node.
        with pytest.raises(OutcomeUnknown):
            Tally(node).add("damaged")
        assert isinstance(node.failure, StorageFailed)

        # After a restart without the fault, that command is applied.
        cluster.stop(0)
        assert dict(Tally(cluster.start(0)).rows.items()) == {"damaged": 1, "sound": 1}
