"""Stores the tables in LMDB. Only the checkpoint thread writes, and every reader has a consistent view.

    machine.table     key -> value, as the state machine wrote them: one named database per table
    machine.table@N   recent changes on their way into the table: `runs.py`
    checkpoint        "index"  -> the log index that the tables have reached (8 bytes, big-endian)
                      "anchor" -> the engine's state there
                      "log"    -> durable frames of this node's log before the newest unit (8 bytes, big-endian)
                      "runs"   -> see `runs.py`

**Handles.** LMDB's handle of a named database is valid in transactions that began after the creating one had ended. So
the writer publishes handles and runs after its commit, as a new `State`. A reader takes the state, begins a
transaction, and starts again if the two do not match. Databases are emptied, never dropped: LMDB would give a dropped
one's number to the next while readers still use it.

**Filters.** A call of LMDB releases the interpreter lock and may wait 5 ms for it. So a table that gets many changes in
bursts gets a Bloom filter of all its keys, which answers for most absent ones. The writer adds a unit's keys before it
commits.

**Installing a snapshot.** LMDB holds the pages of a transaction in memory, and cannot reuse those that it replaces. So
a snapshot is written to a new file in small transactions, and that file then takes the place of the old one. The tick
thread reads the old file until its next `refresh`.

**Full disk.** A unit is retried and keeps its place before later ones. An install cannot be retried, because its source
is consumed, and so it is answered with False.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import partial
from itertools import chain, islice
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

from raftcluster.errors import RaftclusterError, Rejected, StorageFull, StorageRefusal
from raftcluster.internal import failpoints, limits
from raftcluster.storage import disk, runs
from raftcluster.storage.bloom import BloomFilter
from raftcluster.storage.environment import Environment, LmdbError, database_names, remove_drafts
from raftcluster.storage.filter_builder import FilterBuilder
from raftcluster.storage.long_reads import LongReads
from raftcluster.storage.ports import Chunk, Finder, Health, InvalidSnapshot, Row, Snapshot, Unit, validated
from raftcluster.storage.rows import RowFinder, sorted_rows
from raftcluster.storage.runs import Generations, RunGeneration
from raftcluster.storage.view import ANCHOR, CHECKPOINT, INDEX, State, View, read_reached

if TYPE_CHECKING:
    from raftcluster.storage.environment import Database, Transaction
    from raftcluster.storage.view import Handles

RUNS: Final = b"runs"
LOG: Final = b"log"

RETRY_SECONDS: Final = 0.1
"""While the disk is full, a write is tried again at this interval."""
QUIET_SECONDS: Final = 3.0
"""After this long without a burst the store is idle, and sweeps runs even if their generation is not full."""
REST_SECONDS: Final = 0.1
"""An idle store pauses this long between two slices of a sweep."""
REST_SHARE: Final = 8
"""An idle store divides the size of its slices by this number, because the log needs the same disk."""
CLOSE_SECONDS: Final = 5.0
"""`close` sweeps runs for at most this long. The next process sweeps the rest."""
SWEEP_DEBT: Final = 8
"""When a sweep is late by more than this many slices, new units wait for it."""
FILTER_KEYS: Final = 32_000_000
"""A table gets no filter if that would need room for more keys than this. The largest filter takes 32 MiB."""
FILTER_BITS: Final = 8
FILTER_SHARE: Final = 64
"""A table gets a filter only when it has at most this many rows for each key that bursts have changed.

