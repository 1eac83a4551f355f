"""Execution of committed entries: operations on the machines' tables, and their results into the ring.

Every node executes the same entries in the same order and gets the same tables, results and ring. Only an error of this
host's tables or memory differs between nodes, so it is no result: it stops the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from raftcluster import failpoints, limits
from raftcluster.codec import Value, is_readable, pack
from raftcluster.consensus import operations
from raftcluster.consensus.operations import DONE, ID_BYTES, Operation, Result, Ring, split_ids
from raftcluster.errors import DataVersion, Rejected, StorageFailed, StorageRefusal
from raftcluster.feature_gate import FeatureGate, GatedMachine
from raftcluster.machine import ApplyMany, ReadTables, StateMachine, Tables
from raftcluster.storage.overlay import Overlay
from raftcluster.storage.ports import Entry, TableStore

log = logging.getLogger("raftcluster.engine")

T = TypeVar("T")
NOTHING_BYTES: Final = len(pack([[DONE, None]]))


class Applier:
    """The machines of one node, and their tables as applied. Thread: tick thread only."""

    def __init__(self, machines: Sequence[StateMachine], store: TableStore, ring_operations: int, stamp: int) -> None:
        self.overlay = Overlay(store)
        self.stamp = stamp
        """Greatest stamp applied, in milliseconds of cluster time. Invariant: never decreases."""
        self.use(machines)
        self._gate = FeatureGate(self._readers.get("cluster"))
        for machine in machines:
            if isinstance(machine, GatedMachine):
                machine.gate = self._gate
        self.has_id_per_command = False
        """Operations may have an id per command from the next entry on. Until then they are skipped, as by released nodes."""
        self._read_gate()
        self._ring = Ring(ring_operations)
        self._result_bytes = 0
        """Size of the results of the current entry."""
        self._index = 0
        """Of the current entry."""
        self._unreadable: list[Result] = []
        """Those of its results that can be packed, but not unpacked."""
        self._ring_tables = self.overlay.view(Ring.MACHINE, [Ring.TABLE])
        self._ring.load(self._ring_tables)

    def _read_gate(self) -> None:
        self.has_id_per_command = not self._gate.is_hidden("engine rule", "id-per-command")

    def use(self, machines: Sequence[StateMachine], removed: Sequence[str] = ()) -> None:
        """Run `machines` from the next entry on, and empty the tables `removed` (full names) by some rows per entry."""
        self._machines: dict[str, tuple[StateMachine, Tables]] = {
            m.name: (m, self.overlay.view(m.name, m.tables)) for m in machines
        }
        self._readers = {m.name: self.overlay.reader(m.name, m.tables) for m in machines}
        assert len(self._machines) == len(machines) and Ring.MACHINE not in self._machines, "machine names are unique"
        self._removed = list(removed)

    @property
    def machines(self) -> set[str]:
        """The names of all machines."""
        return set(self._machines)

    @property
    def table_names(self) -> list[str]:
        """The full names of all tables, the ring among them."""
        declared = {f"{name}.{table}" for name, (machine, _) in self._machines.items() for table in machine.tables}
        return sorted({*declared, f"{Ring.MACHINE}.{Ring.TABLE}"})

    def tables(self, machine: str) -> ReadTables:
        """A machine's tables, as applied. Raises `Rejected` for an unknown name."""
        found = self._readers.get(machine)
        if found is None:
            raise Rejected(f"no state machine is called {machine!a}", subject=machine)
        return found

    def results(self, ident: bytes) -> list[Result] | None:
        """The results of the operation with this id, one per command; None if they are not kept."""
        if len(ident) == ID_BYTES:
            return self._ring.get(ident)
        if self._ring.get(ident[:ID_BYTES]) is None:
            return None
        kept = [found for each in split_ids(ident) if (found := self._ring.get(each)) is not None]
        return list(map(_only, kept)) if len(kept) * ID_BYTES == len(ident) else None

    def has_results(self, ids: Sequence[bytes]) -> bool:
        """True if results are kept for one of these ids."""
        return self._ring.has_any(ids)

    def reload(self, stamp: int) -> None:
        """Follow a store whose tables were replaced by a snapshot."""
        self.overlay.replace()
        self._ring.load(self._ring_tables)
        self.stamp = max(self.stamp, stamp)
        self._read_gate()

    def apply(self, entry: Entry) -> tuple[list[tuple[bytes, list[Result]]], set[str]]:
        """Execute a committed entry. Returns the results by operation, and the machines that had a command in it.

        Raises `StorageRefusal` or `MemoryError` to stop the node.
        """
        command, self._index, _ = entry
        stamp = operations.entry_stamp(command)
        touched: set[str] = set()
        results: list[tuple[bytes, list[Result]]] = []
        if stamp is None:
            return results, touched
        failpoints.reach("entry.apply.before")
        self.stamp = stamp = max(self.stamp, stamp)
        new: dict[bytes, Sequence[Result]] = {}
        self._result_bytes = 0
        self.overlay.begin()
        for packed in operations.entry_operations(command):
            operation = operations.decode_operation(packed)
            if operation is None:
                continue
            known = len(new)
            if len(operation.id) == ID_BYTES:
                results.append((operation.id, self._once(operation, new)))
            elif self.has_id_per_command:
                results.append((operation.id, self._once_each(operation, new)))
            if len(new) > known:
                touched.add(operation.machine)
        self._result_bytes = 0
        for machine, tables in self._machines.values():
            self._run(_tick, [machine], tables, stamp)
        if self._removed:
            self._removed = [table for table in self._removed if self._purge(table)]
        self._ring.add(self._index, new, self._ring_tables)
        self._withhold_unreadable()
        self.overlay.commit()
        if "cluster" in touched:
            self._read_gate()
        failpoints.reach("entry.apply.after")
        return results, touched

    def _once(self, operation: Operation, new: dict[bytes, Sequence[Result]]) -> list[Result]:
        """Execute an operation unless its id has results. `new` are those of the current entry."""
        found = new.get(operation.id) or self._ring.get(operation.id)
        if found is None:
            found = new[operation.id] = self._execute(operation, self.stamp)
        return list(found)

    def _once_each(self, operation: Operation, new: dict[bytes, Sequence[Result]]) -> list[Result]:
        """`_once` for each command of an operation with an id per command."""
        machine, joined, submit_index, commands = operation
        ids = split_ids(joined)
        if len({*ids}) < len(ids) or self._ring.has_any(ids) or not new.keys().isdisjoint(ids):
            pairs = zip(ids, commands, strict=True)
            return [_only(self._once(Operation(machine, ident, submit_index, [each]), new)) for ident, each in pairs]
        results = self._execute(operation, self.stamp)
        new.update(zip(ids, zip(results), strict=True))
        return results

    def _withhold_unreadable(self) -> None:
        """Tell the callers what a retry would. Only after the ring has its row, which must equal that of released nodes."""
        while self._unreadable:
            self._unreadable.pop()[:] = [operations.UNREADABLE]

    def _purge(self, table: str) -> bool:
        """Delete the first rows of a removed machine's table. Returns False if it was empty."""
        machine, _, name = table.partition(".")
        tables = self.overlay.view(machine, [name])
        rows = tables.scan(name, limit=limits.PURGE_ROWS)
        for key, _ in rows:
            tables.delete(name, key)
        return bool(rows)

    def _execute(self, operation: Operation, stamp: int) -> list[Result]:
        if operation.submit_index < self._ring.floor:
            return [[operations.UNKNOWN]] * len(operation.commands)
        found = self._machines.get(operation.machine)
        if found is None:
            error = Rejected(f"no state machine is called {operation.machine!a:.80}", subject=operation.machine)
            error.code = "no-machine"
            return [operations.rejection(error)] * len(operation.commands)
        machine, tables = found
        commands = operation.commands
        apply_many: ApplyMany | None = getattr(machine, "apply_many", None)
        if apply_many is None or not isinstance(machine, GatedMachine):
            return self._run(machine.apply, commands, tables, stamp)
        results: list[Result] = []
        while len(results) < len(commands):
            results += self._run_many(apply_many, commands, len(results), tables, stamp)
            if len(results) < len(commands):
                results += self._run(machine.apply, [commands[len(results)]], tables, stamp)
        return results

    def _run_many(
        self, apply_many: ApplyMany, commands: list[Value], start: int, tables: Tables, stamp: int
    ) -> list[Result]:
        """The results of as many commands from `start` on as `apply_many` takes."""
        if self._result_bytes + len(commands) * limits.RESULT_BYTES > limits.ENTRY_RESULT_BYTES:
            return []
        try:
            values = apply_many(commands, start, tables, stamp)
        except (StorageRefusal, MemoryError) as error:
            raise self._stop(error, tables) from error
        self.overlay.keep()
        self._result_bytes += sum(map(len, values))
        return [[DONE, value] for value in values]

    def _run(
        self, work: Callable[[T, Tables, int], Value], subjects: Sequence[T], tables: Tables, stamp: int
    ) -> list[Result]:
        """Call `work` with each of `subjects`. The writes of a call that fails are undone, and the failure is its result."""
        keep = self.overlay.keep
        results: list[Result] = []
        for subject in subjects:
            try:
                value = work(subject, tables, stamp)
                result = [DONE, value]
                if type(value) is bytes:
                    size = len(value)
                elif value is None:
                    size = NOTHING_BYTES  # of each machine's `tick` after each entry
                else:
                    packed = pack([result])  # What cannot be packed fails here, and is undone.
                    size = len(packed)
                    if size <= limits.RESULT_BYTES and not is_readable(packed):
                        self._unreadable.append(result)
                self._result_bytes += size
                if size > limits.RESULT_BYTES or self._result_bytes > limits.ENTRY_RESULT_BYTES:
                    raise Rejected(f"an answer of {size} bytes", remedy=f"up to {limits.RESULT_BYTES} are kept")
            except (StorageRefusal, MemoryError) as error:
                raise self._stop(error, tables) from error
            except BaseException as error:  # noqa: BLE001 - it is the call's result
                self.overlay.rollback()
                self.overlay.begin()
                results.append(_failure(error))
            else:
                keep()
                results.append(result)
        return results

    def _stop(self, error: StorageRefusal | MemoryError, tables: Tables) -> StorageRefusal:
        """The error that stops this node in a call of the machine that owns `tables`."""
        name = next(name for name, (_, own) in self._machines.items() if own is tables)
        reason, remedy = "out of memory", "free memory, or correct the state machine; then restart the node"
        if isinstance(error, StorageRefusal):
            reason, remedy = error.message, error.remedy or "check the disk, then restart the node"
        text = f"the state machine {name!a} cannot apply log entry {self._index}: {reason}"
        return (DataVersion if isinstance(error, DataVersion) else StorageFailed)(text, subject=name, remedy=remedy)


def _only(results: list[Result]) -> Result:
    """The result of a command, unless its id is that of several."""
    return results[0] if len(results) == 1 else [operations.UNKNOWN]


def _tick(machine: StateMachine, tables: Tables, stamp: int) -> Value:
    return machine.tick(tables, stamp)


def _failure(error: BaseException) -> Result:
    if isinstance(error, Rejected):
        with suppress(Exception):  # A subclass may lack the texts.
            return operations.rejection(error)
    log.error("a state machine failed; the command is refused on every node alike", exc_info=error)
    return [operations.FAILED, type(error).__name__]
