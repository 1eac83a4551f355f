"""The files of a node's mail log: append-only, each named by the number of its first entry.

    maillog/00000000000000000001.jsonl     entries 1 to 52,000, complete
    maillog/00000000000000052001.jsonl     from 52,001 on, being written

A reader's position is therefore an entry number: the file names identify the file, and a binary search finds the line.
Readers skip a last line without a newline, which is either still being written or was torn by a crash. A torn line is
truncated before anything is appended. Files are never renamed. Old ones are deleted, even while they are being read.
"""

import json
import os
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import KIB, MIB
from raftcluster.internal.system.file_status import exists
from raftcluster.mail.maillog import limits
from raftcluster.mail.maillog.entry import Decision, MailLogEntry, parse, sequence_of, time_of, to_lines
from raftcluster.mail.maillog.settings import MailLogSettings
from raftcluster.mail.text import MAILLOG_TEXT
from raftcluster.storage.directory import open_file, sync_directory

MAILLOG_LINE_BYTES: Final = 128 * KIB
"""Maximum length of a log line: enough for eight full-length values in which every character is escaped."""
MAILLOG_SCAN_BYTES: Final = 4 * MIB
"""Maximum number of bytes scanned for one page. Bounds the work when most entries are too old to be returned."""

assert 8 * 12 * MAILLOG_TEXT < MAILLOG_LINE_BYTES, "A line holds eight values with 12 bytes for each character."
assert limits.MAILLOG_PAGE_BYTES + MAILLOG_LINE_BYTES < core_limits.FRAME_BYTES, "A page fits a frame."


DAY_SECONDS: Final = 86_400.0
POSITION: Final = "position.json"
_SUFFIX: Final = ".jsonl"
_DIGITS: Final = 20
_BLOCK_BYTES: Final = 64 * core_limits.KIB


class LogFile(NamedTuple):
    """A log file and the number of its first entry."""

    first: int
    path: Path


class LogPage(NamedTuple):
    """A page of raw lines from the mail log."""

    lines: list[bytes]
    last: int
    """The entry number after which the next page starts."""
    end: bool
    """True if there are currently no more entries."""
    oldest: int
    """The lowest entry number still on disk. A reader has missed any entries between its position and this number."""


def files(folder: Path) -> list[LogFile]:
    """Return the log files, oldest first, or an empty list if the folder does not exist. Raises `OSError`."""
    try:
        names = os.listdir(folder)
    except FileNotFoundError:
        return []
    stems = (name.removesuffix(_SUFFIX) for name in names if name.endswith(_SUFFIX))
    return sorted(LogFile(int(stem), folder / f"{stem}{_SUFFIX}") for stem in stems if stem.isdigit())


def page(
    folder: Path,
    after: int,
    since: float = 0.0,
    limit_bytes: int = limits.MAILLOG_PAGE_BYTES,
    upto: int | None = None,
) -> LogPage:
    """Return the next page of log lines after the entry number `after`.

    Entries older than `since` or numbered above `upto` are omitted. Safe to call while a node is writing. Raises
    `OSError` if the files cannot be read.
    """
    found = files(folder)
    oldest = found[0].first if found else 0
    lines: list[bytes] = []
    size = scanned = 0
    last = after
    for number, (_, path) in enumerate(found):
        following = found[number + 1].first if number + 1 < len(found) else None
        if following is not None and following <= after + 1:
            continue
        try:
            if path.stat().st_mtime < since:
                last = max(last, following - 1) if following is not None else last
                continue
            with open_file(path) as file:
                file.seek(_locate(file.fileno(), after))
                for line in file:
                    if not line.endswith(b"\n"):
                        break  # the writer has not finished this line
                    scanned += len(line)
                    sequence = sequence_of(line)
                    if sequence is None or sequence <= after:
                        continue
                    if upto is not None and sequence > upto:
                        return LogPage(lines, last, True, oldest)
                    last = max(last, sequence)
                    if not since or (time_of(line) or 0) >= since:
                        lines.append(line)
                        size += len(line)
                    if size >= limit_bytes or scanned >= MAILLOG_SCAN_BYTES:
                        return LogPage(lines, last, False, oldest)
        except FileNotFoundError:  # deleted since `files` listed it, so `oldest` is wrong as well
            return page(folder, after, since, limit_bytes, upto)
    return LogPage(lines, last, True, oldest)


