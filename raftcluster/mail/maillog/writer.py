"""The mail log's writer: a bounded queue and a thread.

Checks only append to the queue; they encode nothing, never wait for the disk, and normally take no lock. The thread
gathers entries for `GATHER_SECONDS` and writes them in small groups, because it holds the GIL while it encodes. If the
queue is full or the disk is nearly full or fails, entries are dropped and counted; a `Dropped` entry reports them, and
their numbers are skipped. The files are synced every second. Only entries up to `durable` may leave the node, because
the numbers of later ones are reused after a power failure.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.limits import MIB
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.waiting.flags import Doorbell
from raftcluster.mail.maillog.entry import DROPPED, LOG, Decision, MailLogEntry
from raftcluster.mail.maillog.files import Appender
from raftcluster.mail.maillog.settings import MailLogSettings

MAILLOG_QUEUE: Final = 32_768
"""Queue capacity, enough for a few seconds at full load. On overflow, new entries are dropped and counted."""
MAILLOG_GROUP: Final = 256
"""Maximum number of queued entries written at a time. Encoding that many holds the GIL for 0.3 ms."""
MAILLOG_RESERVE_BYTES: Final = 64 * MIB
"""Free disk space below which nothing is logged, because the replicated tables need the space more."""

assert limits.DISK_RESERVE_BYTES < MAILLOG_RESERVE_BYTES, "The mail log does not fill the disk."


log = get_queued_logger("raftcluster.maillog")

GATHER_SECONDS: Final = 0.1
SYNC_SECONDS: Final = 1.0
RETAIN_SECONDS: Final = 3_600.0
ERROR_LOG_SECONDS: Final = 30.0


def free_bytes(folder: Path) -> int:
    """Return the disk space available to this user."""
    found = os.statvfs(folder if exists(folder) else folder.parent)
    return found.f_bavail * found.f_frsize


class MailLogWriter(Background):
    """Writes the mail log. Any thread may use it, but the tick thread may call only `put`, which never blocks."""

    def __init__(
        self,
        folder: Path,
        settings: MailLogSettings,
        *,
        on_durable: Callable[[], None],
        free_bytes: Callable[[Path], int] = free_bytes,
        is_date_certain: Callable[[], bool],
    ) -> None:
        """Prepare to write to `folder`. Raises `OSError` if its files cannot be read.

        `on_durable` is called after each sync that made entries durable. `is_date_certain` is passed to the `Appender`.
        """
        super().__init__("maillog", first_pause=RETAIN_SECONDS)
        self._appender = Appender(folder, settings, is_date_certain)
        self._on_durable, self._free_bytes = on_durable, free_bytes
        self.durable = self._appender.last
        """The number of the newest durable entry."""
        self.dropped = 0
        """The number of entries dropped since this writer was created."""
        # How many of the dropped entries the log has reported. Used only by the thread.
        self._reported = 0
        self._queue: deque[MailLogEntry | Decision] = deque()
        self._lock = threading.RLock()  # Guards `dropped`. Reentrant, as a signal handler may call the writer.
        self._write_error = ""
        self._sync_error = ""
        self._logged_at = 0.0
        self._settings = settings
        self._bell = Doorbell(self._wake_thread)
        self._synced = threading.Condition()
        self._next_sync = self._next_check = self._next_retain = 0.0
        self._has_space = True
        self._job = Job(Supervision.current().jobs, "the mail log is not written", code="maillog")

    @property
    def last(self) -> int:
        """The number of the newest entry."""
        return self._appender.last

    @property
    def unsure(self) -> int:
        """The number of entries from this writer that may be lost because the disk failed. See `Appender.unsure`."""
        return self._appender.unsure

    @property
    def problem(self) -> str:
        """The current write error, or else a warning about possibly lost entries. Empty if there is no problem."""
        if self._write_error or not self.unsure:
            return self._write_error
        return f"{self.unsure} entries may be lost: the disk failed: {self._sync_error}"

    def put(self, *entries: MailLogEntry | Decision) -> None:
        """Queue entries without blocking. Those that do not fit are dropped and counted."""
        room = 0 if self._closed.is_set() else max(0, MAILLOG_QUEUE - len(self._queue))
        if room < len(entries):
            self._drop(len(entries) - room)
        if not room:
            return
        self._queue.extend(entries[:room])
        self._bell.ring()

    def note_dropped(self, count: int) -> None:
        """Count and report entries that were dropped before they reached the writer."""
        self._drop(count)
        self._bell.ring()

    def configure(self, settings: MailLogSettings) -> None:
        """Apply new settings."""
        self._settings = settings
        self._next_check = 0.0
        self._wake_thread()

    def flush(self, seconds: float = 10.0) -> bool:
        """Wait until all queued entries are durable or dropped. Return False if `seconds` pass first."""
        with self._synced:
            self._next_sync = 0.0
            self._wake_thread()
            return self._synced.wait_for(self._is_idle, seconds)

    def _wake_thread(self) -> None:
        if self._thread is None:
            try:
                self.start()
            except RuntimeError as error:  # The system has no more threads; the next `put` tries again.
                self._bell.answer()
                self._on_error(str(error))
        self._wake.set()

    def _is_idle(self) -> bool:
        return not self._queue and self._reported == self.dropped and self.durable == self._appender.last

    def _drop(self, count: int) -> None:
        with self._lock:
            self.dropped += count

    # --- the thread

    def _step(self) -> float:
        self._closed.wait(GATHER_SECONDS)
        self._bell.answer()
        with self._job.step():
            self._check()
            self._drain()
            if time.monotonic() >= self._next_sync:
                self._sync()
        has_unsynced = self.durable != self._appender.last or self._reported != self.dropped
        return self._next_sync - time.monotonic() if has_unsynced else RETAIN_SECONDS

    def _finish(self) -> None:
        """Write the entries that are still queued."""
        with closing(self._job), closing(self._appender):
            self._check()
            self._drain()
            self._sync()

    def _check(self) -> None:
        """At most once a second, check the disk space. Delete old files every hour, and when applying new settings."""
        now = time.monotonic()
        if now < self._next_check:
            return
        self._next_check = now + SYNC_SECONDS
        try:
            if self._appender.settings != self._settings or now >= self._next_retain:
                self._appender.settings = self._settings
                self._next_retain = now + RETAIN_SECONDS
                self._appender.retain()
            self._has_space = self._free_bytes(self._appender.folder) >= MAILLOG_RESERVE_BYTES
        except OSError as error:
            self._on_error(str(error))

    def _drain(self) -> None:
        """Write the queued entries.

        Entries leave the queue only after they are written or dropped, so an empty queue means that none is pending.
        They are read by index, because an iterator fails when another thread appends.
        """
        queue = self._queue
        while count := min(len(queue), MAILLOG_GROUP):
            self._job.note_progress()
            try:
                self._write([queue[at] for at in range(count)])
            except Exception as error:  # An entry that cannot be written must not hold up all later ones.
                self._write_error = f"writing has failed with {type(error).__name__}"
                self._drop(count)
                raise
            finally:
                for _ in range(count):
                    queue.popleft()

    def _write(self, entries: list[MailLogEntry | Decision]) -> None:
        if not self._has_space:
            self._on_error(f"less than {MAILLOG_RESERVE_BYTES >> 20} MiB are free on the disk")
            self._drop(len(entries))
            return
        missing = self.dropped - self._reported
        if missing:
            reason = self._write_error or "the queue was full"
            report = MailLogEntry(time.time(), DROPPED, category=LOG, source="maillog", reason=reason, lost=missing)
            entries = [report, *entries]
        unsure = self.unsure
        try:
            self._appender.append(entries, missing)
        except OSError as error:
            self._sync_error = str(error) if self.unsure > unsure else self._sync_error
            self._on_error(str(error))
            self._drop(len(entries) - bool(missing))
        else:
            self._reported += missing
            self._write_error = ""

    def _sync(self) -> None:
        self._next_sync = time.monotonic() + SYNC_SECONDS
        if self.dropped != self._reported:
            self._write([])
        unsure = self.unsure
        try:
            self._appender.sync()
        except OSError as error:
            self._sync_error = str(error) if self.unsure > unsure else self._sync_error
            self._on_error(str(error))
            return
        if self._write_error == self._sync_error:
            self._write_error = ""
        with self._synced:
            has_new, self.durable = self.durable != self._appender.last, self._appender.last
            self._synced.notify_all()
        if has_new:
            self._on_durable()

    def _on_error(self, reason: str) -> None:
        self._write_error = reason
        if time.monotonic() >= self._logged_at + ERROR_LOG_SECONDS:
            self._logged_at = time.monotonic()
            log.error("cannot write the mail log, %d entries dropped so far: %s", self.dropped, reason)
