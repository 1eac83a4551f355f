"""Recording of the calls to the application's state machines in a test cluster, for use by `replay`.

All nodes apply the same entries, so each entry is recorded from whichever node finishes it first. The recording is
therefore independent of log compaction, and of which nodes were stopped or received a snapshot.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, takewhile
from typing import Any, Final

from raftcluster.codec import Value, pack
from raftcluster.consensus import operations
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.machine import StateMachine, Tables
from raftcluster.objects import Replicated
from raftcluster.testing.recipes import Recipe, recipe_of

FIRST_ENTRY: Final = 2
"""The index of the first applied entry. Every log starts with one entry that no node applies."""

Writes = dict[tuple[str, bytes], bytes | None]
"""The last value that a call wrote to each (table, key). None means a deletion."""


@dataclass(slots=True)
class MachineCall:
    """One call of a state machine's `apply` or `tick`, with its outcome."""

    recipe: Recipe
    command: bytes | None
    """The packed command, or None for a tick."""
    time: int
    result: bytes = b""
    """The packed result or error. Empty for a tick, whose result the nodes discard."""
    writes: Writes = field(default_factory=dict)
    is_kept: bool = True
    """False if the node rolled back the writes after the call, as it does when the result is too large."""


class NotingTables:
    """A proxy for a state machine's tables that records all writes."""

    def __init__(self, tables: Tables) -> None:
        self.real = tables
        self.writes: Writes = {}
        self.has_undone = False
        """True if some writes were rolled back. `writes` then still has the right keys, but may have stale values."""

    def undo_writes(self, kept: int) -> None:
        real: Any = self.real
        real.undo_writes(kept)
        self.has_undone = True

    def put(self, table: str, key: bytes, value: bytes) -> None:
        self.real.put(table, key, value)
        self.writes[table, key] = value

    def delete(self, table: str, key: bytes) -> None:
        self.real.delete(table, key)
        self.writes[table, key] = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)


def perform(machine: Any, command: Value, tables: NotingTables, call: MachineCall) -> Value:
    """Call the machine's `apply` or `tick` and record the outcome in `call`. Results and errors pass through."""
    tables.writes = {}
    tables.has_undone = False
    try:
        value = machine.tick(tables, call.time) if call.command is None else machine.apply(command, tables, call.time)
    except BaseException as error:
        if call.command is not None:
            call.result = pack(_failure(error))
        raise
    call.writes = {row: tables.real.get(*row) for row in tables.writes} if tables.has_undone else tables.writes
    if call.command is not None:
        try:
            call.result = pack([operations.DONE, value])
        except Exception as error:  # noqa: BLE001 - The node fails to pack the value, too, and answers with that error.
            call.result = pack(_failure(error))
    return value


def _failure(error: BaseException) -> operations.Result:
    """Return the result that a node stores for a command that raised `error`."""
    if isinstance(error, REFUSALS):
        with suppress(Exception):  # A subclass may lack the message attributes.
            return operations.rejection(error)
    return [operations.FAILED, type(error).__name__]


class Recording:
    """The recorded state machine calls of one cluster. Written by the nodes' tick threads, readable from any thread."""

    def __init__(self) -> None:
        self._entries: dict[int, list[MachineCall]] = {}

    def add(self, index: int, calls: list[MachineCall]) -> None:
        """Store the calls of the log entry at `index`, unless another node already did."""
        self._entries.setdefault(index, calls)

    def calls(self) -> tuple[list[MachineCall], bool]:
        """Return the calls in log order, and whether the list is complete.

        The list stops at the first entry that was not recorded. Such a gap arises if an entry was applied only by nodes
        that the test opened outside its `Cluster`.
        """
        entries = self._entries.copy()
        indexes: Iterator[int] = takewhile(entries.__contains__, count(FIRST_ENTRY))
        calls = [call for index in indexes for call in entries[index]]
        return calls, len(calls) == sum(map(len, entries.values()))


class NodeRecorder:
    """A recorder that adds one running node's state machine calls to a `Recording`. Used on the node's tick thread."""

    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        # Calls of the entry currently being applied.
        self._calls: list[MachineCall] = []
        # The last call's tables, held until we know whether its writes were kept.
        self._last_tables: Tables | None = None

    def wrap(self, machine: StateMachine) -> Any:
        """Return a wrapper around `machine` that records its calls."""
        return _RecordedMachine(machine, self)

    def begin(self, call: MachineCall, tables: Tables) -> None:
        """Record a call that is about to run on `tables`."""
        self._update_is_kept()
        self._calls.append(call)
        self._last_tables = tables

    def on_entry(self, index: int) -> None:
        """Store the calls of the log entry at `index`, once the node has finished applying it.

        Not called if applying the entry stopped the node.
        """
        self._update_is_kept()
        self._recording.add(index, self._calls)
        self._calls = []

    def _update_is_kept(self) -> None:
        tables = self._last_tables
        if tables is not None:
            call = self._calls[-1]
            call.is_kept = all(tables.get(table, key) == value for (table, key), value in call.writes.items())
            self._last_tables = None


class _RecordedMachine:
    """A wrapper around an application state machine that reports its calls to a `NodeRecorder`."""

    def __init__(self, machine: StateMachine, recorder: NodeRecorder) -> None:
        self._machine = machine
        self._recorder = recorder
        self._recipe: Recipe | None = None
        self._tables: NotingTables | None = None

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        return self._call(command, pack(command), tables, time)

    def tick(self, tables: Tables, time: int) -> Value:
        if isinstance(self._machine, Replicated) or not hasattr(self._machine, "tick"):
            return None  # The tick of a replicated object does nothing.
        return self._call(None, None, tables, time)

    def _call(self, command: Value, packed: bytes | None, tables: Tables, time: int) -> Value:
        if self._recipe is None:
            self._recipe = recipe_of(self._machine)
        if self._tables is None or self._tables.real is not tables:
            self._tables = NotingTables(tables)
        call = MachineCall(self._recipe, packed, time)
        self._recorder.begin(call, tables)
        return perform(self._machine, command, self._tables, call)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._machine, name)
