"""The storage interfaces, `Log` and `TableStore`, and the values that they exchange.

See the package docstring for the durability rules.
"""

import re
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import chain
from typing import Final, Literal, NamedTuple, Protocol

from raftcluster.errors import Rejected
from raftcluster.internal import limits

Entry = tuple[bytes, int, int]
"""A log entry: (command, index, term). The Raft engine uses the same order."""

Record = (
    tuple[Literal["append"], bytes, int, int]  # Adds an entry: its command, the next index, and its term.
    | tuple[Literal["truncate"], int]  # Removes the entries from this index on.
    | tuple[Literal["cut"], int]  # Removes the entries below this index.
    | tuple[Literal["reset"]]  # Removes all entries.
    | tuple[Literal["vote"], int, str | None]  # Sets the term, and the candidate that this node voted for in it.
    | tuple[Literal["commit"], int]  # Sets the commit index.
)

Health = Literal["ok", "full", "failed"]
"""Health of a store.

A "full" store writes its queued work once there is disk space again. A "failed" store never writes again.
"""


Row = tuple[bytes, bytes]
"""A (key, value) pair."""

Chunk = tuple[str, list[Row]]
"""A table's name and some of its rows, in key order. The chunks of a table follow each other in order."""

Changes = Mapping[bytes, bytes | None]
"""Maps each changed key to its new value, or to None if the key is removed."""

TABLE_NAME: Final = re.compile(r"[a-z][a-z0-9_]{0,31}\.[a-z][a-z0-9_]{0,63}")
"""Pattern for a full table name, `machine.table`, which also names its LMDB database. Dotless names are internal."""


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
    """Validate and yield the chunks of a received snapshot, one at a time.

    Table names must be valid, and keys and values must be bytes. Keys must be 1 to 511 bytes long and in ascending
    order. Raises `InvalidSnapshot` otherwise, and in place of any exception that `chunks` raises.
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
    """The entries, in index order without gaps. Their checksums have been verified."""
    term: int
    vote: str | None
    commit: int


class Log(Protocol):
    """Durable, ordered storage for the records of the replicated log.

    The tick thread calls `submit`, `block` and `close`. The writer thread calls `on_durable` and `on_health`, which
    must do no more than signal another thread.
    """

    health: Health
    on_durable: Callable[[int], None]
    """Callback that receives the latest durable ticket, which is a number returned by `submit`."""
    on_health: Callable[[Health, str], None]
    """Called with the log's new health and the reason for it."""

    def load(self) -> LogImage:
        """Read the log. Raises `StorageFailed` when it is damaged."""

    def scrub(self) -> int:
        """Verify the durable part of the log, as `load` does, and return the number of entries.

        Raises `StorageFailed` if the log is damaged, and `Unavailable` once it is closed. May be called from any
        thread.
        """

    def submit(self, records: Sequence[Record]) -> int:
        """Queue `records` without blocking, and return their ticket. Tickets start at 1 each time the log is opened."""

    def block(self) -> int:
        """Wait until everything submitted so far is durable, and return the last ticket.

        Raises `StorageFull` or `StorageFailed` if the records cannot be written.
        """

    def close(self) -> None:
        """Write the queued records, then close. Idempotent.

        Records that cannot be written because the disk is full or has failed are lost.
        """


@dataclass(frozen=True, slots=True)
class Unit:
    """The changes of one checkpoint, written in one transaction."""

    index: int
    """The log index up to which these changes bring the tables. The index stored on disk never decreases."""
    changes: Mapping[str, Changes]
    """Maps the full name of each changed table to its changes."""
    anchor: bytes
    """The Raft engine's own state at this index. It is opaque to the storage layer."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The contents of all tables as of one checkpoint (see `Unit`)."""

    index: int
    anchor: bytes
    counts: Mapping[str, int]
    """Number of rows in each table. Tables that cannot currently be counted are omitted."""
    chunks: Generator[Chunk]
    """A generator of the rows of all tables. An empty table has no chunk.

    The generator holds a read transaction, which pins all pages replaced since it began, so exhaust it or close it with
    `contextlib.closing`. It raises `Unavailable` once the store is closed, and may do so after `install` has replaced
    the tables. The store aborts a read that makes its file grow too much: the generator then raises `StorageFull`, or
    `Unavailable` if the reader had stalled.
    """


