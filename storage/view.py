"""A read-only view of one durable state of the tables and their runs, backed by an LMDB read transaction."""

import sys
from bisect import bisect_left
from collections.abc import Iterator, Mapping
from heapq import merge
from itertools import chain, islice, takewhile
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from raftcluster.internal import limits
from raftcluster.internal.machines.row_meter import metered
from raftcluster.storage import runs
from raftcluster.storage.environment import Environment, LmdbError
from raftcluster.storage.lookup import BloomFilter, RowFinder
from raftcluster.storage.ports import Finder, Row, size_of
from raftcluster.storage.runs import Generations

if TYPE_CHECKING:
    from raftcluster.storage.environment import Database, Transaction

    Handles = dict[str, Database]

CHECKPOINT: Final = "checkpoint"
INDEX: Final = b"index"
ANCHOR: Final = b"anchor"

PAGING_ROWS: Final = 100
"""Minimum `limit` for an open-ended scan of a large table to be treated as one page of a longer read."""
PAGING_TABLE_ROWS: Final = 100_000
"""Minimum number of rows in a table for its scans to be treated as pages of a longer read (see `PAGING_ROWS`)."""
SAMPLE_ROWS: Final = 256
"""Maximum number of rows sampled to estimate the size of a table."""
ROW_WIRE_BYTES: Final = 5
"""Overhead of a small row in a snapshot, in addition to its key and value."""

_NO_ROWS: Final[Mapping[bytes, bytes]] = {}


class StoreState(NamedTuple):
    """The state of the databases after a transaction of the checkpoint thread."""

    env: Environment
    handles: Handles
    generations: Generations
    row: bytes | None
    """The stored form of `generations`. A reader uses it to check that its transaction sees the same generations."""
    filters: dict[str, BloomFilter]
    """The Bloom filter of each table that has one.

    A filter contains all keys of its table and the table's runs, and may also contain those of the next checkpoint.
    """


class _Paging(NamedTuple):
    """The last page of a long read, kept so that the next page can continue from it."""

    table: str
    rows: list[Row]
    """The rows already read. The caller may not have used all of them."""
    later_rows: Iterator[Row]


