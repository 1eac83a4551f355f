"""Snapshot transfer between two stores: large rows, hostile peers, full disks and concurrent fetches."""

import hashlib
import os
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import pytest

from raftcluster.codec import pack, unpack
from raftcluster.config import limits as config_limits
from raftcluster.consensus import snapshots
from raftcluster.consensus.copy_progress import CopyProgress
from raftcluster.consensus.recovery import Anchor
from raftcluster.consensus.snapshot_fetcher import NO_ROOM_SECONDS, SnapshotFetcher
from raftcluster.errors import FrameError, StorageFull, Unavailable
from raftcluster.internal import limits
from raftcluster.storage.ports import Unit
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.transport import frames
from tests.support.digests import digest
from tests.support.helpers import eventually, no_more_threads


class Pipe:
    """A stream's frames in memory, as large as the real ones may be."""

    def __init__(self) -> None:
        self.queue: SimpleQueue[bytes] = SimpleQueue()

    def send(self, value: Any) -> None:
        self.queue.put(frames.encode(value))

    def receive(self, timeout: float) -> Any:
        return unpack(self.queue.get(timeout=timeout)[4:])

    def close(self) -> None: ...

    def abort(self) -> None: ...


def anchor(index: int) -> bytes:
    return Anchor(index, 1, b"\x01", 1, ("n1",), 0).encode()


@pytest.fixture
def stores(tmp_path: Path) -> Iterator[list[LmdbTableStore]]:
    stores = [LmdbTableStore(tmp_path / name) for name in ("source", "target")]
    yield stores
    for store in stores:
        store.close()


def fill(store: LmdbTableStore, index: int, rows: dict[bytes, bytes | None]) -> None:
    done: list[bool] = []
    store.checkpoint(Unit(index, {"machine.rows": rows}, anchor(index)), done.append)
    eventually(lambda: done == [True])


def hashes(store: LmdbTableStore) -> dict[str, str]:
    snapshot = store.snapshot()
    assert snapshot is not None
    return digest(snapshot)


ROWS = {
    "as many of the largest values as fill a frame": [config_limits.CONFIG_INLINE_BYTES] * 100,
    "a row that fits no frame": [1, limits.FRAME_BYTES + 1, 1],
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ROWS)
def test_snapshot_transfer_preserves_large_rows(stores: list[LmdbTableStore], tmp_path: Path, name: str) -> None:
    source, target = stores
    fill(source, 9, {b"%04d" % number: b"x" * size for number, size in enumerate(ROWS[name])})
    pipe = Pipe()
    snapshots.serve(source, pipe, CopyProgress("n2"))
    done: list[bool] = []
    snapshots.fetch(pipe, tmp_path / "spool", target, done.append)
    eventually(lambda: done == [True])
    assert hashes(target) == hashes(source)


HEAD: dict[str, Any] = {"index": 9, "anchor": anchor(9)}
HOSTILE: dict[str, list[Any]] = {
    "no head": [[]],
    "an empty head": [{}],
    "an anchor that is a length": [{"index": 9, "anchor": 2**40}],
    "an anchor that is none": [{"index": 9, "anchor": b"\x01"}, {"bytes": 0, "sha256": b""}],
    "an anchor of another entry": [{"index": 8, "anchor": anchor(9)}],
    "an index beyond all": [{"index": 2**64 - 1, "anchor": anchor(9)}],
    "an index below all": [{"index": -1, "anchor": anchor(9)}],
    "an empty block": [HEAD, []],
    "a number": [HEAD, 7],
    "pieces without end": [HEAD, b""],
    "no sum": [HEAD, b"\x00\x00\x00\x00", {}],
    "a wrong sum": [HEAD, b"\x00\x00\x00\x00", {"bytes": 4, "sha256": b""}],
}


