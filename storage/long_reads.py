"""Long-running reads of all tables, for a backup, a peer or a verification, on any thread while the store is in use.

While a read is open, LMDB cannot reuse replaced pages. Once the older free pages are used up, the file grows with every
write, and it never shrinks. Before each write, the checkpoint thread therefore aborts a read in any of these cases:

* The file's growth during the read exceeds the space that is left for it to grow. A read may thus use half of the
  available space, however little that is.
* The reader has stalled, and the file has grown considerably since.
* An earlier read was aborted for lack of space, space is still short, and this read is about to exhaust it in the same
  way. See `_Shortage`.

If LMDB runs out of space all the same, every read that began before the last commit is aborted too.

Aborting a read frees its pages immediately, wherever the reader is waiting. The reader receives an error instead of its
next chunk, so it cannot mistake part of the tables for the whole. Neither elapsed time nor low disk space alone aborts
a read.
"""

import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakSet

from raftcluster.errors import RaftclusterError, StorageFull, Unavailable
from raftcluster.internal.limits import MIB
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage.environment import Environment, LmdbError
from raftcluster.storage.ports import Chunk, Snapshot
from raftcluster.storage.view import View, take_rows

STALL_SECONDS: Final = 300.0
"""Time without fetching a chunk after which a reader counts as stalled.

It is long because a slow link can take minutes to drain its buffers.
"""
STALL_GROWTH_BYTES: Final = 64 * MIB
"""How much the file may grow after a stalled reader's last chunk before the read is aborted."""

logger = get_queued_logger(__name__)


class _Shortage(NamedTuple):
    """A record of a read that was aborted because the file had grown by half of the available space.

    Scheduled jobs and peers retry, and each retry would use up half of the remaining space. Until there is more space,
    later reads must therefore make do with the pages that the aborted read left free. LMDB does not report when those
    run out, so we count commits instead.
    """

    grown_bytes: int
    """How much the file grew during the aborted read. The shortage lasts while less space than this is available."""
    safe_commits: int
    """Number of commits for which a later read may stay open: half as many as occurred during the aborted read."""


