"""Table storage in LMDB. Only the checkpoint thread writes, and every reader has a consistent view.

    machine.table     key -> value, as the state machine wrote them: one named database per table
    machine.table@N   recent changes on their way into the table: `runs.py`
    checkpoint        "index"  -> the log index that the tables have reached (8 bytes, big-endian)
                      "anchor" -> the engine's state at that index
                      "log"    -> durable frames of this node's log, as last recorded (8 bytes, big-endian)
                      "runs"   -> see `runs.py`
                      "keys …" -> see `key_files.py`

**Handles.** The handle of a named LMDB database is only valid in transactions that began after the one that created it
had ended. The writer therefore publishes handles and runs after it commits, as a new `StoreState`. A reader fetches the
state, begins a transaction, and retries if the two do not match. Databases are emptied but never dropped: LMDB would
reassign a dropped database's number while readers still use it.

**Upkeep.** Between jobs, the checkpoint thread sweeps runs (`sweep_pace.py`) and *warms up*: it reads the file into the
page cache (`preloader.py`) and builds the filters (`filters.py`). It does all this in small slices with pauses, so that
the disk stays mostly free for the log and for lookups. A store that is opened only for reading does no upkeep.

**Installing a snapshot.** LMDB keeps a transaction's pages in memory, and cannot reuse the ones that it replaces. A
snapshot is therefore written to a new file in small transactions, and that file then replaces the old one. The tick
thread keeps reading the old file until its next `refresh`.

**Full disk.** A unit is retried and stays ahead of later ones. An install cannot be retried, because its source has
been consumed, so it completes with False. Within the disk reserve, a unit must fit into the file's free pages, so an
empty commit is made first to make all of them usable.
"""

import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

from raftcluster.errors import RaftclusterError, Refusal, Rejected, StorageFull, StorageRefusal, Unavailable
from raftcluster.internal import failpoints, limits
from raftcluster.internal.closing import closed_on_error
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage import disk, key_files, runs
from raftcluster.storage.environment import DATA, Environment, LmdbError, database_names, peek, remove_drafts
from raftcluster.storage.filters import FilterBuilder
from raftcluster.storage.long_reads import LongReads
from raftcluster.storage.ports import (
    Changes,
    Chunk,
    Finder,
    Health,
    InvalidSnapshot,
    Row,
    RowSource,
    Snapshot,
    Unit,
    validated,
)
from raftcluster.storage.preloader import Preloader
from raftcluster.storage.rows import sorted_rows
from raftcluster.storage.runs import Generations, RunGeneration
from raftcluster.storage.sweep_pace import SweepPace
from raftcluster.storage.view import ANCHOR, CHECKPOINT, INDEX, StoreState, View, read_reached
from raftcluster.storage.warm_up_pace import ThreadUsage, WarmUpPace

if TYPE_CHECKING:
    from raftcluster.storage.environment import Database, Transaction
    from raftcluster.storage.view import Handles

RUNS: Final = b"runs"
LOG: Final = b"log"
SCRATCH: Final = b"scratch"
"""Key that an otherwise empty transaction writes and deletes, because LMDB only commits after a change."""

RETRY_SECONDS: Final = 0.1
"""Interval between write retries while the disk is full."""
RENEWAL_SECONDS: Final = 2.0
"""How long a checkpoint on a nearly full disk waits for the tick thread to release old pages with `renew`.

The wait is bounded, because a node that is stopping no longer calls `renew`.
"""
IDLE_SECONDS: Final = 300.0
"""Time without a burst after which a table is idle, and its runs are swept even if their generation is not full."""
SAMPLE_INTERVAL: Final = 30.0
"""Interval at which a table with runs is sampled, to check whether its changes are still scattered across its keys."""
CLOSE_SECONDS: Final = 5.0
"""Time budget for sweeping the runs of small tables in `close`. Any remaining runs are left to the next process."""
RECENT_ROWS: Final = 64
"""Maximum number of rows that a view caches."""
RECENT_KEY_BYTES: Final = 16
"""Key length below which a row may be cached. The keys of settings and cursors are that short."""
RECENT_VALUE_BYTES: Final = 1024
"""Maximum value size of a cached row."""
INSTALL_CHUNKS: Final = 8
"""Number of snapshot chunks installed per transaction."""

logger = get_queued_logger(__name__)

_Done = Callable[[bool], None]
_Job = Callable[[], bool]
"""A job for the checkpoint thread. It returns False if the thread must exit."""


def _database(env: Environment, name: str, handles: Handles, transaction: Transaction) -> Database:
    """Return the handle of a database, creating it and adding it to `handles` if necessary."""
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


