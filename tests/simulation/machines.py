"""The ledger, a state machine whose contents reveal reordered, repeated, lost and undone writes."""

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.machine import ReadTables, Tables

LINES = "lines"
STATE = "state"


class Ledger:
    """A `raftcluster.machine.StateMachine`. Commands: ["add", number], ["refuse", number], ["break", number]."""

    name = "ledger"
    schema = 1
    tables = (LINES, STATE)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Write a line and return its position.

        If the command asks for it, refuse or fail after the write, which the applier must then undo.
        """
        kind, number = command
        position = count(tables) + 1
        tables.put(LINES, position.to_bytes(8, "big"), number.to_bytes(8, "big"))
        tables.put(STATE, b"count", position.to_bytes(8, "big"))
        if kind == "refuse":
            raise Rejected(f"refusing {number}", subject="ledger", remedy="none")
        if kind == "break":
            raise KeyError(number)
        return position

    def tick(self, tables: Tables, time: int) -> None:
        """Count the entries and keep the last stamp."""
        ticks = int.from_bytes(tables.get(STATE, b"ticks") or b"", "big") + 1
        tables.put(STATE, b"ticks", ticks.to_bytes(8, "big"))
        tables.put(STATE, b"time", time.to_bytes(8, "big"))


def count(tables: ReadTables) -> int:
    """Return the number of lines in the ledger."""
    return int.from_bytes(tables.get(STATE, b"count") or b"", "big")