class _Read:
    """One long read: the view of the tables behind a snapshot, and the file's usage since the read began."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.lock = threading.Lock()
        """Held while the view is in use, so that the checkpoint thread does not abort it."""
        self.is_open = True
        self.error: RaftclusterError | None = None
        """Why the store aborted this read, if it did."""
        self.usage_at_begin = view.env.usage()
        self.note_progress()

    def note_progress(self) -> None:
        self.progress_at = time.monotonic()
        self.usage_at_progress = self.view.env.usage()

    def end(self, error: RaftclusterError | None = None) -> None:
        """Release the view, and record `error` as the reason if the read is aborted. Idempotent and thread-safe."""
        with self.lock:
            if not self.is_open:
                return
            self.is_open = False
            self.error = error
            self.view.abort()
        if error is not None:
            logger.warning("%s", error)


class LongReads:
    """Creates the snapshots of one store. Methods shared with `ports.TableStore` are documented there."""

    def __init__(self, path: Path, begin_view: Callable[[], View]) -> None:
        self.lock = threading.Lock()
        """Held while reading from a snapshot, so that its environment is not closed during the read."""
        self._path = path
        self._begin_view = begin_view
        self._is_closed = False
        # Weak references, because a snapshot that is dropped before its first chunk runs no cleanup.
        self._reads: WeakSet[_Read] = WeakSet()
        # Guards `_reads`. The checkpoint thread cannot take `lock`, whose holder may be waiting for that thread.
        self._reads_lock = threading.Lock()
        self._shortage: _Shortage | None = None

    def snapshot(self, chunk_bytes: int) -> Snapshot | None:
        with self.lock:
            self._check_open()
            view = self._begin_view()
            if view.reached is None:
                view.abort()
                return None
            counts = view.counts()
            read = self._watch(view)
        return Snapshot(*view.reached, counts, self._chunks(read, chunk_bytes))

    def estimate_snapshot_bytes(self) -> int:
        with self.lock:
            self._check_open()
            view = self._begin_view()
            try:
                return sum(map(view.estimate_bytes, view.tables()))
            except LmdbError as error:
                raise view.env.refusal(error) from error
            finally:
                view.abort()

    def close(self) -> None:
        """Make all further reads raise `Unavailable`."""
        with self.lock:
            self._is_closed = True

    def _watch(self, view: View) -> _Read:
        """Register and return a read of `view`. Before each write to the file, the store checks whether to abort it."""
        read = _Read(view)
        with self._reads_lock:
            self._reads.add(read)
        view.env.on_write = self._abort_harmful_reads
        view.env.on_full = self._abort_reads_pinning_pages
        return read

    def _chunks(self, read: _Read, chunk_bytes: int) -> Generator[Chunk]:
        view = read.view
        try:
            for table in view.tables():
                with self._step(read):
                    rows = view.rows(table)
                while True:
                    with self._step(read):
                        chunk = take_rows(rows, chunk_bytes)
                    if not chunk:
                        break
                    yield table, chunk
        except LmdbError as error:
            raise view.env.refusal(error) from error
        finally:
            read.end()

    @contextmanager
    def _step(self, read: _Read) -> Iterator[None]:
        """Keep the view of `read` valid during the block. Raise if the read was aborted or its tables were closed."""
        with self.lock, read.lock:
            self._check_open()
            if read.error is not None:
                raise read.error
            if read.view.env.is_closed:
                raise Unavailable("a snapshot has replaced the tables", subject=str(self._path), remedy="try again")
            read.note_progress()
            yield

    def _check_open(self) -> None:
        if self._is_closed:
            raise Unavailable("the tables are closed", subject=str(self._path))

    # --- the checkpoint thread

    def _open_reads(self, env: Environment) -> list[_Read]:
        with self._reads_lock:
            return [read for read in self._reads if read.is_open and read.view.env is env]

    def _abort_harmful_reads(self, env: Environment) -> None:
        """Abort the reads that make the file grow too much. The module docstring lists the conditions."""
        for read in self._open_reads(env):
            usage = env.usage()
            room = env.room_to_grow()
            grown_bytes = usage.file_bytes - read.usage_at_begin.file_bytes
            commits = usage.commits - read.usage_at_begin.commits
            idle_seconds = time.monotonic() - read.progress_at
            idle_bytes = usage.file_bytes - read.usage_at_progress.file_bytes
            shortage = self._shortage
            if shortage and grown_bytes and room < shortage.grown_bytes and commits > shortage.safe_commits:
                read.end(self._no_space_error())
            elif grown_bytes > room:
                self._shortage = _Shortage(grown_bytes, commits // 2)
                read.end(self._no_space_error())
            elif idle_seconds >= STALL_SECONDS and idle_bytes > STALL_GROWTH_BYTES:
                read.end(self._stalled(idle_seconds, idle_bytes))

    def _abort_reads_pinning_pages(self, env: Environment) -> None:
        """Abort the reads that keep replaced pages from being reused.

        Called after a write ran out of space without warning, for example because of a quota.
        """
        for read in self._open_reads(env):
            if env.usage().commits > read.usage_at_begin.commits:
                read.end(self._no_space_error())

    def _no_space_error(self) -> StorageFull:
        return StorageFull(
            "a backup, copy or verification of the tables was aborted: "
            "the tables' file grows while it is being read, and there is not enough space left",
            subject=str(self._path),
            remedy=f"free space on that disk, which holds {self._path}, and try again",
        )

    def _stalled(self, seconds: float, grown_bytes: int) -> Unavailable:
        return Unavailable(
            f"a backup, copy or verification of the tables was aborted: its destination accepted no data "
            f"for {seconds:.0f} s, while the tables' file grew by {grown_bytes // MIB} MiB",
            subject=str(self._path),
            remedy="check the pipe, disk or host that receives it, and try again",
        )
