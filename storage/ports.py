"""Defines the interfaces of the storage, `Log` and `TableStore`, and the values that they exchange.

The package's docstring states the rules of durability.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, Literal, NamedTuple, Protocol

from raftcluster.errors import Rejected
from raftcluster.internal import limits

Entry = tuple[bytes, int, int]
"""An entry of the log is its command, its index and its term. The Raft engine uses the same order."""

Record = (
    tuple[Literal["append"], bytes, int, int]  # Adds an entry: its command, the next index, and its term.
    | tuple[Literal["truncate"], int]  # Removes the entries from this index on.
    | tuple[Literal["cut"], int]  # Removes the entries below this index.
    | tuple[Literal["reset"]]  # Removes all entries.
    | tuple[Literal["vote"], int, str | None]  # Sets the term, and the candidate that has this node's vote in it.
    | tuple[Literal["commit"], int]  # Sets the commit index.
)

Health = Literal["ok", "full", "failed"]
"""A store that is "full" writes what is queued once there is space. One that has "failed" never writes again."""


Row = tuple[bytes, bytes]
"""A row is a key and its value."""

Chunk = tuple[str, list[Row]]
"""A chunk is a table's name and some of its rows in key order. The chunks of a table follow each other in order."""

Changes = Mapping[bytes, bytes | None]
"""Maps each changed key to its new value, or to None if the key is removed."""

TABLE_NAME: Final = re.compile(r"[a-z][a-z0-9_]{0,31}\.[a-z][a-z0-9_]{0,63}")
"""A table's full name is `machine.table`, which also names its LMDB database. Names without a dot are internal."""


def check_table(name: str) -> str:
    """Return `name` if it is a valid full table name, and raise `Rejected` otherwise."""
    if not TABLE_NAME.fullmatch(name):
        raise Rejected(f"{name!r} is no table name", subject=name, remedy="use machine.table, lower case")
    return name


def size_of(rows: Iterable[Row]) -> int:
    """Return the number of bytes in all keys and values of `rows`."""
    return sum(map(len, chain.from_iterable(rows)))


class InvalidSnapshot(Exception):
    """A received snapshot is malformed or incomplete."""


def validated(chunks: Iterable[Chunk]) -> Iterator[Chunk]:
    """Check the chunks of a received snapshot one by one, and yield them.

    Table names and types must be valid, and keys must have 1 to 511 bytes and ascend. Raises `InvalidSnapshot`
    otherwise, and for whatever `chunks` raises.
    """
    last: dict[str, bytes] = {}
    longest = limits.KEY_BYTES
    try:
        for table, rows in chunks:
            previous = last.get(check_table(table), b"")
            clean = list(rows)
            for key, value in clean:
                if type(key) is not bytes or type(value) is not bytes or len(key) > longest or key <= previous:
                    raise InvalidSnapshot(
                        f"the row of {table} after {previous!r:.60} is out of order or cannot be stored"
                    )
                previous = key
            last[table] = previous
            yield table, clean
    except InvalidSnapshot:
        raise
    except Exception as error:
        raise InvalidSnapshot(repr(error)) from error


class LogImage(NamedTuple):
    """The durable content of a log."""

    entries: list[Entry]
    """The entries ascend without a gap, and their checksums have been verified."""
    term: int
    vote: str | None
    commit: int


class Log(Protocol):
    """Stores the records of the replicated log durably and in order.

    The tick thread calls `submit`, `block` and `close`. The writer thread calls `on_durable` and `on_health`, which
    must only signal.
    """

    health: Health
    on_durable: Callable[[int], None]
    """The log calls this with the last ticket that has become durable."""
    on_health: Callable[[Health, str], None]
    """The log calls this with its new health and the reason for it."""

    def load(self) -> LogImage:
        """Read the log. Raises `StorageFailed` when it is damaged."""

    def scrub(self) -> int:
        """Verify what is durable, as `load` does, and return the number of entries.

        Raises `StorageFailed` for damage, and `Unavailable` once the log is closed. Any thread may call this.
        """

    def submit(self, records: Sequence[Record]) -> int:
        """Queue `records` and return their ticket. Tickets count from 1 for each opened log. This never blocks."""

    def block(self) -> int:
        """Wait until all that was submitted is durable, and return the last ticket.

        Raises `StorageFull` or `StorageFailed` if the disk does not take it.
        """

    def close(self) -> None:
        """Write the queued records, then close.

        Records that a full or failed disk does not take are lost. A further call does no harm.
        """