Building a filter reads all keys of the table, which is more work than the look-ups of a short burst.
"""
RECENT_ROWS: Final = 64
"""A view caches at most this many rows."""
RECENT_KEY_BYTES: Final = 16
"""A row is cached only if its key is shorter than this, as the keys of settings and cursors are."""
RECENT_VALUE_BYTES: Final = 1024
"""A row is cached only if its value is no longer than this."""
INSTALL_CHUNKS: Final = 8
"""One transaction installs this many chunks of a snapshot."""

logger = logging.getLogger(__name__)

_NO_ROWS: Final[Mapping[bytes, bytes]] = {}
_Done = Callable[[bool], None]
_Job = tuple[Unit, _Done] | tuple[int, bytes, Iterable[Chunk], _Done]


def _database(env: Environment, name: str, handles: Handles, transaction: Transaction) -> Database:
    """Return the handle of a database, which is created and added to `handles` if it is absent."""
    if name not in handles:
        handles[name] = env.database(name, transaction)
    return handles[name]


def _write_chunks(env: Environment, chunks: Iterator[Chunk]) -> Handles:
    """Write `chunks` into an empty environment, a few in each transaction, and return the handles of their tables."""
    handles: Handles = {}
    for first in chunks:
        with env.write() as transaction:
            for table, rows in chain([first], islice(chunks, INSTALL_CHUNKS - 1)):
                transaction.cursor(_database(env, table, handles, transaction)).putmulti(rows, append=True)
    return handles


class LmdbTableStore:
    """Implements `ports.TableStore`, where the methods are documented, in the directory `path`."""

    def __init__(
        self,
        path: Path,
        *,
        map_bytes: int = limits.TABLES_MAP_BYTES,
        bounds: runs.RunBounds = runs.DEFAULT,
        log: Callable[[], int] | None = None,
    ) -> None:
        """Open the tables at `path`, or create them. Raises as `Environment` does.

        `log` returns the number of durable frames of this node's log, and may be called on any thread.
        """
        self.health: Health = "ok"
        self.on_health: Callable[[Health, str], None] = lambda health, reason: None
        # Nothing is read ahead, because the tables may be larger than the memory.
        self._open_environment = partial(Environment, path, map_bytes, read_ahead=False)
        env = self._open_environment()
        remove_drafts(path)
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._closing = threading.Event()
        self._long_reads = LongReads(path, self._begin_view)
        self._replaced: list[Environment] = []
        """Snapshots have replaced these environments, which are still open."""
        self._has_swept = False
        """This is True if a slice has been swept since the last `renew`."""
        self._publishing = threading.Lock()
        """The checkpoint thread holds this lock from the start of a transaction until it has replaced `_state`."""
        self._writer = threading.Thread(target=self._run, name="raftcluster-checkpoint", daemon=True)
        self._count_log_frames = log
        # Only the checkpoint thread changes the following attributes, down to `_keys_to_sweep`.
        self._bounds = bounds
        self._builders: dict[str, FilterBuilder] = {}
        """These fill the filters that are not complete yet, by table."""
        self._unfiltered_keys: Counter[str] = Counter()
        """Bursts have changed this many keys of each table while it had no filter."""
        self._last_burst_at = 0.0
        """The time of the last burst, by the monotonic clock."""
        self._keys_to_sweep: float = 0
        """This many keys must still be swept to keep pace with the units."""
        try:
            env.database(CHECKPOINT)
            self._state = self._load_state(env)
            self._view = self._begin_view()
        except BaseException:
            env.close()
            raise
        self._writer.start()

    @property
    def _env(self) -> Environment:
        return self._state.env

    @property
    def _meta(self) -> Database:
        return self._state.handles[CHECKPOINT]

    # --- the tick thread

    def anchor(self) -> tuple[int, bytes] | None:
        return self._view.reached

    def log(self) -> int:
        """Return how many frames of this node's log were durable before the newest unit was written.

        The result is 0 if that is unknown. A log with fewer frames has lost its end.
        """
        state = self._state
        with state.env.reading() as transaction:
            return int.from_bytes(transaction.get(LOG, b"", state.handles[CHECKPOINT]))

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value of `key`, or None. Raises `StorageFailed` for damaged pages.

        This takes 1.1 us. It takes less for an absent key of a table with a filter, and more for a key in a run.
        """
        recent = self._view.recent
        if len(key) >= RECENT_KEY_BYTES:
            return self.finder(table).get(key)
        if (table, key) in recent:
            return recent[table, key]
        value = self.finder(table).get(key)
        if len(recent) < RECENT_ROWS and len(value or b"") <= RECENT_VALUE_BYTES:
            recent[table, key] = value
        return value

    def finder(self, table: str) -> Finder:
        view = self._view
        if table not in view.handles:
            return _NO_ROWS
        if table not in view.finders:
            found = view.handles[table], view.filters.get(table), view.generations.get(table, [])
            view.finders[table] = RowFinder(view.transaction.get, *found, runs.REMOVED, LmdbError, self._env.refusal)
        return view.finders[table]

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = limits.SCAN_ROWS
    ) -> list[Row]:
        """Return the first `limit` rows with start <= key < stop. Raises `StorageFailed` for damaged pages."""
        try:
            return self._view.scan(table, start, stop, limit)
        except LmdbError as error:
            raise self._env.refusal(error) from error

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[Row]:
        """Return the last `limit` rows with start <= key < stop, the last one first."""
        try:
            return self._view.scan_back(table, start, stop, limit)
        except LmdbError as error:
            raise self._env.refusal(error) from error

    def filled(self) -> list[str]:
        """Return the tables that have rows, as of the last `refresh`."""
        return [table for table in self._view.tables() if self.scan(table, limit=1)]

    def refresh(self) -> None:
        self._view.abort()
        # While a snapshot is being read, the next call tries again.
        if self._replaced and self._long_reads.lock.acquire(blocking=False):
            try:
                self._close_replaced()
            finally:
                self._long_reads.lock.release()
        self._view = self._begin_view()

    def renew(self) -> None:
        if self._has_swept:
            self._has_swept = False
            view = self._begin_view()
            if view.reached == self._view.reached:  # Otherwise a `refresh` is about to come.
                view, self._view = self._view, view
            view.abort()

    def _close_replaced(self) -> None:
        """Close the environments that snapshots have replaced, which frees their disk space."""
        while self._replaced:
            self._replaced.pop().close()

    def checkpoint(self, unit: Unit, done: _Done) -> None:
        self._queue.put((unit, done))

    def install(self, index: int, anchor: bytes, chunks: Iterable[Chunk], done: _Done) -> None:
        self._queue.put((index, anchor, chunks, done))

    def close(self) -> None:
        """Finish the queued work, sweep runs for up to `CLOSE_SECONDS`, and close.

        Work that a full or failed disk does not take is dropped. Snapshots that are being read end with `Unavailable`.
        """
        if not self._closing.is_set():
            self._closing.set()
            self._queue.put(None)
            self._writer.join()
            self._long_reads.close()
            with self._long_reads.lock:
                self._view.abort()
                self._close_replaced()
                self._env.close()

    # --- snapshots, any thread

    def snapshot(self, chunk_bytes: int = limits.SNAPSHOT_CHUNK_BYTES) -> Snapshot | None:
        return self._long_reads.snapshot(chunk_bytes)

    def estimate_snapshot_bytes(self) -> int:
        return self._long_reads.estimate_snapshot_bytes()

    # --- the checkpoint thread

    def _run(self) -> None:
        slice_keys = self._bounds.slice_keys
        try:
            while (job := self._next_job()) is not None:
                if not (self._checkpoint(*job) if len(job) == 2 else self._install(*job)):
                    return
                while self._keys_to_sweep > 0 and (
                    self._queue.empty() or self._keys_to_sweep > SWEEP_DEBT * slice_keys
                ):
                    moved = self._sweep(slice_keys, only_due=True)
                    self._keys_to_sweep = self._keys_to_sweep - moved if moved else 0
            until = time.monotonic() + CLOSE_SECONDS
            while time.monotonic() < until and self._sweep(slice_keys, only_due=False):
                pass
        except RaftclusterError as error:
            self._set_health("failed", str(error))
        except Exception as error:
            logger.exception("the checkpoint thread stopped")
            self._set_health("failed", f"the checkpoint thread stopped: {error!r}")

    def _next_job(self) -> _Job | None:
        """Wait for the next job. When no burst has come for a while, sweep the runs slowly until there are none."""
        while self._state.generations:
            try:
                return self._queue.get(timeout=REST_SECONDS)
            except Empty:
                if time.monotonic() - self._last_burst_at > QUIET_SECONDS:
                    self._sweep(self._bounds.slice_keys // REST_SHARE, only_due=False, drain=True)
        return self._queue.get()

    def _checkpoint(self, unit: Unit, done: _Done) -> bool:
        """Write `unit`, and try again for as long as the disk is full.

        Returns False if the store is closed meanwhile. The thread must then end, because later units may not be written
        without this one.
        """
        while True:
            try:
                written = self._write(unit)
            except StorageFull as error:
                self._set_health("full", str(error))
                if self._closing.wait(RETRY_SECONDS):
                    return False
            else:
                self._set_health("ok", "")
                done(written)
                return True

    def _write(self, unit: Unit) -> bool:
        """Write `unit` in one transaction. Returns False if the tables have reached its index already."""
        with self._publishing:
            handles = dict(self._state.handles)
            generations = dict(self._state.generations)
            filters = dict(self._state.filters)
            due = 0.0
            bursts = 0
            unit_keys = sum(map(len, unit.changes.values()))
            with self._env.write() as transaction:
                before = read_reached(transaction, self._meta)
                if before is not None and unit.index <= before[0]:
                    return False

                def open_database(name: str) -> Database:
                    return _database(self._env, name, handles, transaction)

                for table in sorted(unit.changes):
                    changes = unit.changes[table]
                    handle = open_database(table)
                    found = generations.get(table, ())
                    rows = transaction.stat(handle)["entries"]
                    is_burst = self._bounds.is_burst(rows, changes, unit_keys)
                    most = self._most_runs(table, handles, rows) if found or is_burst else 0
                    if found or most >= min(runs.LEAST_RUNS, self._bounds.runs):
                        most = max(1, most)
                        length = self._bounds.full_run(rows)
                        bursts += is_burst
                        generations[table] = runs.add(transaction, open_database, table, found, changes, most, length)
                        due += runs.due(transaction, handles, generations[table][0], len(changes), most * length)
                    else:  # Neighbouring keys share pages, so sorting saves page copies.
                        runs.put_rows(transaction, handle, list(sorted_rows(changes, b"", None)))
                    if table in filters:
                        # Even a full filter needs the keys, because a view of this unit may begin before the new state
                        # is published.
                        filters[table].add(changes)
                        if filters[table].left < 0:
                            del filters[table]
                    if table in self._builders:
                        self._builders[table].filter.add(changes)
                    if table not in filters and self._bounds.is_many(changes, unit_keys):
                        self._unfiltered_keys[table] += len(changes)
                        table_runs = [handles[run] for each in generations.get(table, ()) for run in each.runs]
                        if made := self._build_filter(transaction, table, handle, table_runs):
                            filters[table] = made
                self._set_reached(transaction, self._meta, unit.index, unit.anchor)
                row = self._set_runs(transaction, generations)
                failpoints.reach("tables.commit.before")
            failpoints.reach("tables.commit.after")
            self._state = State(self._env, handles, generations, row, filters)
        self._keys_to_sweep += due
        if bursts:
            self._last_burst_at = time.monotonic()
        return True

    def _build_filter(
        self, transaction: Transaction, table: str, handle: Database, table_runs: list[Database]
    ) -> BloomFilter | None:
        """Go on with the filter of the keys of a table and its runs, and return it once it is complete.

        It has room for half as many keys again, and for two generations. A table with too many keys gets none.
        """
        if table not in self._builders:
            rows = sum(transaction.stat(each)["entries"] for each in [handle, *table_runs])
            room = rows + rows // 2 + 2 * self._bounds.generation_keys(rows)
            if room > FILTER_KEYS or rows > FILTER_SHARE * self._unfiltered_keys[table]:
                return None
            self._builders[table] = FilterBuilder(BloomFilter(room, FILTER_BITS), transaction, table_runs)
        is_complete = self._builders[table].read_slice(transaction, handle)
        return self._builders.pop(table).filter if is_complete else None

    def _most_runs(self, table: str, handles: Handles, rows: int) -> int:
        """Return how many runs each of two generations of `table` may have, so that databases are left for others."""
        others = sum(not name.startswith(table + runs.MARK) for name in handles)
        return min(self._bounds.full_runs(rows), (limits.TABLES // 2 - others) // 2)

    def _sweep(self, keys: int, *, only_due: bool, drain: bool = False) -> int:
        """Move a slice of about `keys` keys from runs into their table.

        Returns the number of keys, but at least 1. Returns 0 if there is nothing to move, or no space.
        """
        generations = dict(self._state.generations)
        table = next((t for t, found in generations.items() if not only_due or runs.is_due(found)), None)
        if table is None:
            return 0
        oldest, *newer = generations[table]
        try:
            with self._publishing:
                state = self._state
                row = state.row
                with self._env.write() as transaction:
                    remaining, moved = runs.sweep(transaction, state.handles, table, oldest, keys, drain=drain)
                    generations[table] = (*([remaining] if remaining else []), *newer)
                    if remaining is None:
                        for run in oldest.runs:
                            transaction.drop(state.handles[run], delete=False)
                        if not newer:
                            del generations[table]
                        row = self._set_runs(transaction, generations)
                self._state = state._replace(generations=generations, row=row)
        except StorageFull:
            return 0
        self._has_swept = True
        return max(1, moved)

    def _install(self, index: int, anchor: bytes, chunks: Iterable[Chunk], done: _Done) -> bool:
        """Install a snapshot, and call `done` with the outcome.

        Returns False if the thread must end, because the disk has failed or the store was closed while the disk was
        full.
        """
        installed = False
        try:
            installed = self._replace(index, anchor, chunks)
        except StorageFull as error:
            self._set_health("full", str(error))
        except StorageRefusal as error:
            self._set_health("failed", str(error))
            return False
        except (InvalidSnapshot, Rejected) as error:
            logger.warning("a snapshot of index %d was not installed: %s", index, error)
        done(installed)
        while self.health == "full":
            if disk.has_space(self._env.path):
                self._set_health("ok", "")
            elif self._closing.wait(RETRY_SECONDS):
                return False
        return True

    def _replace(self, index: int, anchor: bytes, chunks: Iterable[Chunk]) -> bool:
        """Put a file with these rows in the place of the tables. Returns False if that would turn the index back."""
        old = self._env
        with old.reading() as transaction:
            before = read_reached(transaction, self._meta)
            log_frames = transaction.get(LOG, None, self._meta)
        if before is not None and index < before[0]:
            return False
        with ExitStack() as undo:
            undo.callback(remove_drafts, old.path)
            draft = undo.enter_context(closing(self._open_environment(is_draft=True)))
            handles = _write_chunks(draft, validated(chunks))
            with draft.write() as transaction:
                meta = _database(draft, CHECKPOINT, handles, transaction)
                if log_frames is not None:
                    transaction.put(LOG, log_frames, db=meta)
                self._set_reached(transaction, meta, index, anchor)
            failpoints.reach("snapshot.install.before")
            draft.publish()
            failpoints.reach("snapshot.install.after")
            undo.pop_all()
        self._state = State(draft, handles, {}, None, {})
        self._builders.clear()
        self._replaced.append(old)
        return True

    def _set_reached(self, transaction: Transaction, meta: Database, index: int, anchor: bytes) -> None:
        transaction.put(INDEX, index.to_bytes(8), db=meta)
        transaction.put(ANCHOR, anchor, db=meta)
        if self._count_log_frames is not None:
            transaction.put(LOG, self._count_log_frames().to_bytes(8), db=meta)

    def _set_runs(self, transaction: Transaction, generations: Generations) -> bytes | None:
        if not generations:
            transaction.delete(RUNS, db=self._meta)
            return None
        row = runs.encode(generations)
        transaction.put(RUNS, row, db=self._meta)
        return row

    def _set_health(self, health: Health, reason: str) -> None:
        if self.health != health:
            self.health = health
            self.on_health(health, reason)

    # --- handles and views

    def _load_state(self, env: Environment) -> State:
        """Return the state that the last process has left. This reads the keys of all runs, to fill their indexes."""
        handles = {name: env.database(name) for name in env.names()}
        with env.reading() as transaction:
            row = transaction.get(RUNS, None, handles[CHECKPOINT])
            if row is None:
                return State(env, handles, {}, None, {})
            try:
                generations = {
                    table: self._load_runs(transaction, handles, table, found)
                    for table, found in runs.decode(row).items()
                }
            except (ValueError, TypeError, LookupError, RaftclusterError) as error:
                raise disk.corrupt(env.path, f"its list of runs is invalid: {error!r}") from error
        return State(env, handles, generations, row, {})

    def _load_runs(
        self, transaction: Transaction, handles: Handles, table: str, found: Iterable[RunGeneration]
    ) -> tuple[RunGeneration, ...]:
        """Return the generations of `table` with their indexes filled."""
        room = self._bounds.generation_keys(transaction.stat(handles[table])["entries"])
        loaded = tuple(each.emptied(room) for each in found)
        for generation in loaded:
            for ordinal, run in enumerate(generation.runs, 1):
                generation.index.enter(runs.keys_of(transaction, handles[run]), ordinal)
        return loaded

    def _begin_view(self) -> View:
        """Begin a read transaction, with the handles and runs of exactly what it sees."""
        try:
            while True:
                state = self._state
                transaction = state.env.read()
                if state is not self._state:  # After several commits, other runs may have the same names.
                    transaction.abort()
                    continue
                names = database_names(transaction)
                seen = transaction.get(RUNS, None, state.handles[CHECKPOINT])
                if seen == state.row and all(name in state.handles for name in names):
                    return View(transaction, state)
                transaction.abort()
                with self._publishing:  # The writer has committed, and publishes its state before it releases the lock.
                    pass
        except LmdbError as error:
            raise self._env.refusal(error) from error
