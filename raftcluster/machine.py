"""The protocol of a replicated state machine. An implementation has these duties:

1. `apply` is **deterministic**: it depends on its tables, the command and the cluster time alone -- no clock, random number,
   IO, environment, attribute that changes, or iteration over a set. Every node calls it with the same sequence of commands.
2. `apply` changes its tables and nothing else. Effects on files, links or mail are the work of a reconciler, which compares the
   tables with reality afterwards.
3. `apply` rejects a command by raising :class:`raftcluster.errors.Rejected`: its writes are undone, and the caller gets the
   error. Any other exception also undoes the writes and fails that command alone, on every node alike. Only `MemoryError` and the
   `StorageRefusal` of its tables stop the node: `apply` neither catches nor raises them.
4. Work per call is bounded: scans take a `limit`.
5. Keys have at most 511 bytes, values `limits.VALUE_BYTES`, and packed results `limits.RESULT_BYTES`, since every node keeps
   them. A command that exceeds a limit is rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol, runtime_checkable

from raftcluster.codec import Value

REQUIRED = ("name", "schema", "tables", "apply")
"""The parts of a `StateMachine` that are not optional."""


class ReadTables(Protocol):
    """One machine's tables, for reading. Valid only during the call that they are passed to."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """The value of `key`, or None."""

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000
    ) -> list[tuple[bytes, bytes]]:
        """Up to `limit` rows with start <= key < stop, in key order."""


class Tables(ReadTables, Protocol):
    """One machine's tables, for reading and writing. Valid only during the `apply` or `tick` that they are passed to."""

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Write the row. A key has 1 to 511 bytes."""

    def delete(self, table: str, key: bytes) -> None:
        """Remove `key` if it is there."""


@runtime_checkable
class StateMachine(Protocol):
    """See the duties above. Thread: methods are called on the node's tick thread, between two log entries.

    Class attributes serve as properties.
    """

    @property
    def name(self) -> str:
        """[a-z][a-z0-9_]*, unique in the cluster, at most 32 characters."""

    @property
    def schema(self) -> int:
        """Version of the tables. Nodes with another one are refused; a `Migration` raises it in a running cluster."""

    @property
    def tables(self) -> Sequence[str]:
        """Short names: `records` of machine `greylist` is the LMDB database `greylist.records`."""

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one command at cluster time `time` (milliseconds, never decreasing) and return its result.

        `command` and the result are plain msgpack values.
        """

    def tick(self, tables: Tables, time: int) -> None:
        """Optional: do bounded background work, such as expiry. Called after the commands of each log entry, so not while idle."""


ApplyMany = Callable[[list[Value], int, Tables, int], list[bytes]]
"""`apply_many(commands, start, tables, time)`, which a built-in machine may have: the results of a run of `commands[start:]`, exactly
as `apply` would give them one by one. It stops before a command that it leaves to `apply`, and has changed nothing for that one.
Whatever it raises stops the node, since its writes cannot be undone."""


@runtime_checkable
class Inspectable(Protocol):
    """Optional part of a state machine: lets `Node.verify` find damaged rows."""

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise any `Exception` for a row that `apply` and `tick` never write. Takes about 1 us.

        Thread: any, also while `apply` runs, so it depends on its arguments alone.
        """