class Finder(Protocol):
    """Looks up keys in one stored table."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of `key`, or None."""


class RowSource(Protocol):
    """One durable state of the tables. The methods are documented on `TableStore`."""

    def get(self, table: str, key: bytes) -> bytes | None: ...
    def scan(self, table: str, start: bytes, stop: bytes | None, limit: int) -> list[Row]: ...
    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[Row]: ...


class TableStore(Protocol):
    """Storage for the state machines' tables, written one checkpoint at a time.

    The tick thread reads, and calls `refresh` and `close`. Any thread may call `snapshot`. `checkpoint` and `install`
    return immediately. The checkpoint thread calls their `done` callbacks and `on_health`, in order; these callbacks
    must do no more than signal another thread.

    While the disk is full, the current unit is retried and reads continue. After a failure, `done` is never called
    again.
    """

    health: Health
    on_health: Callable[[Health, str], None]
    """Called with the store's new health and the reason for it."""

    def anchor(self) -> tuple[int, bytes] | None:
        """Return the index and anchor of the newest checkpoint as of the last `refresh`, or None if there is none."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value of `key` as of the last `refresh`, or None."""

    def finder(self, table: str) -> Finder:
        """Return an object that looks up many keys of one table. It is valid until the next `refresh` or `renew`."""

    def scan(self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000) -> list[Row]:
        """Return the first `limit` rows with start <= key < stop, in key order, as of the last `refresh`."""

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[Row]:
        """Return the last `limit` rows with start <= key < stop, in descending order, as of the last `refresh`."""

    def scan_within(self, table: str, start: bytes, stop: bytes | None, limit: int) -> list[Row]:
        """Return the same rows as `scan`, which may pass over removed rows after `stop`. This method does not."""
        ...

    def horizon(self, table: str, start: bytes, keys: int) -> bytes | None:
        """Return a key after `start`, or None for the end, up to which a scan skips at most `keys` removed rows."""
        ...

    def pin(self) -> AbstractContextManager[RowSource]:
        """Return the rows as of the last `refresh` or a later checkpoint, for one `with` block on any thread.

        Later checkpoints do not change them. `close` waits for the block, so keep it to seconds. This call, or entering
        the block, may raise `Unavailable` if the tables were closed or replaced by a snapshot.
        """

    def refresh(self) -> None:
        """Make the newest durable checkpoint visible to reads."""

    def renew(self) -> None:
        """Release the old pages that the read transaction pins, so that their space can be reused.

        Reads see the same rows as before. This is cheap enough to call on every tick.
        """

    def record_log_end(self) -> None:
        """Queue a write that records how much of this node's log is durable. Every checkpoint records this too.

        The rows and the anchor are unchanged.
        """

    def checkpoint(self, unit: Unit, done: Callable[[bool], None]) -> None:
        """Write `unit` durably, then call `done(True)`.

        If the tables have already reached the unit's index, call `done(False)` instead. The caller must not modify the
        unit's changes afterward.
        """

    def snapshot(self, chunk_bytes: int = limits.SNAPSHOT_CHUNK_BYTES) -> Snapshot | None:
        """Return the tables as of the newest durable checkpoint, in chunks of about `chunk_bytes`.

        Returns None if nothing was ever written. Raises `Unavailable` once the store is closed.
        """

    def estimate_snapshot_bytes(self) -> int:
        """Estimate the size of a snapshot's rows on the wire, in bytes. May be called from any thread."""

    def install(self, index: int, anchor: bytes, chunks: Iterable[Chunk], done: Callable[[bool], None]) -> None:
        """Replace all tables atomically, then call `done(True)`.

        Nothing changes, and `done(False)` is called, if the index would move backward, if `chunks` is invalid or
        raises, or if the disk is full. `chunks` is consumed on the checkpoint thread.
        """

    def close(self) -> None:
        """Finish the queued work, then close. Idempotent."""