@dataclass(frozen=True, slots=True)
class Unit:
    """The changes of one checkpoint, written in one transaction."""

    index: int
    """The log index that the tables reach with it. It never decreases on disk."""
    changes: Mapping[str, Changes]
    """Maps the full name of each changed table to its changes."""
    anchor: bytes
    """The Raft engine's own state at this index. The storage keeps it without interpreting it."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The tables at the index of one durable unit."""

    index: int
    anchor: bytes
    counts: Mapping[str, int]
    """Maps each table to the number of its rows. Tables that cannot be counted at the moment are left out."""
    chunks: Generator[Chunk, None, None]
    """Yields the rows of all tables. A table without rows has no chunk.

    The generator holds a read transaction, and with it the space of all pages that were replaced since. So exhaust it,
    or close it with `contextlib.closing`. It raises `Unavailable` once the store is closed. The store ends a read that
    makes its file grow too much: the generator then raises `StorageFull`, or `Unavailable` if the reader had stalled.
    """


class Finder(Protocol):
    """Looks up keys in one stored table."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of `key`, or None."""


class TableStore(Protocol):
    """Stores the tables of the state machines, one checkpoint after another.

    The tick thread reads, and calls `refresh` and `close`. Any thread may call `snapshot`. `checkpoint` and `install`
    return at once. The checkpoint thread calls their `done`, and `on_health`, in order; these must only signal.

    While the disk is full, the current unit is retried and reads go on. After a failure `done` is never called again.
    """

    health: Health
    on_health: Callable[[Health, str], None]
    """The store calls this with its new health and the reason for it."""

    def anchor(self) -> tuple[int, bytes] | None:
        """Return the index and the anchor of the newest unit as of the last `refresh`, or None if there is no unit."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value of `key` as of the last `refresh`, or None."""

    def finder(self, table: str) -> Finder:
        """Return an object that looks up many keys of one table. It is valid until the next `refresh` or `renew`."""

    def scan(self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000) -> list[Row]:
        """Return the first `limit` rows with start <= key < stop, in key order, as of the last `refresh`."""

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[Row]:
        """Return the last `limit` rows with start <= key < stop, the last one first, as of the last `refresh`."""

    def refresh(self) -> None:
        """Make the newest durable unit visible to reads."""

    def renew(self) -> None:
        """Free the space that reads keep from being reused.

        Reads see the same rows as before. This is cheap enough for every tick.
        """

    def record_log_end(self) -> None:
        """Record soon how much of this node's log is durable, as each unit does. The rows and the anchor stay."""

    def checkpoint(self, unit: Unit, done: Callable[[bool], None]) -> None:
        """Write `unit` durably, then call `done(True)`.

        If the tables have reached its index already, `done(False)` is called instead. The unit's changes must not be
        modified any more.
        """

    def snapshot(self, chunk_bytes: int = limits.SNAPSHOT_CHUNK_BYTES) -> Snapshot | None:
        """Return the tables as of the newest durable unit, in chunks of about `chunk_bytes`.

        Returns None if nothing was ever written. Raises `Unavailable` once the store is closed.
        """

    def estimate_snapshot_bytes(self) -> int:
        """Return about how many bytes the rows of a snapshot take on the wire. Any thread may call this."""

    def install(self, index: int, anchor: bytes, chunks: Iterable[Chunk], done: Callable[[bool], None]) -> None:
        """Replace all tables at once, then call `done(True)`.

        Nothing changes, and `done(False)` is called, if that would turn the index back, if `chunks` is invalid or
        raises, or if the disk is full. `chunks` is consumed on the checkpoint thread.
        """

    def close(self) -> None:
        """Finish the queued work, then close. A further call does no harm."""
