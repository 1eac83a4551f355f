"""File storage for the replicated log. One thread writes all pending records in one synchronous write (group commit).

    0000000000000001.segment    named by the number of its first frame, in hexadecimal; writes go to the last one
    next                        the next segment, while it is being zero-filled; removed when the log is opened

The format is described in `segment.py`. Overwriting existing blocks changes no file system metadata, so it costs one
disk flush, whereas a copy-on-write tree needs two flushes and ten times the bytes. A separate thread therefore
preallocates segments by filling them with zeros.

**Full disk.** Records stay queued in order and are retried until there is space. A write that includes a "cut" or
"reset" record may use the whole disk reserve and exceed `most_bytes`; otherwise a full log could never be shortened.

**Failed disk.** No further ticket becomes durable, and queued records are dropped.
"""

import errno
import inspect
import os
import re
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from queue import SimpleQueue
from typing import Final

from raftcluster.errors import RaftclusterError, Refusal, StorageFailed, StorageFull, Unavailable
from raftcluster.internal import failpoints, limits
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists, is_file
from raftcluster.internal.timing.latencies import Latencies
from raftcluster.storage import disk, segment
from raftcluster.storage.directory import read_file, sync_directory
from raftcluster.storage.ports import Health, LogImage, Record
from raftcluster.storage.segment import Damage, LogState, Replay, SegmentPosition

RETRY_SECONDS: Final = 0.1
"""Interval between write retries while the disk is full."""
MANY_SEGMENTS: Final = 16
"""Number of segments above which new segments double in size, up to `limits.SEGMENT_BYTES`.

This keeps their number low, because a reader of the log opens all of them at the same time.
"""
SUFFIX: Final = ".segment"
NEXT: Final = "next"

_SEGMENT_NAME: Final = re.compile(r"[0-9a-f]{16}\.segment")
_FREEING_KINDS: Final = {"cut", "reset"}
"""Record kinds after which old segments may be removed."""
_ZEROS: Final = bytes(256 * limits.KIB)

logger = get_queued_logger(__name__)


@dataclass(slots=True)
class _Segment:
    path: Path
    number: int
    """Sequence number of the segment's first frame."""
    length: int
    """The size of the file."""
    last: int = 0
    """The highest index of any entry appended to this segment. A "reset" record in a later segment sets it to 0."""


@dataclass(slots=True)
class StoredLog:
    """The contents of a log's files, up to the first corruption."""

    path: Path
    image: LogImage = field(default_factory=lambda: LogImage([], 0, None, 0))
    state: LogState = field(default_factory=LogState)
    segments: list[_Segment] = field(default_factory=list)
    end: SegmentPosition = field(default_factory=lambda: SegmentPosition(0, 1))
    """Position in the last segment at which the last complete frame ends."""
    last_frame: bytes = b""
    torn_bytes: int = 0
    """Length of the unfinished write that follows the last frame, if any."""
    damage: str = ""
    """Why the rest of the log is unreadable, or empty if the log is intact."""

    @property
    def frames(self) -> int:
        """The number of frames that have become durable since the log was created."""
        return self.end.sequence - 1

    def check(self, frames: int = 0) -> None:
        """Raise `StorageFailed` if the log is damaged, or has fewer than the `frames` frames it was known to have."""
        if self.damage:
            raise disk.corrupt(self.path, self.damage)
        if self.frames < frames:
            raise disk.corrupt(self.path, f"its end is missing: it has {self.frames} frames, but had {frames}")


def segment_files(path: Path) -> list[Path]:
    """Return the log's segment files in `path`, oldest first. Raises `OSError`, which `glob` would swallow."""
    return sorted(each for each in path.iterdir() if each.suffix == SUFFIX) if exists(path) else []


