"""Long reads pin LMDB pages. They are aborted before they fill the disk, and free pages count as free space."""

import subprocess
import sys
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest

from raftcluster.errors import StorageFull, Unavailable
from raftcluster.internal.limits import DISK_RESERVE_BYTES, GIB, KIB, MIB
from raftcluster.storage import disk, long_reads
from raftcluster.storage.ports import Changes, Chunk, Unit
from raftcluster.storage.tables import LmdbTableStore
from tests.support.helpers import PATIENCE_SECONDS, eventually

ROWS = 64


def pages(count: int, prefix: bytes = b"row") -> dict[bytes, bytes]:
    """Return rows that take 4 KiB each."""
    return {b"%s%05d" % (prefix, number): bytes(4000) for number in range(count)}


class TablesOnDisk:
    """A store of 256 KiB, on a disk whose free space falls as the store's file grows."""

    def __init__(self, path: Path) -> None:
        self.file = path / "data.mdb"
        self.store = LmdbTableStore(path, map_bytes=32 * MIB)
        self._disk_bytes = GIB
        self._index = 0
        self.rewrite(5)

    def free_bytes(self) -> int:
        return self._disk_bytes - self.file.stat().st_size

    def leave_free(self, size: int) -> None:
        self._disk_bytes = self.file.stat().st_size + size

    def submit(self, changes: Changes) -> SimpleQueue[bool]:
        self._index += 1
        answer: SimpleQueue[bool] = SimpleQueue()
        self.store.checkpoint(Unit(self._index, {"a.one": changes}, b""), answer.put)
        return answer

    def write(self, changes: Changes) -> None:
        """Write a unit, and meanwhile do what the tick thread of a node does."""
        answer = self.submit(changes)
        eventually(lambda: self.store.renew() or not answer.empty())
        assert answer.get()
        self.store.refresh()

    def rewrite(self, times: int) -> None:
        for _ in range(times):
            self.write(pages(ROWS))

    def read(self) -> Generator[Chunk]:
        """Begin a read that has one row in each chunk."""
        snapshot = self.store.snapshot(KIB)
        assert snapshot is not None
        return snapshot.chunks

    def bloat(self) -> None:
        """Leave some 8 MiB of free pages in the file."""
        with closing(self.read()):
            self.rewrite(32)


@pytest.fixture
def tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TablesOnDisk]:
    made = TablesOnDisk(tmp_path)
    monkeypatch.setattr(disk, "free_bytes", lambda path: made.free_bytes())
    with closing(made.store):
        yield made


@pytest.mark.parametrize("chunks_taken", [0, 1, ROWS - 1])
def test_long_read_is_aborted_before_the_disk_fills_up(tables: TablesOnDisk, chunks_taken: int, caplog) -> None:
    tables.leave_free(DISK_RESERVE_BYTES + 8 * MIB)
    chunks = tables.read()
    for _ in range(chunks_taken):
        next(chunks)
    tables.rewrite(50)
    assert tables.free_bytes() > DISK_RESERVE_BYTES + 3 * MIB
    assert caplog.text.count("was aborted") == 1
    with pytest.raises(StorageFull, match="free space on that disk") as raised:
        next(chunks)
    assert raised.value.subject == str(tables.file.parent)


@pytest.mark.slow
def test_long_reads_are_aborted_while_disk_space_is_low(tables: TablesOnDisk) -> None:
    # Each long read is aborted, and together they use no more space than one would.
    tables.leave_free(DISK_RESERVE_BYTES + 8 * MIB)
    for _ in range(5):
        chunks = tables.read()
        tables.rewrite(40)
        with pytest.raises(StorageFull):
            next(chunks)
    assert tables.free_bytes() > DISK_RESERVE_BYTES + 3 * MIB

    # A short read still completes.
    quick = tables.read()
    tables.rewrite(5)
    assert len(list(quick)) == ROWS

    # With enough space, so does a long one.
    tables.leave_free(GIB)
    slow = tables.read()
    tables.rewrite(40)
    assert len(list(slow)) == ROWS


