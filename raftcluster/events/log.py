"""A node's event file: append-only lines of JSON, each with its checksum.

    8f3a12c0 {"sequence":1,"time":...,"event":"node-started",...}

The checksum is the CRC-32 of the JSON in hexadecimal. Readers leave out lines that a crash has torn or the disk has
changed, and numbering continues behind them. A torn last line is ended with a line feed before the next one is
appended. Each line is on the disk before `append` returns. A full file is rotated, and `EVENT_LOGS` old ones are kept.
"""

from __future__ import annotations

import json
import os
import threading
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import StorageRefusal
from raftcluster.internal.file_status import exists, is_dir
from raftcluster.internal.limits import MIB
from raftcluster.storage.directory import EVENTS, archive, refusals, sync_directory

EVENT_LOG_BYTES: Final = 1 * MIB
"""At this size of a file the next one begins. A node writes some dozens of events a day."""
EVENT_LOGS: Final = 4
"""This many former files of events are kept."""


class EventLog:
    """The writer of one file. Any thread may use it. Raises `OSError` if the disk fails."""

    def __init__(self, path: Path, *, limit_bytes: int = EVENT_LOG_BYTES) -> None:
        """No file is opened or created before the first `append`."""
        self.path = path
        self._limit_bytes = limit_bytes
        self._lock = threading.Lock()
        self._descriptor: int | None = None
        self._sequence = 0
        self._size = 0

    def append(self, record: Mapping[str, Any]) -> int:
        """Write `record` durably, with the next number as its "sequence"; returns that number."""
        with self._lock:
            if self._descriptor is None:
                self._open()
            assert self._descriptor is not None
            line = encode({**record, "sequence": self._sequence + 1})
            if self._size and self._size + len(line) > self._limit_bytes:
                self._rotate()
            self._write(line)
            self._sequence += 1
            return self._sequence

    def close(self) -> None:
        """Close the file if it is open. `append` opens it again."""
        with self._lock:
            self._shut()

    def _open(self) -> None:
        self._sequence = last_sequence(self.path)
        self._begin()
        if self._size and not _ends_a_line(self.path):
            self._write(b"\n")

    def _begin(self) -> None:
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
            self._shut()  # the next append reopens the file and ends a torn line
            raise
        self._size += len(data)

    def _rotate(self) -> None:
        self._shut()
        for number in range(EVENT_LOGS, 0, -1):
            newer = _rotated(self.path, number - 1) if number > 1 else self.path
            if exists(newer):
                newer.replace(_rotated(self.path, number))
        sync_directory(self.path.parent)
        self._begin()

    def _shut(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def encode(record: Mapping[str, Any]) -> bytes:
    """Return a line of the file. Raises `ValueError` for values that JSON does not have."""
    body = json.dumps(record, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    data = body.encode("utf-8", "replace")
    return b"%08x %s\n" % (zlib.crc32(data), data)


def decode(line: bytes) -> dict[str, Any] | None:
    """Return the record of a line, or None if its checksum is wrong."""
    checksum, _, data = line.rstrip(b"\n").partition(b" ")
    if checksum != b"%08x" % zlib.crc32(data):
        return None
    record = json.loads(data)
    return record if isinstance(record, dict) else None


def files(path: Path) -> list[Path]:
    """Return the existing files of one log, the rotated ones included, oldest first."""
    rotated = [_rotated(path, number) for number in range(EVENT_LOGS, 0, -1)]
    return [each for each in (*rotated, path) if exists(each)]


def read(path: Path) -> Iterator[dict[str, Any]]:
    """Yield all intact records, oldest first. Safe while a node writes. Raises `OSError`."""
    for file in files(path):
        with file.open("rb") as lines:
            yield from (record for line in lines if (record := decode(line)) is not None)


def read_events(path: str | os.PathLike[str]) -> Iterator[dict[str, Any]]:
    """Iterate over the events that are recorded in the data directory `path`, the oldest first.

    The events of clusters to which the directory belonged before are included. A node may be running, but need not be.
    Damaged lines are skipped. Errors are raised during the iteration, not by the call itself.

    Returns:
        A dict for each event, as docs/reference/events.md describes it. It has the keys `event`, `id`, `severity`,
        `time` (in seconds since the epoch), `message` and `fields`, and names the node that recorded it.

    Raises:
        StorageRefusal: No node has recorded anything in `path`.
        MissingPrivilege: This user may not read the files.
        StorageFailed: The files cannot be read.
    """
    with refusals(Path(path)):
        kept = archive(path)
        logs = sorted(kept.glob(f"*.{EVENTS}"), key=lambda file: file.stat().st_mtime) if is_dir(kept) else []
        found = [each for each in (*logs, Path(path) / EVENTS) if files(each)]
        if not found:
            raise StorageRefusal(
                f"no node has recorded anything in {path}", subject=str(path), remedy="name its directory"
            )
        for each in found:
            yield from read(each)


def last_sequence(path: Path) -> int:
    """Return the number of the newest event, 0 if there is none."""
    for file in reversed(files(path)):
        with file.open("rb") as lines:
            numbers = [int(record.get("sequence", 0)) for line in lines if (record := decode(line)) is not None]
        if numbers:
            return max(numbers)
    return 0


def _rotated(path: Path, number: int) -> Path:
    return path.with_name(f"{path.name}.{number}")


def _ends_a_line(path: Path) -> bool:
    with path.open("rb") as file:
        file.seek(-1, os.SEEK_END)
        return file.read(1) == b"\n"