def read_log(path: Path) -> StoredLog:
    """Read the log in `path` without modifying it. A missing log is treated as empty. Raises `OSError`."""
    stored = StoredLog(path)
    replay = Replay()
    files = segment_files(path)
    try:
        for file in files:
            if not _SEGMENT_NAME.fullmatch(file.name):
                raise Damage(f"{file.name} is not a valid segment name")
            if not is_file(file):
                raise Damage(f"{file.name} is not a regular file")
            data = read_file(file)
            number = int(file.stem, 16)
            stored.end = replay.add(data, number)
            stored.last_frame = data[replay.newest : stored.end.offset]
            stored.torn_bytes = segment.torn_length(data, stored.end)
            if stored.torn_bytes and file != files[-1]:
                raise Damage(f"frame {stored.end.sequence} fails its checksum, and others follow")
            stored.segments.append(_Segment(file, number, len(data), replay.last_appended))
        stored.image = replay.image()
    except Damage as error:
        stored.damage = str(error)
        stored.image = replay.partial_image()
    stored.state = replay.state
    return stored


class LogStore:
    """An implementation of `ports.Log` in the directory `path`. The methods are documented on the protocol.

    `on_durable` is called for a ticket before `block` returns that ticket.
    """

    def __init__(self, path: Path, *, most_bytes: int = limits.LOG_BYTES, stored: StoredLog | None = None) -> None:
        """Open the log at `path`, or create it. A caller that has just read the log passes the result as `stored`.

        Raises `StorageFailed` if the log is damaged, `StorageFull` if its first segment does not fit,
        `MissingPrivilege` if this user may not write to it, and `Refusal` in a process without real threads.
        """
        _check_threads()
        self.health: Health = "ok"
        self.on_durable: Callable[[int], None] = lambda ticket: None
        self.on_health: Callable[[Health, str], None] = lambda health, reason: None
        self.sync_durations = Latencies()
        """The time that each frame took to write and sync."""
        self._path = path
        self._most_bytes = most_bytes
        self._ticket = 0
        self._durable = 0
        # The error behind a health of "full" or "failed".
        self._refused: RaftclusterError | None = None
        # Wakes the threads in `block` when a ticket becomes durable or the health changes.
        self._changed = threading.Condition()
        # Number of threads waiting in `block`.
        self._blocked_threads = 0
        self._queue: SimpleQueue[tuple[int, Sequence[Record]] | None] = SimpleQueue()
        self._closed = False
        self._closing = threading.Event()
        # Oldest first; frames are written to the last one. Once the log is open, the list is only ever replaced as a
        # whole, under `_segments_lock`.
        self._segments: list[_Segment] = []
        # Where the next frame goes in the last segment. Everything before it is durable. Only changed under
        # `_segments_lock`.
        self._place = SegmentPosition(0, 1)
        # Held while a reader opens the files, and while the writer changes `_segments` or `_place`.
        self._segments_lock = threading.Lock()
        # State of the log after all durable records. Only the writer thread uses it.
        self._state = LogState()
        self._file = -1
        # Length of a frame that may have been partly written to a full disk. It must be erased before the next write.
        self._torn_bytes = 0
        self._segment_started_at = time.monotonic()
        # The thread that zero-fills the next segment.
        self._ahead: threading.Thread | None = None
        # The next segment, once it is zero-filled. It gets its name and number when it is put to use.
        self._next_segment: _Segment | None = None
        try:
            if not exists(path):
                path.mkdir(mode=0o700)
                sync_directory(path.parent)
            self._image: LogImage | None = self._recover(stored or read_log(path))
        except OSError as error:
            self._close_files()
            raise self._translate_error(error) from error
        except BaseException:
            self._close_files()
            raise
        self._writer = threading.Thread(target=self._run, name="raftcluster-log", daemon=True)
        self._writer.start()

    def load(self) -> LogImage:
        image = self._image
        self._image = None
        return image if image is not None and not self._ticket else self._read()

    def scrub(self) -> int:
        if self._closed:
            raise Unavailable("the log is closed", subject=str(self._path))
        return len(self._read().entries)

    @property
    def written(self) -> int:
        """The number of frames made durable since the log was created. May be read from any thread."""
        return self._place.sequence - 1

    def submit(self, records: Sequence[Record]) -> int:
        self._ticket += 1
        if self.health != "failed" and not self._closed:
            self._queue.put((self._ticket, records))
        return self._ticket

    def block(self) -> int:
        with self._changed:
            self._blocked_threads += 1
            self._changed.wait_for(lambda: self._durable >= self._ticket or self.health != "ok" or self._closed)
            self._blocked_threads -= 1
            if self._durable >= self._ticket:
                return self._ticket
            refused = self._refused or disk.failed(self._path, "the log is closed")
            kind = StorageFull if self.health == "full" else StorageFailed
            raise kind(refused.message, subject=refused.subject, remedy=refused.remedy)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._closing.set()
            self._queue.put(None)
            self._writer.join()
            self._close_files()

    # --- the writer thread

    def _run(self) -> None:
        waiting: list[tuple[int, Sequence[Record]]] = []
        try:
            more = True
            while more and self.health != "failed":
                more = self._gather(waiting)
                if waiting:
                    self._attempt(waiting)
        except Exception as error:
            logger.exception("the log writer stopped")
            self._set_health("failed", disk.failed(self._path, f"the log writer stopped: {error!r}"))

    def _gather(self, waiting: list[tuple[int, Sequence[Record]]]) -> bool:
        """Move the queued records to `waiting`. Return False if the log is closing.

        Blocks until there are records to write, or for the retry interval if the disk is full.
        """
        if waiting:
            self._closing.wait(RETRY_SECONDS)
        while not waiting or not self._queue.empty():
            if (submitted := self._queue.get()) is None:
                return False
            waiting.append(submitted)
        return True

    def _attempt(self, waiting: list[tuple[int, Sequence[Record]]]) -> None:
        """Write `waiting` as one frame, and clear the list. If the disk is full or has failed, keep the records."""
        try:
            self._write([record for _, records in waiting for record in records])
        except (OSError, RaftclusterError) as error:
            self._on_error(error)
            return
        failpoints.reach("log.commit.after")
        ticket = waiting[-1][0]
        waiting.clear()
        self.on_durable(ticket)
        self._durable = ticket
        if self.health == "full":
            self._set_health("ok", None)
        if self._blocked_threads:
            self._notify()

    def _notify(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _on_error(self, error: OSError | RaftclusterError) -> None:
        refusal = self._translate_error(error) if isinstance(error, OSError) else error
        self._set_health("full" if isinstance(refusal, StorageFull) else "failed", refusal)

    def _write(self, records: Sequence[Record]) -> None:
        """Durably write `records` as one frame. If the write fails, the log's in-memory state does not include them."""
        if not records:
            return
        state = self._state.copy()
        last_index = 0
        removal_kinds: set[str] = set()
        for record in records:
            try:
                state.apply(record)
            except Damage as error:
                raise disk.failed(self._path, f"the log cannot take a record: {error}") from error
            if record[0] == "append":
                last_index = max(last_index, record[2])
            elif record[0] in segment.SHORTER:
                removal_kinds.add(record[0])
        if not removal_kinds & _FREEING_KINDS and not disk.has_space(self._path, disk.LOG_RESERVE_SHARE):
            raise disk.full(self._path, "the file system is nearly full")
        if self._torn_bytes:
            _erase(self._file, self._place.offset, self._place.offset + self._torn_bytes)
            self._torn_bytes = 0
        data = segment.frame(self._place.sequence, records)
        if self._place.offset + len(data) > self._segments[-1].length:
            self._begin_segment(len(data), bounded=not removal_kinds & _FREEING_KINDS)
            data = segment.frame(self._place.sequence, records)
        failpoints.reach("log.commit.before")
        self._torn_bytes = len(data)
        began = time.monotonic()
        _write_at(self._file, data, self._place.offset)
        self.sync_durations.observe(time.monotonic() - began)
        self._torn_bytes = 0
        with self._segments_lock:
            self._place = SegmentPosition(self._place.offset + len(data), self._place.sequence + 1)
        self._state = state
        newest = self._segments[-1]
        newest.last = max(newest.last, last_index)
        if removal_kinds:
            self._remove_old_segments(removal_kinds)
        if 2 * self._place.offset > newest.length and self._next_segment is None and self._ahead is None:
            ahead = threading.Thread(target=self._preallocate_segment, name="raftcluster-log-ahead", daemon=True)
            try:
                ahead.start()
            except RuntimeError as error:  # Fall back to filling the segment when it is needed.
                logger.info("cannot preallocate the next log segment: %s", error)
            else:
                self._ahead = ahead

    def _begin_segment(self, needed: int, *, bounded: bool) -> None:
        """Start a new segment with space for `needed` bytes.

        If `bounded` is True, raise `StorageFull` if the log would then exceed `most_bytes`.
        """
        if self._ahead is not None:
            self._ahead.join()
            self._ahead = None
        data = segment.frame(self._place.sequence, [self._state.start()])
        new = self._next_segment
        self._next_segment = None
        length = max(
            new.length if new else self._next_segment_length(time.monotonic() - self._segment_started_at),
            needed + len(data),
        )
        if bounded and sum(each.length for each in self._segments) + length > self._most_bytes:
            self._next_segment = new
            raise disk.full(self._path, f"the log has reached its limit of {self._most_bytes} bytes")
        if new is None or new.length < length:
            self._create_next_segment(length)
        path = self._path / f"{self._place.sequence:016x}{SUFFIX}"
        file = self._open(self._path / NEXT)
        try:
            _write_at(file, data, 0)
            failpoints.reach("log.segment.before")
            (self._path / NEXT).rename(path)
            failpoints.reach("log.segment.after")
            sync_directory(self._path)
        except BaseException:
            os.close(file)
            raise
        if self._file >= 0:
            os.close(self._file)
        self._file = file
        with self._segments_lock:
            self._segments = [*self._segments, _Segment(path, self._place.sequence, length)]
            self._place = SegmentPosition(len(data), self._place.sequence + 1)
        self._segment_started_at = time.monotonic()

    def _next_segment_length(self, full_after: float) -> int:
        """Return the length of the next segment, given how many seconds it took to fill the last one.

        A busy log gets long segments. So does a log that is retained for an absent member, because it would otherwise
        need hundreds of segments. Once the free space is down to the disk reserve, segments are short, because space is
        only allocated and freed in whole segments.
        """
        if not self._segments or not disk.has_space(self._path):
            return limits.FIRST_SEGMENT_BYTES
        length = min(self._segments[-1].length, limits.SEGMENT_BYTES)
        if full_after < limits.SEGMENT_SECONDS or len(self._segments) > MANY_SEGMENTS:
            return min(2 * length, limits.SEGMENT_BYTES)
        return max(length // 2, limits.FIRST_SEGMENT_BYTES)

    def _remove_old_segments(self, removal_kinds: set[str]) -> None:
        """Delete the oldest segments whose entries have all been removed.

        The deletion need not be durable: a segment that reappears after a crash is harmless.
        """
        if "reset" in removal_kinds:
            failpoints.reach("log.reset")
            for each in self._segments[:-1]:
                each.last = 0
        if "cut" in removal_kinds:
            failpoints.reach("log.cut")
        with self._segments_lock:
            while len(self._segments) > 1 and (self._segments[0].last < self._state.first or not self._state.last):
                try:
                    self._segments[0].path.unlink(missing_ok=True)
                except OSError as error:  # The records are durable regardless.
                    logger.warning(
                        "cannot remove %s; retrying at the next log compaction: %s", self._segments[0].path, error
                    )
                    break
                self._segments = self._segments[1:]

    def _preallocate_segment(self) -> None:
        """Preallocate the next segment. Runs on a background thread.

        If that fails, the writer thread creates the segment itself when it is needed, and reports any error.
        """
        try:
            if disk.has_space(self._path, disk.LOG_RESERVE_SHARE):
                half_full_after = time.monotonic() - self._segment_started_at
                self._next_segment = self._create_next_segment(self._next_segment_length(2 * half_full_after))
        except (OSError, StorageFull) as error:
            logger.info("cannot preallocate the next log segment: %s", error)

    def _create_next_segment(self, length: int) -> _Segment:
        """Durably create the file `NEXT`, filled with zeros.

        Each piece is synced separately, so that a frame does not have to wait behind one large sync of the whole file.
        """
        path = self._path / NEXT
        path.unlink(missing_ok=True)
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_DSYNC | os.O_CLOEXEC, 0o600)
        try:
            written = 0
            while written < length:
                written += os.write(file, _ZEROS[: length - written])
            os.fsync(file)
        except BaseException:
            path.unlink()
            raise
        finally:
            os.close(file)
        return _Segment(path, 0, length)

    def _set_health(self, health: Health, refused: RaftclusterError | None) -> None:
        if self.health != health:
            with self._changed:
                self.health = health
                self._refused = refused
                self._changed.notify_all()
            self.on_health(health, "" if refused is None else str(refused))

    # --- opening and reading

    def _recover(self, stored: StoredLog) -> LogImage:
        """Resume the `stored` log: erase any torn frame, and rewrite the last complete frame.

        The rewrite is needed because, after a failed fsync, the data that a restarted process reads may exist only in
        the page cache (Rebello et al., Can Applications Recover from fsync Failures?, ATC 2020).
        """
        stored.check()
        (self._path / NEXT).unlink(missing_ok=True)
        if not stored.segments:
            self._begin_segment(0, bounded=True)
            return stored.image
        self._segments = stored.segments
        self._place = stored.end
        self._state = stored.state
        self._file = self._open(self._segments[-1].path)
        if stored.torn_bytes:
            logger.info("removing an unfinished write of %d bytes from the log", stored.torn_bytes)
        _erase(self._file, self._place.offset, self._segments[-1].length)
        _write_at(self._file, stored.last_frame, self._place.offset - len(stored.last_frame))
        sync_directory(self._path)
        return stored.image

    def _read(self) -> LogImage:
        """Read the durable part of the log from disk. May be called from any thread."""
        replay = Replay()
        place = SegmentPosition(0, 0)
        try:
            with ExitStack() as files:
                with self._segments_lock:
                    found = [(each.number, files.enter_context(each.path.open("rb"))) for each in self._segments]
                    end = self._place.offset
                for number, file in found:
                    if self._closed:
                        raise Unavailable("the log is closed", subject=str(self._path))
                    data = file.read(end if file is found[-1][1] else -1)
                    place = replay.add(data, number)
                    if data[place.offset :].strip(b"\0"):
                        raise Damage(f"frame {place.sequence} fails its checksum")
                if place.offset != end:
                    raise Damage(f"frame {place.sequence} fails its checksum")
                return replay.image()
        except Damage as error:
            raise disk.corrupt(self._path, str(error)) from error
        except OSError as error:
            raise disk.failed(self._path, f"reading the log failed: {error.strerror or error}") from error

    # --- files and errors

    def _open(self, path: Path) -> int:
        """Open a file for durable writes: with O_DSYNC, write and sync are one system call."""
        return os.open(path, os.O_RDWR | os.O_DSYNC | os.O_CLOEXEC)

    def _close_files(self) -> None:
        if self._ahead is not None:
            self._ahead.join()
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def _translate_error(self, error: OSError) -> RaftclusterError:
        """Translate an OS error into one of this library's errors."""
        reason = error.strerror or str(error)
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return disk.full(self._path, reason)
        # As with a full disk, nothing has been written, and a later attempt may succeed.
        if error.errno in (errno.EMFILE, errno.ENFILE):
            text = f"cannot open a segment of the log: {reason}"
            return StorageFull(
                text, subject=str(self._path), remedy=f"allow this process more open files for {self._path}"
            )
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            return disk.forbidden(self._path, reason)
        return disk.failed(self._path, f"writing the log failed: {reason}")


def _write_at(file: int, data: bytes, offset: int) -> None:
    """Write all of `data` at `offset`, or raise `OSError`.

    A short `pwrite`, such as on a full disk, is followed by another one, which then raises the error.
    """
    written = 0
    while written < len(data):
        written += os.pwrite(file, data[written:] if written else data, offset + written)


def _erase(file: int, start: int, stop: int) -> None:
    """Zero out the bytes from `start` to `stop`, which may hold a torn frame.

    The writes are ordered so that an interruption leaves either no frame or a torn one at `start`.
    """
    middle = min(start + segment.HEAD_BYTES, stop)
    for first, last in ((max(start, stop - 1), stop), (middle, stop), (start, middle)):
        _write_at(file, bytes(last - first), first)


def _check_threads() -> None:
    """Raise `Refusal` if a library such as gevent has replaced threads with green threads.

    The writer and the tick thread block in C code. A green thread that does this blocks all the others forever.
    """
    if not inspect.isbuiltin(threading.get_ident):
        library = threading.get_ident.__module__.partition(".")[0]
        remedy = "open the node in another process with `Service(workers=PATH)`, and use `Worker(PATH)` here"
        raise Refusal(f"a node needs real threads, which {library} has replaced", subject=library, remedy=remedy)