def test_read_is_aborted_before_the_lmdb_map_fills_up(tables: TablesOnDisk) -> None:
    chunks = tables.read()
    tables.rewrite(140)
    assert tables.file.stat().st_size < 18 * MIB
    with pytest.raises(StorageFull):
        next(chunks)


@pytest.mark.slow
def test_long_read_is_aborted_when_a_write_needs_its_pinned_pages(tables: TablesOnDisk) -> None:
    chunks = tables.read()
    tables.rewrite(48)
    tables.write(pages(6000, b"new"))
    with pytest.raises(StorageFull):
        next(chunks)


def test_stalled_read_is_aborted_but_a_slow_read_completes(tables: TablesOnDisk, monkeypatch) -> None:
    monkeypatch.setattr(long_reads, "STALL_SECONDS", 0)
    monkeypatch.setattr(long_reads, "STALL_GROWTH_BYTES", MIB)
    stalled = tables.read()
    slow = tables.read()
    for _ in range(20):
        next(slow)
        tables.rewrite(1)
    assert len(list(slow)) == ROWS - 20
    with pytest.raises(Unavailable, match=r"accepted no data.*check the pipe"):
        next(stalled)


def test_briefly_paused_read_is_not_aborted(tables: TablesOnDisk, monkeypatch) -> None:
    monkeypatch.setattr(long_reads, "STALL_GROWTH_BYTES", MIB)
    chunks = tables.read()
    tables.rewrite(20)
    assert len(list(chunks)) == ROWS


def test_long_read_survives_writes_that_fit_in_free_pages(tables: TablesOnDisk, monkeypatch) -> None:
    monkeypatch.setattr(long_reads, "STALL_SECONDS", 0)
    tables.bloat()
    tables.leave_free(DISK_RESERVE_BYTES // 2)
    tables.rewrite(50)
    chunks = tables.read()
    tables.rewrite(10)
    assert len(list(chunks)) == ROWS
    tables.write(pages(1000, b"new"))
    assert tables.free_bytes() == DISK_RESERVE_BYTES // 2


def test_write_on_a_nearly_full_disk_reuses_recently_freed_pages(tables: TablesOnDisk) -> None:
    tables.write(pages(2000, b"old"))
    tables.write(dict.fromkeys(pages(2000, b"old")))
    tables.leave_free(DISK_RESERVE_BYTES // 2)
    tables.write(pages(1500, b"new"))
    assert tables.free_bytes() == DISK_RESERVE_BYTES // 2


@pytest.mark.parametrize(("free_bytes", "count"), [(DISK_RESERVE_BYTES, 3000), (MIB, 1)])
def test_write_blocks_until_disk_space_is_available(tables: TablesOnDisk, free_bytes: int, count: int) -> None:
    tables.bloat()
    tables.leave_free(free_bytes)
    chunks = tables.read()
    answer = tables.submit(pages(count, b"new"))
    eventually(lambda: tables.store.health == "full")
    assert tables.free_bytes() == free_bytes
    assert len(list(chunks)) == ROWS
    tables.leave_free(GIB)
    assert answer.get(timeout=PATIENCE_SECONDS)


def test_stale_reader_from_a_dead_process_does_not_pin_pages(tables: TablesOnDisk) -> None:
    program = "import lmdb, os, sys; reader = lmdb.open(sys.argv[1], readonly=True).begin(); os._exit(0)"
    subprocess.run([sys.executable, "-c", program, tables.file.parent], check=True)
    tables.rewrite(40)
    assert tables.file.stat().st_size < 2 * MIB


def test_long_read_is_not_aborted_if_the_file_does_not_grow(tables: TablesOnDisk) -> None:
    tables.leave_free(DISK_RESERVE_BYTES + 8 * MIB)
    ended = tables.read()
    tables.rewrite(40)
    with pytest.raises(StorageFull):
        next(ended)
    harmless = tables.read()
    for _ in range(40):
        tables.write(pages(1))
    assert len(list(harmless)) == ROWS
