"""Protocols for replicated state machines and their tables. `StateMachine` describes the contract."""

from collections.abc import Callable, Sequence
from typing import Protocol, runtime_checkable

from raftcluster.codec import Value
from raftcluster.internal.machines.all_rows import ALL_ROWS

REQUIRED = ("name", "schema", "tables", "apply")
"""The attributes that every `StateMachine` must have. The others are optional."""


class ReadTables(Protocol):
    """Read access to the tables of one state machine. Valid only during the call to which it is passed."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value of `key` in `table`, or None if there is no such row."""

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = ALL_ROWS
    ) -> list[tuple[bytes, bytes]]:
        """Read a range of rows in key order.

        Args:
            table: One of the names in the state machine's `tables`.
            start: Inclusive lower bound.
            stop: Exclusive upper bound, or None for the end of the table.
            limit: Maximum number of rows to return. By default, all rows of the range are returned.

        Returns:
            The key and the value of each row.
        """


class Tables(ReadTables, Protocol):
    """Read and write access to the tables of one state machine.

    Valid only during the call of `apply` or `tick` to which it is passed.
    """

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Store `value` under `key` in `table`. A key has 1 to 511 bytes."""

    def delete(self, table: str, key: bytes) -> None:
        """Remove the row of `key` from `table`, if there is one."""


@runtime_checkable
class StateMachine(Protocol):
    """The interface of a replicated state machine. Plain class attributes may serve as its properties.

    The node calls the methods on its tick thread. An implementation must follow these rules:

    1. `apply` is **deterministic**. Every node calls it with the same sequence of commands, and must end up with the
       same tables and results. It therefore depends only on its tables, the command and the cluster time. It uses no
       clocks, random numbers, I/O, environment, mutable attributes or set ordering.
    2. `apply` changes its tables and nothing else. For side effects on files, links or mail, write a reconciler that
       compares the tables with reality afterward.
    3. `apply` rejects a command by raising `Rejected`. Its writes are then undone, and the caller receives the error.
       Any other exception also undoes the writes and fails only that command, identically on every node. Only
       `MemoryError` and a `StorageRefusal` from the tables stop the node, so `apply` must neither catch nor raise
       these. If the tables raise one, the node stops even if it is caught.
    4. Each call does a bounded amount of work, so a scan of a range that can grow needs a `limit`. A call that would
       wait for a node or a worker raises `Rejected`.
    5. A key is at most 511 bytes and a value at most 80 MiB. A packed result is at most 16 KiB, because every node
       stores it. A command that exceeds one of these limits is rejected.

    A state machine may also define `inspect(table, key, value)`, which raises for a malformed row, so that `raftcluster
    verify` finds that row.

    A node refuses a program that lacks one of its state machines. If the code of one is lost, close all nodes, replace
    the content of `machines.json` in each data directory with `{}`, and open them without it. Its rows stay unused.
    """

    @property
    def name(self) -> str:
        """The name, which is unique in the cluster. It matches `[a-z][a-z0-9_]*` and has at most 32 characters."""

    @property
    def schema(self) -> int:
        """The version of the table format, which a `Migration` increases.

        A node whose state machine has a different schema is refused.
        """

    @property
    def tables(self) -> Sequence[str]:
        """The names of the tables. For example, table `counts` of `limits` is the LMDB database `limits.counts`."""

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one command.

        Args:
            command: The command as it was proposed, as a plain value that msgpack can hold.
            tables: The state machine's own tables.
            time: The cluster time in milliseconds since the epoch. It never decreases, except that restoring a backup
                with `today` may set it back.

        Returns:
            The result for the caller, as a plain value.

        Raises:
            Rejected: The state machine refuses the command. Its writes are undone.
        """

    def tick(self, tables: Tables, time: int) -> None:
        """Do a bounded amount of background work, such as removing expired rows. This method is optional.

        The node calls it after the commands of each log entry, so it is not called while the cluster is idle.
        """


ApplyMany = Callable[[list[Value], int, Tables, int], list[bytes]]
"""Type of `apply_many(commands, start, tables, time)`, an optional fast path of built-in state machines.

It applies the commands from position `start` on, and returns their packed results, exactly as `apply` would one by one.
It may stop early and leave the next command to `apply`, but must then have made no changes for that command. Any
exception from `apply_many` stops the node, because the writes made so far cannot be undone.
"""


@runtime_checkable
class Inspectable(Protocol):
    """An optional state machine capability that lets `Node.verify` find damaged rows."""

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise an exception of any type for a row that `apply` and `tick` would never write.

        It is called for every row, so it should take about a microsecond. It may be called on any thread, even while
        `apply` runs, so it must depend only on its arguments.
        """
