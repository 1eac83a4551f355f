"""A node's event file: append-only JSON lines, each with a checksum.

    8f3a12c0 {"sequence":1,"time":...,"event":"node-started",...}

The checksum is the CRC-32 of the JSON, in hexadecimal. Readers skip lines that were torn by a crash or corrupted on
disk, and numbering continues after them. A torn last line is terminated with a newline before the next one is appended.
Each line is fsynced before `append` returns. A full file is rotated, and `EVENT_LOGS` old files are kept.
"""

import json
import os
import threading
import zlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import StorageRefusal
from raftcluster.internal.limits import MIB
from raftcluster.internal.system.directory_owner import as_caller
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.storage.directory import EVENTS, archive, archive_of_root, open_file, refusals, sync_directory

EVENT_LOG_BYTES: Final = 1 * MIB
"""Size at which the event file is rotated. A node writes a few dozen events a day."""
EVENT_LOGS: Final = 4
"""Number of rotated event files to keep."""
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


class EventLog:
    """Writer for one event file. Thread-safe. Raises `OSError` if the disk fails."""

    def __init__(self, path: Path, *, limit_bytes: int = EVENT_LOG_BYTES) -> None:
        """Create the writer. No file is opened or created until the first `append`."""
        self.path = path
        self._limit_bytes = limit_bytes
        self._lock = threading.Lock()
        self._descriptor: int | None = None
        self._sequence = 0
        self._size = 0

    def append(self, records: Sequence[bytes]) -> int:
        """Number the results of `encode`, write them durably with one sync, and return the number of the first."""
        with self._lock:
            if self._descriptor is None:
                self._open()
            assert self._descriptor is not None
            first = self._sequence + 1
            lines = b"".join(_line(number, record) for number, record in enumerate(records, first))
            if self._size and self._size + len(lines) > self._limit_bytes:
                self._rotate()
            self._write(lines)
            self._sequence += len(records)
            return first

    def close(self) -> None:
        """Close the file if it is open. A later `append` reopens it."""
        with self._lock:
            self._close_file()

    def _open(self) -> None:
        self._sequence = last_sequence(self.path)
        self._open_file()
        if self._size and not _ends_with_newline(self.path):
            self._write(b"\n")

    def _open_file(self) -> None:
        existed = exists(self.path)
        self._descriptor = os.open(
            self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600
        )
        self._size = os.fstat(self._descriptor).st_size
        if not existed:
            sync_directory(self.path.parent)

    def _write(self, data: bytes) -> None:
        assert self._descriptor is not None
        try:
            written = 0
            while written < len(data):
                written += os.write(self._descriptor, data[written:])
            os.fsync(self._descriptor)
        except OSError:
            self._close_file()  # the next append reopens the file and terminates any torn line
            raise
        self._size += len(data)

    def _rotate(self) -> None:
        self._close_file()
        for number in range(EVENT_LOGS, 0, -1):
            newer = _rotated(self.path, number - 1) if number > 1 else self.path
            if exists(newer):
                newer.replace(_rotated(self.path, number))
        sync_directory(self.path.parent)
        self._open_file()

    def _close_file(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def encode(record: Mapping[str, Any]) -> bytes:
    """Encode a record as JSON, without its "sequence". Raises `ValueError` for values that JSON cannot represent."""
    unnumbered = dict(record)
    unnumbered.pop("sequence", None)
    return _ENCODER.encode(unnumbered).encode("utf-8", "replace")


def _line(sequence: int, record: bytes) -> bytes:
    data = b'{"sequence":%d,%s' % (sequence, record.removeprefix(b"{"))
    return b"%08x %s\n" % (zlib.crc32(data), data)


def decode(line: bytes) -> dict[str, Any] | None:
    """Decode a line of the event file. Return None if its checksum is wrong."""
    checksum, _, data = line.rstrip(b"\n").partition(b" ")
    if checksum != b"%08x" % zlib.crc32(data):
        return None
    record = json.loads(data)
    return record if isinstance(record, dict) else None


def files(path: Path) -> list[Path]:
    """Return the existing files of one log, including rotated ones, oldest first."""
    rotated = [_rotated(path, number) for number in range(EVENT_LOGS, 0, -1)]
    return [each for each in (*rotated, path) if exists(each)]


def read(path: Path) -> Iterator[dict[str, Any]]:
    """Yield all intact records, oldest first. Safe to call while a node is writing. May raise `OSError`."""
    for file in files(path):
        with open_file(file) as lines:
            yield from (record for line in lines if (record := decode(line)) is not None)


def read_events(path: str | os.PathLike[str]) -> Iterator[dict[str, Any]]:
    """Iterate over the events recorded in the data directory `path`, oldest first.

    Events from clusters that the directory previously belonged to are included. The node may be running or stopped.
    Damaged lines are skipped. Errors are raised during iteration, not by the call itself.

    Returns:
        A dict for each event, as described in docs/reference/events.md. It has the keys `event`, `id`, `severity`,
        `time` (in seconds since the epoch), `message` and `fields`, and names the node that recorded it.

    Raises:
        StorageRefusal: No node has recorded anything in `path`, or the directory cannot be used.
        MissingPrivilege: The current user may not read the files.
        StorageFailed: Reading the files failed with an I/O error.
    """
    with refusals(Path(path)):
        kept = archive(path)
        with as_caller():
            earlier = [record for each in _archived_logs(archive_of_root(path)) for record in read(each)]
        yield from earlier
        found = [each for each in (*_archived_logs(kept), Path(path) / EVENTS) if files(each)]
        if not found and not earlier:
            raise StorageRefusal(
                "no node has recorded anything in this directory",
                subject=str(path),
                remedy=f"specify a node's data directory in place of {path}",
            )
        for each in found:
            yield from read(each)


def _archived_logs(folder: Path | None) -> list[Path]:
    if folder is None or not is_dir(folder):
        return []
    return sorted(folder.glob(f"*.{EVENTS}"), key=lambda file: file.stat().st_mtime)


def last_sequence(path: Path) -> int:
    """Return the sequence number of the newest event, or 0 if there is none."""
    for file in reversed(files(path)):
        with file.open("rb") as lines:
            numbers = [int(record.get("sequence", 0)) for line in lines if (record := decode(line)) is not None]
        if numbers:
            return max(numbers)
    return 0


def _rotated(path: Path, number: int) -> Path:
    return path.with_name(f"{path.name}.{number}")


def _ends_with_newline(path: Path) -> bool:
    with path.open("rb") as file:
        file.seek(-1, os.SEEK_END)
        return file.read(1) == b"\n"
