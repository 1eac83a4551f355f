"""A state machine written by hand, for tests: a command names a counter and adds one to it."""

from raftcluster.codec import Value
from raftcluster.machine import Tables


class Counter:
    name, schema, tables = "counter", 1, ("totals",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        total = int(tables.get("totals", command.encode()) or b"0") + 1
        tables.put("totals", command.encode(), str(total).encode())
        return total

    def tick(self, tables: Tables, time: int) -> None:
        """A counter has nothing to clean up."""