def entries(folder: Path, since: float = 0.0, after: int = 0) -> Iterator[MailLogEntry]:
    """Yield the entries after number `after` that are not older than `since`, oldest first. Raises `OSError`."""
    while True:
        lines, after, end, _ = page(folder, after, since)
        yield from (entry for line in lines if (entry := parse(line)) is not None)
        if end:
            return


class Appender:
    """The sole writer of a log folder. Only one thread at a time may use it. Raises `OSError` if the disk fails."""

    def __init__(self, folder: Path, settings: MailLogSettings, is_date_certain: Callable[[], bool]) -> None:
        """Open the log in `folder`, and sync its newest file. Nothing is created before the first `append`.

        No file is deleted for its age unless `is_date_certain` reports that the wall clock can be trusted.
        """
        self.folder = folder
        self.settings = settings
        self._is_date_certain = is_date_certain
        if found := files(folder):
            _sync_file(found[-1].path)
        self.last = last_sequence(folder)
        """The number of the newest entry."""
        self.unsure = 0
        """The number of entries that may be lost because a sync failed, or a partial write could not be undone."""
        self._path = folder
        self._descriptor: int | None = None
        self._size = 0
        self._opened_at = 0.0
        self._synced = self.last
        self._needs_new_file = False

    def append(self, entries: Sequence[MailLogEntry | Decision], missing: int = 0) -> None:
        """Append `entries` after a gap of `missing` sequence numbers. They are not durable until `sync` is called."""
        if (
            self._descriptor is None
            or self._size >= self.settings.file_bytes
            or time.time() > self._opened_at + DAY_SECONDS
        ):
            self._rotate()
        assert self._descriptor is not None
        data = to_lines(entries, self.last + missing + 1)
        try:
            written = 0
            while written < len(data):
                written += os.write(self._descriptor, data[written:])
        except OSError:
            try:
                os.ftruncate(self._descriptor, self._size)
            except OSError:  # the next entry would continue the partial line
                self._abandon_file()
            raise
        self._size += len(data)
        self.last += missing + len(entries)

    def sync(self) -> bool:
        """Make all entries durable. Returns False if they were durable already.

        After a failed sync the kernel may drop the data and report the next sync as successful. The entries are
        therefore counted as `unsure` and the log continues in a new file, whose name keeps their numbers from being
        used again.
        """
        if self._needs_new_file:
            self._rotate()
        if self._synced == self.last:
            return False
        if self._descriptor is not None:
            try:
                os.fdatasync(self._descriptor)
            except OSError:
                self._abandon_file()
                raise
            if not _is_same_file(self._path, self._descriptor):  # deleted or renamed: no reader would find more entries
                self.close()
        self._synced = self.last
        return True

    def retain(self) -> None:
        """Delete the oldest files until the log is within `keep_bytes` and `keep_days`.

        One file always remains, because its name preserves the entry numbering. If even the newest file has expired, an
        empty one replaces it.
        """
        found = [(each.path, each.path.stat()) for each in files(self.folder)]
        least = time.time() - self.settings.keep_days * DAY_SECONDS
        if any(each.st_mtime < least for _, each in found) and not self._is_date_certain():
            least = 0.0
        if found and found[-1][1].st_size and found[-1][1].st_mtime < least and found[-1][0] != (path := self._next()):
            self.close()
            self._open(path)
            found.append((path, os.stat(path)))
        total = sum(size.st_size for _, size in found)
        for path, size in found[:-1]:
            if total <= self.settings.keep_bytes and size.st_mtime >= least:
                break
            path.unlink(missing_ok=True)
            total -= size.st_size

    def close(self) -> None:
        """Close the file if it is open. `append` opens it again."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def _abandon_file(self) -> None:
        self.unsure += self.last - self._synced
        self._synced, self._needs_new_file = self.last, True
        self.close()

    def _rotate(self) -> None:
        """Reopen the newest file if it can be continued, or else start a new one."""
        found = files(self.folder)
        newest = found[-1] if found and self._descriptor is None and not self._needs_new_file else None
        if self._descriptor is not None:
            self.sync()
            self.close()
        else:
            self.folder.mkdir(mode=0o700, exist_ok=True)
        path = self._next()
        if newest is not None and newest.path.stat().st_size < self.settings.file_bytes:
            path = newest.path
        if exists(path):
            _truncate_torn_line(path)
        self._open(path)
        self._needs_new_file = False
        self.retain()

    def _next(self) -> Path:
        return self.folder / f"{self.last + 1:0{_DIGITS}}{_SUFFIX}"

    def _open(self, path: Path) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._path, self._descriptor = path, os.open(path, flags, 0o600)
        try:
            self._size = os.fstat(self._descriptor).st_size
            sync_directory(self.folder)
        except OSError:  # without a durable name the numbers could be used again
            self.close()
            raise
        self._opened_at = time.time()


def exported(folder: Path) -> int | None:
    """Return the exporter's saved position, or None if its file is missing or malformed. Raises `OSError`."""
    try:
        saved: Any = json.loads((folder / POSITION).read_bytes())
    except FileNotFoundError, ValueError:
        return None
    position = saved.get("position") if isinstance(saved, dict) else None
    return position if type(position) is int and position >= 0 else None


