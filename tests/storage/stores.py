"""One interface to the file-based and the in-memory stores, with fault injection.

Faults are injected into real stores by replacing the descriptor that they write through and putting it back later. For
a full disk it becomes one of /dev/full, where every write fails with ENOSPC. For a broken disk LMDB's becomes one of
/dev/null, where writes succeed and fdatasync fails, and the log's becomes one that cannot be written to.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Protocol

import pytest

from raftcluster.internal import limits
from raftcluster.storage import log, tables
from raftcluster.storage.ports import Log, TableStore
from raftcluster.storage.runs import DEFAULT, RunBounds
from tests.storage.models import TINY
from tests.support.memory_storage import MemoryDisk, MemoryLog, MemoryTables


class Backend(Protocol):
    """A disk that stores are opened on."""

    def open_log(self) -> Log: ...

    def open_tables(self) -> TableStore: ...

    def fill_disk(self) -> None: ...

    def break_disk(self) -> None: ...

    def repair_disk(self) -> None: ...


class FileBackend:
    """Real files."""

    def __init__(self, path: Path, bounds: RunBounds) -> None:
        self.path, self._bounds = path, bounds
        self._kept: dict[int, int] = {}
        self._patch = pytest.MonkeyPatch()
        self._tables: tables.LmdbTableStore | None = None

    def open_log(self) -> Log:
        return log.LogStore(self.path / "log")

    def open_tables(self) -> TableStore:
        self._tables = tables.LmdbTableStore(self.path / "tables", bounds=self._bounds)
        return self._tables

    def fill_disk(self) -> None:
        self._swap("/dev/full")

    def break_disk(self) -> None:
        self._swap("/dev/null")

    def repair_disk(self) -> None:
        for descriptor, kept in self._kept.items():
            os.dup2(kept, descriptor, inheritable=False)
            os.close(kept)
        self._kept.clear()
        self._patch.undo()

    def _swap(self, device: str) -> None:
        """Swap the descriptors for `device` between two transactions of the tables, whose sweeps can run at any time.

        Within a transaction, the fdatasync of /dev/full would look like a broken disk instead of a full one.
        """
        with self._tables._publishing if self._tables is not None else nullcontext():
            self._swap_all(device)

    def _swap_all(self, device: str) -> None:
        for name in os.listdir("/proc/self/fd"):
            descriptor = int(name)
            try:
                target = Path(os.readlink(f"/proc/self/fd/{name}"))
            except FileNotFoundError:
                continue  # This was the descriptor of the listing itself.
            mine = target.name == "data.mdb" or target.suffix == log.SUFFIX
            if mine and self.path in target.parents and descriptor not in self._kept.values():
                self._kept[descriptor] = os.dup(descriptor)
                reading = device == "/dev/null" and target.suffix == log.SUFFIX
                replacement = os.open(device, os.O_RDONLY if reading else os.O_RDWR)
                os.dup2(replacement, descriptor, inheritable=False)
                os.close(replacement)
        assert self._kept
        mode = os.O_RDONLY if device == "/dev/null" else os.O_RDWR
        # New segments must fail too.
        self._patch.setattr(log.LogStore, "_open", lambda store, path: os.open(device, mode))


class MemoryBackend:
    """The in-memory stores, completing everything at once."""

    def __init__(self) -> None:
        self.disk = MemoryDisk()

    def open_log(self) -> Log:
        return MemoryLog(self.disk, auto=True)

    def open_tables(self) -> TableStore:
        return MemoryTables(self.disk, auto=True)

    def fill_disk(self) -> None:
        for store in self._open():
            store.fill()

    def break_disk(self) -> None:
        for store in self._open():
            store.fail()

    def repair_disk(self) -> None:
        for store in self._open():
            store.empty()

    def _open(self) -> Iterator[MemoryLog | MemoryTables]:
        yield from (store for store in (self.disk.log, self.disk.store) if store is not None)


LOGS = ("files", "segments", "memory")
SMALL_SEGMENTS = {"FIRST_SEGMENT_BYTES": 1_024, "SEGMENT_BYTES": 4_096}
"""With these limits, nearly every frame starts a new segment."""
TABLES = ("lmdb", "runs", "memory")


@contextmanager
def open_backend(kind: str, path: Path) -> Iterator[Backend]:
    """A fresh disk of the given implementation."""
    if kind == "memory":
        yield MemoryBackend()
        return
    backend = FileBackend(path, TINY if kind == "runs" else DEFAULT)
    with pytest.MonkeyPatch.context() as patch:
        if kind == "segments":
            for name, value in SMALL_SEGMENTS.items():
                patch.setattr(limits, name, value)
        try:
            yield backend
        finally:
            backend.repair_disk()