@pytest.mark.parametrize("name", HOSTILE)
def test_fetching_a_malformed_snapshot_leaves_the_store_unchanged(
    stores: list[LmdbTableStore], tmp_path: Path, name: str
) -> None:
    target = stores[1]
    fill(target, 3, {b"key": b"value"})
    before = hashes(target)
    pipe = Pipe()
    for value in HOSTILE[name]:
        pipe.send(value)
    done: list[bool] = []
    snapshots.fetch(pipe, tmp_path / "spool", target, done.append)
    eventually(lambda: done == [False])
    assert hashes(target) == before
    assert target.health == "ok"
    assert not (tmp_path / "spool").exists()


def test_fetch_reports_failure_when_no_thread_can_be_started(stores: list[LmdbTableStore], tmp_path: Path) -> None:
    """A fetch starts on the tick thread, where the exception used to stop the node."""
    posted: list[Callable[[], None]] = []
    done: list[bool] = []
    with no_more_threads():
        SnapshotFetcher(lambda *_: Pipe(), tmp_path / "spool", stores[1], posted.append).begin("n2", "mx2", done.append)
    for work in posted:
        work()
    assert done == [False]


class EndlessPipe(Pipe):
    """Sends a header, and then the same chunk forever."""

    def __init__(self, piece: bytes) -> None:
        super().__init__()
        self.piece = piece
        self.begun = False

    def receive(self, timeout: float) -> Any:
        begun, self.begun = self.begun, True
        return self.piece if begun else HEAD


def endless_fetch_error(
    piece: bytes,
    directory: Path,
    target: LmdbTableStore,
    log: pytest.LogCaptureFixture,
) -> str:
    """Fetch from an endless stream, assert that this fails, and return the logged error."""
    done: list[bool] = []
    snapshots.fetch(EndlessPipe(piece), directory / "spool", target, done.append)
    assert done == [False]
    assert not (directory / "spool").exists()
    return log.messages[-1]