def last_sequence(folder: Path) -> int:
    """Return the highest entry number that was ever used, or 0 if there was none.

    The number comes from the files or, if they were deleted, from the exporter's position. Raises `OSError` if they
    cannot be read.
    """
    return max(_last_written(folder), exported(folder) or 0)


def _last_written(folder: Path) -> int:
    for first, path in reversed(files(folder)):
        with path.open("rb") as file:
            for _, block in _blocks_backwards(file):
                numbers = [sequence_of(line) for line in block.splitlines(keepends=True) if line.endswith(b"\n")]
                if known := [number for number in numbers if number is not None]:
                    return max(known)
        return first - 1
    return 0


def _locate(descriptor: int, after: int) -> int:
    """Binary-search a log file for the first entry after number `after`. Return an offset at or shortly before it."""
    low, high = 0, os.fstat(descriptor).st_size
    while high - low > _BLOCK_BYTES:
        middle = (low + high) // 2
        block = os.pread(descriptor, _BLOCK_BYTES // 2, middle)
        start = block.find(b"\n") + 1
        number = sequence_of(block[start : start + _DIGITS + 20]) if start else None
        if number is None or number > after:
            high = middle
        else:
            low = middle + start
    return low


def _truncate_torn_line(path: Path) -> None:
    with path.open("r+b") as file:
        ends = (begin + block.rfind(b"\n") + 1 for begin, block in _blocks_backwards(file) if b"\n" in block)
        whole = next(ends, 0)
        if whole < file.seek(0, os.SEEK_END):
            file.truncate(whole)


def _blocks_backwards(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield (offset, block) pairs from the end of a file to its start.

    The blocks overlap, so each line is complete in at least one block. A power failure may leave long runs of zeros, so
    the file's last block does not always contain its last complete line.
    """
    end = file.seek(0, os.SEEK_END)
    while end:
        begin = max(0, end - MAILLOG_LINE_BYTES * 2)
        file.seek(begin)
        yield begin, file.read(end - begin)
        end = begin and begin + MAILLOG_LINE_BYTES


def _sync_file(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


def _is_same_file(path: Path, descriptor: int) -> bool:
    try:
        return os.path.samestat(os.stat(path, follow_symlinks=False), os.fstat(descriptor))
    except FileNotFoundError:
        return False