class View:
    """One durable state of the tables, as seen by a read transaction.

    Only one thread at a time may use it. LMDB's errors propagate, for the store to translate.
    """

    def __init__(self, transaction: Transaction, state: StoreState) -> None:
        self.env = state.env
        handles = state.handles
        self.handles = handles
        self.transaction = transaction
        self.commits = transaction.id()
        """Number of commits to the file that this view reflects."""
        self.filters = state.filters
        self.generations = {
            table: [(each.index, [handles[run] for run in each.runs]) for each in reversed(found)]
            for table, found in state.generations.items()
        }
        """The generations of each table that has runs, newest first. Within a generation, runs are oldest first."""
        self._state = state
        self._paging: _Paging | None = None
        self.finders: dict[str, Finder] = {}
        self.recent: dict[tuple[str, bytes], bytes | None] = {}
        """Cache of small rows. Applying each log entry reads the same few rows, and a view's contents never change."""
        # For each table, a key range known to be empty: from the start of its last scan to the next key, or to None for
        # the end of the table. Each log entry scans several tables for expired rows, usually within such a gap.
        self._gaps: dict[str, tuple[bytes, bytes | None]] = {}
        self.first_keys: dict[str, bytes] = {}
        """The first key of each table with runs, cached once a scan has started at the beginning of the table.

        Rows removed from the head of a queue stay in its runs for a long time, and each scan would have to skip them
        all.
        """
        self.reached = read_reached(transaction, handles[CHECKPOINT])
        """The log index and the anchor of the newest checkpoint in this view, or None if there is no checkpoint."""

    def abort(self) -> None:
        self.recent.clear()
        self._gaps = {}  # Another view may share the old dictionary.
        self._paging = None
        self.transaction.abort()

    def share_gaps(self, other: View) -> None:
        """Share what scans learn about empty key ranges with a view of the same checkpoint, on any thread."""
        self.first_keys = other.first_keys
        self._gaps = other._gaps

    def finder(self, table: str) -> Finder:
        if table not in self.handles:
            return _NO_ROWS
        if table not in self.finders:
            found = self.handles[table], self.filters.get(table), self.generations.get(table, [])
            self.finders[table] = RowFinder(self.transaction.get, *found, runs.REMOVED, LmdbError, self.env.refusal)
        return self.finders[table]

    def get(self, table: str, key: bytes) -> bytes | None:
        return self.finder(table).get(key)

    def scan(self, table: str, start: bytes, stop: bytes | None, limit: int) -> list[Row]:
        if table not in self.handles or limit <= 0 or self._is_in_gap(table, start, stop):
            return []
        if stop is None and self._is_page(table, start, limit):
            return self._page(table, start, limit)
        begin = start[: limits.KEY_BYTES]
        first_key = self.first_keys.get(table)
        if first_key is not None and type(start) is bytes and start < first_key:
            rows = self.rows(table, first_key)
        else:
            rows = self.rows(table, begin, behind=begin < start)
        first = list(islice(rows, 1))
        if first and not start and table in self.generations:
            self.first_keys[table], _ = first[0]
        self._gaps[table] = bytes(start), first[0][0] if first else None
        rows = chain(first, rows) if first else iter(())
        if stop is not None:
            rows = takewhile(lambda row: row[0] < stop, rows)
        return list(islice(rows, int(min(limit, sys.maxsize))))  # A state machine may pass infinity.

    def scan_within(self, table: str, start: bytes, stop: bytes | None, limit: int) -> list[Row]:
        if stop is None or table not in self.generations or self._is_in_gap(table, start, stop):
            return self.scan(table, start, stop, limit)
        first = max(start, self.first_keys.get(table, b""))
        begin = first[: limits.KEY_BYTES]
        rows = list(islice(self.rows(table, begin, behind=begin < first, stop=stop), limit))
        if rows and not start:
            self.first_keys[table], _ = rows[0]
        return rows

    def horizon(self, table: str, start: bytes, keys: int) -> bytes | None:
        sources = [runs.keys_of(self.transaction, run, start[: limits.KEY_BYTES]) for run in self._runs_of(table)]
        return next(islice(filter(start.__lt__, merge(*sources)), keys - 1, None), None)

    def _is_page(self, table: str, start: bytes, limit: int) -> bool:
        """Return True if an open-ended scan is probably one of many that page through a large table."""
        is_usual = type(start) is bytes and len(start) <= limits.KEY_BYTES and type(limit) is int
        return (
            is_usual
            and PAGING_ROWS <= limit <= PAGING_TABLE_ROWS
            and self.transaction.stat(self.handles[table])["entries"] >= PAGING_TABLE_ROWS
        )

    def _page(self, table: str, start: bytes, limit: int) -> list[Row]:
        """Return `limit` rows starting at `start`, reusing the last page's cursors if this page continues it.

        New cursors would have to seek in every run, and their read-ahead window would start small again.
        """
        last = self._paging
        self._paging = None  # After an error, the cursors' positions are unknown.
        if last is not None and last.table == table and last.rows[0][0] <= start <= last.rows[-1][0] + b"\0":
            rows = last.rows[bisect_left(last.rows, start, key=itemgetter(0)) :]
            later_rows = last.later_rows
        else:
            rows = []
            later_rows = self.rows(table, start)
        rows += islice(later_rows, max(0, limit - len(rows)))
        if len(rows) >= limit:
            self._paging = _Paging(table, rows, later_rows)
        return rows[:limit]

    def _is_in_gap(self, table: str, start: bytes, stop: bytes | None) -> bool:
        """Return True if the last scan has shown that the table has no row with start <= key < stop."""
        if table not in self._gaps or type(start) is not bytes or not (stop is None or type(stop) is bytes):
            return False  # Some bytes-like types fail in a scan, and must fail on every node, whatever is cached.
        gap_start, next_key = self._gaps[table]
        return gap_start <= start and (next_key is None or (stop is not None and stop <= next_key))

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[Row]:
        if table not in self.handles:
            return []
        rows = runs.table_rows_before(self.transaction, self.handles[table], self._runs_of(table), stop)
        return list(islice(takewhile(lambda row: row[0] >= start, rows), limit))

    def tables(self) -> list[str]:
        return sorted(name for name in self.handles if name != CHECKPOINT and runs.MARK not in name)

    def rows(
        self, table: str, start: bytes = b"\0", *, behind: bool = False, stop: bytes | None = None
    ) -> Iterator[Row]:
        """Return the rows with start <= key < stop in key order. If `behind` is True, `start` itself is excluded."""

        def rows_of(name: str) -> Iterator[Row]:
            rows = runs.rows_from(self.transaction, self.handles[name], start, behind=behind)
            rows = metered(self.env.read_ahead.along(rows, self.transaction, name))
            if stop is None:
                return rows
            end = stop  # Pyright does not narrow `stop` inside the lambda.
            return takewhile(lambda row: row[0] < end, rows)

        oldest_first = [run for generation in self._state.generations.get(table, ()) for run in generation.runs]
        return runs.table_rows(rows_of(table), [rows_of(run) for run in reversed(oldest_first)])

    def _runs_of(self, table: str) -> list[Database]:
        """Return the table's runs, newest first."""
        return [run for _, each in self.generations.get(table, ()) for run in reversed(each)]

    def counts(self) -> Mapping[str, int]:
        """Return the number of rows of each table that has no runs."""
        return {
            table: self.transaction.stat(self.handles[table])["entries"]
            for table in self.tables()
            if table not in self.generations
        }

    def estimate_bytes(self, table: str) -> int:
        """Estimate the table's size in a snapshot, in bytes. Each version of a row in a run counts as an extra row."""
        sample = take_rows(islice(self.rows(table), SAMPLE_ROWS), limits.SNAPSHOT_CHUNK_BYTES)
        if not sample:
            return 0
        stats = [self.transaction.stat(each) for each in [self.handles[table], *self._runs_of(table)]]
        rows: int = sum(each["entries"] for each in stats)
        # The first rows may be far larger than the rest, but all of them fit into the table's pages.
        page_bytes: int = sum((each["leaf_pages"] + each["overflow_pages"]) * each["psize"] for each in stats)
        return min(page_bytes, rows * size_of(sample) // len(sample) + rows * ROW_WIRE_BYTES)


def take_rows(rows: Iterator[Row], most_bytes: int) -> list[Row]:
    """Take rows from `rows`, up to and including the one that brings their total size to `most_bytes`."""
    taken: list[Row] = []
    size = 0
    for row in rows:
        taken.append(row)
        size += len(row[0]) + len(row[1])
        if size >= most_bytes:
            break
    return taken


def read_reached(transaction: Transaction, meta: Database) -> tuple[int, bytes] | None:
    """Return the log index and the anchor of the last checkpoint, or None if no checkpoint was written yet."""
    index = transaction.get(INDEX, None, meta)
    anchor = transaction.get(ANCHOR, None, meta)
    return None if index is None or anchor is None else (int.from_bytes(index), anchor)