def test_snapshot_download_is_aborted_at_the_size_limit(
    stores: list[LmdbTableStore], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_BYTES", 3 * limits.MIB)
    assert "has not ended" in endless_fetch_error(bytes(limits.SNAPSHOT_CHUNK_BYTES), tmp_path, stores[1], caplog)


class SlowPipe(Pipe):
    """Carries 10 kB a second by its own clock, and notes the copy's progress before each frame."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.progress = CopyProgress("mx2", lambda: self.now)
        self.seen = []

    def carry(self, value: Any) -> Any:
        self.seen.append((self.now, self.progress.row()))
        seconds = len(pack(value)) / 10_000
        assert seconds < limits.FRAME_SECONDS
        self.now += seconds
        return value

    def send(self, value: Any) -> None:
        super().send(self.carry(value))

    def receive(self, timeout: float) -> Any:
        return self.carry(super().receive(timeout))


@pytest.mark.slow
def test_snapshot_transfer_reports_the_estimated_time_remaining(stores: list[LmdbTableStore], tmp_path: Path) -> None:
    source, target = stores
    fill(source, 7, {b"%016d" % number: bytes(100 + number % 40) for number in range(20_000)})
    pipe = SlowPipe()
    done: list[bool] = []
    steps = {
        "sending": lambda: snapshots.serve(source, pipe, pipe.progress),
        "receiving": lambda: snapshots.fetch(pipe, tmp_path / "spool", target, done.append, progress=pipe.progress),
    }
    for step, run in steps.items():
        pipe.seen.clear()
        run()
        half_way_at, row = pipe.seen[len(pipe.seen) // 2]
        assert row["step"] == step
        assert row["bytes"] / row["total_bytes"] == pytest.approx(0.5, abs=0.05)
        assert row["seconds_left"] == pytest.approx(pipe.now - half_way_at, rel=0.05)
    eventually(lambda: done == [True])
    assert hashes(target) == hashes(source)


def test_transfer_aborts_when_the_log_is_compacted_past_the_snapshot(stores: list[LmdbTableStore]) -> None:
    """LMDB cannot reuse the pages that an open transaction reads, so the tables grow while a copy lasts."""
    fill(stores[0], 7, {bytes([n]): bytes(config_limits.CONFIG_INLINE_BYTES) for n in range(200)})
    pipe = Pipe()
    with pytest.raises(Unavailable, match="compacted past the snapshot"):
        snapshots.serve(stores[0], pipe, CopyProgress("n2"), first_index=pipe.queue.qsize)
    assert pipe.queue.qsize() == 8


def test_snapshot_download_fails_when_disk_space_is_low(
    stores: list[LmdbTableStore], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "DISK_RESERVE_BYTES", 2**60)
    assert "StorageFull" in endless_fetch_error(b"x", tmp_path, stores[1], caplog)


def test_full_disk_on_the_sender_is_reported_to_the_receiver(
    stores: list[LmdbTableStore], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target = stores
    fill(source, 9, {b"key": b"value"})
    monkeypatch.setattr("raftcluster.storage.disk.free_bytes", lambda path: limits.DISK_RESERVE_BYTES + 1)

    def write_meanwhile(index: int) -> None:
        for later in (index + 1, index + 2):
            fill(source, later, {b"key": bytes(limits.MIB)})

    pipe = Pipe()
    with pytest.raises(StorageFull):
        snapshots.serve(source, pipe, CopyProgress("n2"), on_begin=write_meanwhile)
    done: list[bool] = []
    errors: list[Exception] = []
    snapshots.fetch(pipe, tmp_path / "spool", target, done.append, on_error=errors.append)
    assert done == [False]
    assert isinstance(errors[0], Unavailable), "The receiver must not take its own disk for full."
    assert "free space on that disk" in str(errors[0])


def pipe_with_blocks(*blocks: bytes) -> Pipe:
    """Return a stream with these blocks and a correct checksum."""
    pipe, body = Pipe(), b"".join(len(block).to_bytes(4, "big") + block for block in blocks)
    pipe.send(HEAD)
    for start in range(0, len(body), limits.MIB):
        pipe.send(body[start : start + limits.MIB])
    pipe.send({"bytes": len(body), "sha256": hashlib.sha256(HEAD["anchor"] + body).digest()})
    return pipe


DEEP = pack(["machine.rows", [[b"k", [[]] * limits.FRAME_BYTES]]])
BLOCKS: dict[str, bytes] = {
    "no list": pack(7),
    "no rows": pack(["machine.rows", [[b"k"]]]),
    "a row that is no bytes": pack(["machine.rows", [[b"k", 5]]]),
    "lists where a large row should be": DEEP,
    "a large row and something else": pack(["machine.rows", [[b"k", bytes(limits.FRAME_BYTES)], [b"l"]]]),
    "bytes left over": pack(["machine.rows", [[b"k", bytes(limits.FRAME_BYTES)]]]) + b"x",
    "a ring that is none": pack(["engine.ring", [[bytes(8), pack([[b"short", b""]])]]]),
    "a ring of a result that is none": pack(["engine.ring", [[bytes(8), pack([[bytes(16), pack([9])]])]]]),
    "a floor that is none": pack(["engine.ring", [[b"floor", pack("x")]]]),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BLOCKS)
def test_malformed_snapshot_leaves_the_store_unchanged(stores: list[LmdbTableStore], tmp_path: Path, name: str) -> None:
    target = stores[1]
    fill(target, 3, {b"key": b"value"})
    before, done = hashes(target), list[bool]()
    snapshots.fetch(pipe_with_blocks(BLOCKS[name]), tmp_path / "spool", target, done.append)
    eventually(lambda: done == [False])
    assert hashes(target) == before
    assert target.health == "ok"


def test_malformed_block_is_rejected_with_bounded_memory() -> None:
    tracemalloc.start()
    try:
        with pytest.raises(FrameError):
            snapshots.unpack_chunk(DEEP)
        assert tracemalloc.get_traced_memory()[1] < 2 * len(DEEP)
    finally:
        tracemalloc.stop()


def test_concurrent_snapshot_fetches_do_not_overwrite_each_other(stores: list[LmdbTableStore], tmp_path: Path) -> None:
    """A node that was closed while it fetched, and is opened again in the same process."""
    source, target = stores
    fill(source, 9, {b"%04d" % number: b"x" * config_limits.CONFIG_INLINE_BYTES for number in range(40)})
    whole = Pipe()
    snapshots.serve(source, whole, CopyProgress("n2"))
    values = [whole.queue.get() for _ in range(whole.queue.qsize())]

    # The first fetch stalls after its first chunk.
    slow, done = Pipe(), list[bool]()
    slow.queue.put(values[0])
    slow.queue.put(values[1])
    fetching = threading.Thread(target=snapshots.fetch, args=(slow, tmp_path / "spool", target, done.append))
    fetching.start()
    eventually(slow.queue.empty)

    # A second fetch writes another chunk to the same spool path, and fails.
    other, failed = Pipe(), list[bool]()
    other.queue.put(values[0])
    other.queue.put(values[2])
    other.send({"bytes": 0, "sha256": b""})
    snapshots.fetch(other, tmp_path / "spool", target, failed.append)

    # The first fetch must still install the right data.
    for value in values[2:]:
        slow.queue.put(value)
    fetching.join(60)
    eventually(lambda: done == [True] and failed == [False])
    assert hashes(target) == hashes(source)


def test_malformed_snapshot_metadata_is_rejected() -> None:
    for data in (b"\x90", b"\x01", b"", Anchor(0, 1, b"", 1, (), 0).encode()):
        with pytest.raises(FrameError):
            Anchor.decode(data)


class Receiver:
    """A node that is offered a snapshot again and again, with a clock and free space that the test sets."""

    def __init__(self, stores: list[LmdbTableStore], folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.source, self.target = stores
        fill(self.source, 9, {b"key": b"value"})
        self.now = 1.0
        self.free_mib = 0
        self.streams = 0
        self.fetcher = SnapshotFetcher(self.open, folder / "spool", self.target, lambda work: work(), lambda: self.now)
        monkeypatch.setattr(os, "statvfs", self.space)

    def space(self, path: object) -> SimpleNamespace:
        return SimpleNamespace(f_bavail=self.free_mib, f_bfree=self.free_mib, f_blocks=1000, f_frsize=limits.MIB)

    def open(self, peer: str, kind: str) -> Pipe:
        self.streams += 1
        pipe = Pipe()
        snapshots.serve(self.source, pipe, CopyProgress(peer))
        return pipe

    def offer_for(self, seconds: float) -> bool:
        """Offer the snapshot four times a second, and return True as soon as it is installed."""
        done: SimpleQueue[bool] = SimpleQueue()
        for _ in range(int(4 * seconds)):
            self.now += 0.25
            self.fetcher.begin("n1", "mx1", done.put)
            if done.get(timeout=60):
                return True
        return False


def test_node_with_a_full_disk_does_not_fetch_snapshots(
    stores: list[LmdbTableStore], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    receiver = Receiver(stores, tmp_path, monkeypatch)
    assert not receiver.offer_for(90)
    assert receiver.streams == 0
    first, second = caplog.messages
    assert first.startswith("cannot fetch a snapshot from mx1: the disk has 0 MiB free")
    assert second == f"{first} (119 more like this)"

    receiver.free_mib = 100
    assert receiver.offer_for(1)
    assert hashes(receiver.target) == hashes(receiver.source)


@pytest.mark.parametrize("is_room_made", [True, False])
@pytest.mark.parametrize("step", ["receive", "install"])
def test_snapshot_download_is_retried_after_a_disk_full_error(
    stores: list[LmdbTableStore], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str, is_room_made: bool
) -> None:
    def refuse(*arguments: object) -> None:
        raise StorageFull("no space", subject="snapshot")

    receiver = Receiver(stores, tmp_path, monkeypatch)
    receiver.free_mib = 100
    with monkeypatch.context() as too_large:
        if step == "receive":
            too_large.setattr(snapshots, "_receive", refuse)
        else:
            too_large.setattr(LmdbTableStore, "_replace", refuse)
        assert not receiver.offer_for(30)
    assert receiver.streams == 1

    if is_room_made:
        receiver.free_mib = 200
    else:
        receiver.now += NO_ROOM_SECONDS
    assert receiver.offer_for(1)