def read_checkpoint(path: Path) -> tuple[bytes | None, int]:
    """Return the last checkpoint's anchor and the recorded number of log frames, from tables that are not open.

    Raises the same errors as `peek`.
    """
    rows = peek(path, CHECKPOINT, [ANCHOR, LOG])
    return rows.get(ANCHOR), int.from_bytes(rows.get(LOG, b""))


class LmdbTableStore:
    """An implementation of `ports.TableStore` in the directory `path`. The methods are documented on the protocol."""

    def __init__(
        self,
        path: Path,
        *,
        map_bytes: int = limits.TABLES_MAP_BYTES,
        bounds: runs.RunBounds = runs.DEFAULT,
        log: Callable[[], int] | None = None,
    ) -> None:
        """Open the tables at `path`, or create them. Raises the same errors as `Environment`.

        `log` returns the number of durable frames of this node's log, and may be called on any thread.
        """
        self.health: Health = "ok"
        self.on_health: Callable[[Health, str], None] = lambda health, reason: None
        # Disable the kernel's read-ahead, because the tables may be larger than memory.
        self._open_environment = partial(Environment, path, map_bytes, read_ahead=False)
        env = self._open_environment()
        remove_drafts(path)
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._closing = threading.Event()
        self._sweeps_at_close = True
        self._long_reads = LongReads(path, self._begin_view)
        # Held while a pinned view is read, so that its environment is not closed. It is not the lock of the snapshots,
        # for which the tick thread may wait.
        self._reading_pinned = threading.Lock()
        # Environments that were replaced by a snapshot but are still open.
        self._replaced: list[Environment] = []
        # Whether a new view would free pages or pick up a new filter, even though it shows the same rows.
        self._is_view_stale = False
        # Set by the first `renew` or unit. By then, a node has applied what its log held at startup.
        self._has_upkeep = False
        # Held by the checkpoint thread from the start of a transaction until it has replaced `_state`.
        self._publishing = threading.Lock()
        self._writer = threading.Thread(target=self._run, name="raftcluster-checkpoint", daemon=True)
        self._count_log_frames = log
        # Only the checkpoint thread changes the following attributes.
        self._bounds = bounds
        self._opened_at = time.monotonic()
        # For each table, the monotonic time when a burst was last found to be scattered.
        self._last_burst_at: dict[str, float] = {}
        # Number of the last commit that was made only to release pages.
        self._releasing_commit = 0
        self._sweep_pace = SweepPace(bounds.slice_keys, self._opened_at)
        self._warm_up_pace = WarmUpPace()
        self._key_files = key_files.KeyFiles(path)
        with closed_on_error(env):
            env.database(CHECKPOINT)
            self._state = self._load_state(env)
            self._key_files.remove_others(self._state)
            self._preloader = Preloader(path / DATA)
            self._filter_builder = FilterBuilder(self._state, bounds)
            self._view = self._begin_view()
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
        """Return how many frames of this node's log were durable at the last checkpoint or `record_log_end`.

        The result is 0 if that is unknown. If the log now has fewer frames, its end was lost.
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
            return self._view.finder(table).get(key)
        if (table, key) in recent:
            return recent[table, key]
        value = self._view.finder(table).get(key)
        if len(recent) < RECENT_ROWS and len(value or b"") <= RECENT_VALUE_BYTES:
            recent[table, key] = value
        return value

    def finder(self, table: str) -> Finder:
        return self._view.finder(table)

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = limits.SCAN_ROWS
    ) -> list[Row]:
        """Return the first `limit` rows with start <= key < stop. Raises `StorageFailed` for damaged pages."""
        try:
            return self._view.scan(table, start, stop, limit)
        except LmdbError as error:
            raise self._env.refusal(error) from error

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[Row]:
        """Return the last `limit` rows with start <= key < stop, in descending key order."""
        try:
            return self._view.scan_back(table, start, stop, limit)
        except LmdbError as error:
            raise self._env.refusal(error) from error

    def filled(self) -> list[str]:
        """Return the tables that have rows, as of the last `refresh`."""
        return [table for table in self._view.tables() if self.scan(table, limit=1)]

    def scan_within(self, table: str, start: bytes, stop: bytes | None, limit: int) -> list[Row]:
        try:
            return self._view.scan_within(table, start, stop, limit)
        except LmdbError as error:
            raise self._env.refusal(error) from error

    def horizon(self, table: str, start: bytes, keys: int) -> bytes | None:
        try:
            return self._view.horizon(table, start, keys)
        except LmdbError as error:
            raise self._env.refusal(error) from error

    def pin(self) -> AbstractContextManager[RowSource]:
        view = self._begin_view()
        if view.env is not self._view.env:
            view.abort()
            raise self._tables_gone()
        if view.reached == self._view.reached:
            view.share_gaps(self._view)
        return self._reading(view)

    @contextmanager
    def _reading(self, view: View) -> Iterator[View]:
        """Keep a pinned view valid during the block, and then release it. Any thread may enter the block."""
        with self._reading_pinned:
            if view.env.is_closed:
                raise self._tables_gone()
            try:
                yield view
            except LmdbError as error:
                raise view.env.refusal(error) from error
            finally:
                view.abort()

    def _tables_gone(self) -> Unavailable:
        text = "the tables were closed, or replaced by a snapshot"
        return Unavailable(text, subject=str(self._env.path), remedy="try again")

    def refresh(self) -> None:
        self._view.abort()
        if self._replaced:
            self._close_replaced_unless_read()
        self._view = self._begin_view()

    def renew(self) -> None:
        if not self._has_upkeep:
            self._has_upkeep = True
            self._queue.put(lambda: True)  # This only wakes the checkpoint thread.
        if self._is_view_stale:
            self._is_view_stale = False
            view = self._begin_view()
            if view.reached == self._view.reached:  # Otherwise a `refresh` is about to come.
                view.first_keys = self._view.first_keys
                view, self._view = self._view, view
            view.abort()

    def _close_replaced_unless_read(self) -> None:
        """Call `_close_replaced`. If another thread is reading, leave that to the next call."""
        with ExitStack() as held:
            for lock in (self._reading_pinned, self._long_reads.lock):
                if not lock.acquire(blocking=False):
                    return
                held.callback(lock.release)
            self._close_replaced()

    def _close_replaced(self) -> None:
        """Close the environments that snapshots have replaced, which frees their disk space."""
        while self._replaced:
            self._replaced.pop().close()

    def checkpoint(self, unit: Unit, done: _Done) -> None:
        self._has_upkeep = True
        self._queue.put(partial(self._checkpoint, unit, done))

    def record_log_end(self) -> None:
        self._queue.put(self._write_log_end)

    def install(self, index: int, anchor: bytes, chunks: Iterable[Chunk], done: _Done) -> None:
        self._queue.put(partial(self._install, index, anchor, chunks, done))

    def close(self, *, sweep: bool = True) -> None:
        """Finish the queued work, with `sweep` also sweep runs for up to `CLOSE_SECONDS`, and close.

        Work that cannot be written because the disk is full or has failed is dropped. Snapshots that are still being
        read fail with `Unavailable`.
        """
        if not self._closing.is_set():
            self._sweeps_at_close = sweep
            self._closing.set()
            self._queue.put(None)
            self._writer.join()
            self._long_reads.close()
            with self._reading_pinned, self._long_reads.lock:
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
        try:
            while (job := self._next_job()) is not None:
                if not job():
                    return
            if self._sweeps_at_close:
                self._sweep_before_close()
        except RaftclusterError as error:
            self._set_health("failed", str(error))
        except Exception as error:
            logger.exception("the checkpoint thread stopped")
            self._set_health("failed", f"the checkpoint thread stopped: {error!r}")

    def _next_job(self) -> _Job | None:
        """Wait for the next job and return it, doing any upkeep that falls due in the meantime."""
        while True:
            pause = self._do_upkeep() if self._has_upkeep else None
            if not self._sweep_pace.is_late or self._closing.is_set():  # The backlog can wait for the next start.
                with suppress(Empty):
                    return self._queue.get(timeout=pause)

    def _do_upkeep(self) -> float | None:
        """Do one slice of each kind of upkeep that is due.

        Return the seconds until the next slice is due, or None if no upkeep is left.
        """
        due_times = []
        now = time.monotonic()
        if self._sweep_pace.is_late or now >= self._sweep_pace.due_at:
            self._sweep_next(now)
        if self._state.generations:
            self._key_files.write_next(self._state, now)
            due_times.append(self._sweep_pace.due_at)
        if self._preloader.has_work or self._filter_builder.has_work:
            if now >= self._warm_up_pace.due_at:
                self._warm_up()
            due_times.append(self._warm_up_pace.due_at)
        return max(0.0, min(due_times) - time.monotonic()) if due_times else None

    def _warm_up(self) -> None:
        """Preload a piece of the file or, once preloading is done, read a slice of keys into a filter."""
        before = ThreadUsage.now()
        if self._preloader.has_work:
            self._preloader.read_piece()
        elif completed := self._filter_builder.read_slice(self._state):
            self._state = self._state._replace(filters=self._state.filters | completed)
            self._is_view_stale = True
        log_frames = self._count_log_frames() if self._count_log_frames else 0
        self._warm_up_pace.on_slice(before, ThreadUsage.now(), log_frames)

    def _write_log_end(self) -> bool:
        # A full disk is reported by the log, and by the next unit.
        with suppress(StorageFull), self._env.write() as transaction:
            self._set_log_end(transaction, self._meta)
        self._is_view_stale = True
        return True

    def _checkpoint(self, unit: Unit, done: _Done) -> bool:
        """Write `unit`, retrying for as long as the disk is full.

        Return False if the store is closed in the meantime. The thread must then exit, because later units must not be
        written without this one.
        """
        while True:
            try:
                if not disk.has_space(self._env.path):
                    self._release_freed_pages()
                written = self._write(unit)
            except StorageFull as error:
                self._set_health("full", str(error))
                if self._closing.wait(RETRY_SECONDS):
                    return False
            else:
                self._set_health("ok", "")
                done(written)
                return True

    def _release_freed_pages(self) -> None:
        """Let the next transaction reuse the pages that the last one freed, so that the file need not grow.

        LMDB holds on to them until there has been another commit and no reader has a view from before that commit.
        """
        if self._env.usage().commits != self._releasing_commit:
            with self._env.write() as transaction:
                transaction.put(SCRATCH, b"", db=self._meta)
                transaction.delete(SCRATCH, db=self._meta)
            self._releasing_commit = self._env.usage().commits
            self._is_view_stale = True
        until = time.monotonic() + RENEWAL_SECONDS
        while self._view.commits < self._releasing_commit and time.monotonic() < until:
            if self._closing.wait(limits.UPKEEP_SECONDS):
                return

    def _write(self, unit: Unit) -> bool:
        """Write `unit` in one transaction. Return False if the tables have already reached its index."""
        with self._publishing:
            handles = dict(self._state.handles)
            generations = dict(self._state.generations)
            due = 0.0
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
                    is_burst = self._bounds.is_burst(rows, len(changes), unit_keys)
                    is_burst = is_burst and self._is_scattered(transaction, table, handle, changes)
                    most = self._max_runs(table, handles, rows) if found or is_burst else 0
                    if found or most >= min(runs.LEAST_RUNS, self._bounds.runs):
                        most = max(1, most)
                        length = self._bounds.full_run(rows)
                        generations[table] = runs.add(transaction, open_database, table, found, changes, most, length)
                        due += runs.due(transaction, handles, generations[table][0], len(changes), most * length)
                    else:  # Neighboring keys share pages, so sorting saves page copies.
                        runs.put_rows(transaction, handle, list(sorted_rows(changes, b"", None)))
                    self._filter_builder.add(self._state, table, changes)
                self._set_reached(transaction, self._meta, unit.index, unit.anchor)
                row = self._set_runs(transaction, generations)
                failpoints.reach("tables.commit.before")
            failpoints.reach("tables.commit.after")
            self._state = self._state._replace(handles=handles, generations=generations, row=row)
        self._sweep_pace.on_unit(due, time.monotonic())
        return True

    def _is_scattered(self, transaction: Transaction, table: str, handle: Database, changes: Changes) -> bool:
        """Return True if `changes` are scattered across the table's keys.

        Sampling costs reads, so for a table with runs a positive result is reused for `SAMPLE_INTERVAL`.
        """
        now = time.monotonic()
        last_burst_at = self._last_burst_at.get(table, -math.inf)
        if table in self._state.generations and now - last_burst_at < SAMPLE_INTERVAL:
            return True
        if not runs.is_scattered(transaction, handle, changes, self._bounds.sample_keys):
            return False
        self._last_burst_at[table] = now
        return True

    def _max_runs(self, table: str, handles: Handles, rows: int) -> int:
        """Return the maximum number of runs in each of the two generations of `table`.

        Each run needs an LMDB database, and their number is limited, so the result leaves enough for the other tables.
        """
        others = sum(not name.startswith(table + runs.MARK) for name in handles)
        return min(self._bounds.full_runs(rows), (limits.TABLES // 2 - others) // 2)

    def _is_large(self, table: str) -> bool:
        with self._env.reading() as transaction:
            return bool(transaction.stat(self._state.handles[table])["entries"] >= self._bounds.large_rows)

    def _sweep_next(self, now: float) -> None:
        """Move the next slice of keys from the runs into the first table that is due for a sweep."""
        for table, generations in self._state.generations.items():
            is_idle = now - self._last_burst_at.get(table, self._opened_at) > IDLE_SECONDS
            if is_idle or runs.is_due(generations):
                drain = is_idle and not self._is_large(table)
                if moved := self._sweep(table, self._sweep_pace.slice_keys, drain=drain):
                    self._sweep_pace.on_slice(moved, now)
                    return
        self._sweep_pace.on_no_slice(now)

    def _sweep_before_close(self) -> None:
        """Sweep the runs of the small tables, for up to `CLOSE_SECONDS`.

        The sweep of a large table would not finish in time, and would have to start over after the restart.
        """
        until = time.monotonic() + CLOSE_SECONDS
        for table in [table for table in self._state.generations if not self._is_large(table)]:
            while table in self._state.generations and time.monotonic() < until:
                if not self._sweep(table, self._bounds.slice_keys):
                    return

    def _sweep(self, table: str, keys: int, *, drain: bool = False) -> int:
        """Move a slice of about `keys` keys from the runs of `table` into the table.

        Return the number of keys moved, or 0 if the disk is full. The final step, which only empties the runs, counts
        as one key.
        """
        generations = dict(self._state.generations)
        oldest, *newer = generations[table]
        try:
            with self._publishing:
                state = self._state
                row = state.row
                with self._env.write() as transaction:
                    remaining, moved = runs.sweep(
                        transaction, state.handles, table, oldest, keys, read_ahead=state.env.read_ahead, drain=drain
                    )
                    generations[table] = (*([remaining] if remaining else []), *newer)
                    if remaining is None:
                        for run in oldest.runs:
                            transaction.drop(state.handles[run], delete=False)
                            key_files.forget_run(transaction, state, run)
                        if not newer:
                            del generations[table]
                        row = self._set_runs(transaction, generations)
                self._state = state._replace(generations=generations, row=row)
        except StorageFull:
            return 0
        self._is_view_stale = True
        if remaining is None:
            self._key_files.remove_others(self._state)
        return max(1, moved)

    def _install(self, index: int, anchor: bytes, chunks: Iterable[Chunk], done: _Done) -> bool:
        """Install a snapshot, and call `done` with the outcome.

        Return False if the thread must exit, because the disk has failed or the store was closed while the disk was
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
        except (InvalidSnapshot, Rejected, Refusal) as error:
            logger.warning("a snapshot of index %d was not installed: %s", index, error)
        done(installed)
        while self.health == "full":
            if disk.has_space(self._env.path):
                self._set_health("ok", "")
            elif self._closing.wait(RETRY_SECONDS):
                return False
        return True

    def _replace(self, index: int, anchor: bytes, chunks: Iterable[Chunk]) -> bool:
        """Replace the tables with a new file that contains `chunks`. Return False if the index would move backward."""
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
        self._state = StoreState(draft, handles, {}, None, {})
        self._filter_builder = FilterBuilder(self._state, self._bounds)
        self._key_files.remove_others(self._state)
        self._replaced.append(old)
        return True

    def _set_reached(self, transaction: Transaction, meta: Database, index: int, anchor: bytes) -> None:
        transaction.put(INDEX, index.to_bytes(8), db=meta)
        transaction.put(ANCHOR, anchor, db=meta)
        self._set_log_end(transaction, meta)

    def _set_log_end(self, transaction: Transaction, meta: Database) -> None:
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

    def _load_state(self, env: Environment) -> StoreState:
        """Load the state that the previous process left. This reads the keys of all runs to build their indexes."""
        handles = {name: env.database(name) for name in env.names()}
        state = StoreState(env, handles, {}, None, {})
        with env.reading() as transaction:
            row = transaction.get(RUNS, None, handles[CHECKPOINT])
            if row is None:
                return state
            try:
                generations = {
                    table: self._load_runs(transaction, state, table, found)
                    for table, found in runs.decode(row).items()
                }
            except (ValueError, TypeError, LookupError, RaftclusterError) as error:
                raise disk.corrupt(env.path, f"its list of runs is invalid: {error!r}") from error
        return StoreState(env, handles, generations, row, {})

    def _load_runs(
        self, transaction: Transaction, state: StoreState, table: str, found: Iterable[RunGeneration]
    ) -> tuple[RunGeneration, ...]:
        """Return the generations of `table` with their indexes filled."""
        room = self._bounds.generation_keys(transaction.stat(state.handles[table])["entries"])
        loaded = tuple(each.emptied(room) for each in found)
        for generation in loaded:
            for ordinal, run in enumerate(generation.runs, 1):
                generation.index.enter(self._key_files.read(transaction, state, generation, run), ordinal)
        return loaded

    def _begin_view(self) -> View:
        """Begin a read transaction, and pair it with exactly the handles and runs that it sees."""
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
