"""Sending and receiving of snapshots, each over its own connection and on its own thread.

A snapshot is the sender's last durable checkpoint, read in one transaction while new checkpoints continue. The receiver
spools it to a file, verifies its checksum, and then installs it. The wire format is::

    receiver -> sender   nothing but the stream's kind
    sender -> receiver   {"index", "anchor", "size"}, then the blocks in pieces of bytes, then {"bytes", "sha256"}
    block                length (4 bytes, big endian), msgpack [table, [[key, value], ...]]

`size` is an estimate of the number of bytes that follow. If the sender's store aborts the read, an {"error"} message
with the reason replaces the rest of the stream. `snapshot_fetcher` decides when the receiver requests a snapshot,
and `retention` keeps the log entries that follow the snapshot.

A transfer has no time limit as long as it makes progress. The sender may be hostile, so the receiver limits the
snapshot's size. If a block is larger than a frame, the receiver decodes it one row at a time.
"""

import hashlib
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import BinaryIO

from raftcluster.codec import pack, unpack_rows, unpack_tuples
from raftcluster.consensus.chosen_results import inspect_row
from raftcluster.consensus.copy_progress import CopyProgress
from raftcluster.consensus.operations import Ring
from raftcluster.consensus.recovery import Anchor
from raftcluster.errors import FrameError, StorageFull, Unavailable
from raftcluster.internal import failpoints, limits
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import malloc
from raftcluster.storage.ports import Chunk, Row, TableStore
from raftcluster.transport.ports import MessageStream

log = get_queued_logger("raftcluster.node")

LENGTH_BYTES = 4
SPOOL = "snapshot.part"
"""The file in the data directory to which an incoming snapshot is written."""


def serve(
    store: TableStore,
    stream: MessageStream,
    progress: CopyProgress,
    *,
    on_begin: Callable[[int], None] = lambda index: None,
    first_index: Callable[[], int] = lambda: 0,
) -> None:
    """Send the newest checkpoint in `store` over `stream`. Runs on the stream's own thread.

    `on_begin` is called first, with the checkpoint's index. `first_index` returns the first index of this node's log.

    Raises `Unavailable` if there is no checkpoint yet, if the stream stalls, or if the log has dropped entries that
    follow the checkpoint. In the last case the receiver could not catch up anyway, and the open transaction keeps disk
    space from being reused. Raises the same errors as `Snapshot.chunks` if the store aborts the read.
    """
    peer = progress.member
    estimate = store.estimate_snapshot_bytes()
    snapshot = store.snapshot()
    if snapshot is None:
        raise Unavailable("there is no checkpoint yet", subject=peer, remedy="try again in a second")
    on_begin(snapshot.index)
    progress.begin("sending", estimate)
    stream.send({"index": snapshot.index, "anchor": snapshot.anchor, "size": estimate})
    checksum = hashlib.sha256(snapshot.anchor)
    rows = 0
    size = 0
    with closing(snapshot.chunks) as chunks:
        for table, chunk in _reporting_errors(chunks, stream):
            packed = pack_chunk(table, chunk)
            block = len(packed).to_bytes(LENGTH_BYTES, "big") + packed
            checksum.update(block)
            rows += len(chunk)
            for start in range(0, len(block), limits.SNAPSHOT_PIECE_BYTES):
                if first_index() > snapshot.index:
                    raise Unavailable(
                        f"the log was compacted past the snapshot after {size} bytes were sent", subject=peer
                    )
                piece = block[start : start + limits.SNAPSHOT_PIECE_BYTES]
                stream.send(piece)
                size += len(piece)
                progress.advance(size)
                failpoints.reach("snapshot.send")
    stream.send({"bytes": size, "sha256": checksum.digest()})
    malloc.trim()
    log.info("sent %d rows as of entry %d to %s", rows, snapshot.index, peer)


def _reporting_errors(chunks: Iterator[Chunk], stream: MessageStream) -> Iterator[Chunk]:
    """Yield the chunks. If the store aborts the read, send the reason to the receiver for its operator to see."""
    try:
        yield from chunks
    except (StorageFull, Unavailable) as error:
        stream.send({"error": str(error)})
        raise


# Receiver side.


def reserved_bytes() -> int:
    """Return how much disk space must stay free while a snapshot is received."""
    return 2 * limits.DISK_RESERVE_BYTES


def _log_error(error: Exception) -> None:
    log.warning("cannot receive a snapshot: %r", error)


def fetch(
    stream: MessageStream,
    spool: Path,
    store: TableStore,
    on_done: Callable[[bool], None],
    *,
    on_error: Callable[[Exception], None] = _log_error,
    progress: CopyProgress | None = None,
) -> None:
    """Receive a snapshot from `stream` into the file `spool`, verify it, and install it in `store`.

    In every case `on_done` is called once, with True if the snapshot was installed. The store may call it later, on the
    store's own thread. If the snapshot could not be received, `on_error` is called first.

    The file is unlinked before it is written, so that it never stays behind, whatever happens.
    """
    progress = progress or CopyProgress("")
    with ExitStack() as undo:
        try:
            spool.unlink(missing_ok=True)
            file = undo.enter_context(spool.open("x+b"))
            spool.unlink()
            index, anchor = _receive(stream, file, progress)
            progress.begin("installing", file.tell())
            file.seek(0)
        except Exception as error:  # noqa: BLE001 - This node applies nothing until `on_done` is called.
            on_error(error)
            on_done(False)
            return
        undo.pop_all()

    def on_install_done(is_installed: bool) -> None:
        file.close()
        on_done(is_installed)

    failpoints.reach("snapshot.received")
    store.install(index, anchor, _read(file, progress), on_install_done)


def _receive(stream: MessageStream, file: BinaryIO, progress: CopyProgress) -> tuple[int, bytes]:
    """Write the blocks of a snapshot to `file`, and return the snapshot's index and its encoded anchor.

    Raises `FrameError` if the snapshot is malformed or damaged, `Unavailable` if the stream stalls or the sender
    reports an error, and `StorageFull` if the disk has no space for the snapshot.
    """
    size = 0
    head = stream.receive(limits.FRAME_SECONDS)
    if not isinstance(head, dict) or not isinstance(head.get("anchor"), bytes):
        raise FrameError("invalid snapshot header", subject="snapshot")
    index = head.get("index")
    anchor = head["anchor"]
    if type(index) is not int or Anchor.decode(anchor).index != index:
        raise FrameError(f"the anchor does not match entry {index!r:.40}", subject="snapshot")
    checksum = hashlib.sha256(anchor)
    estimate = head.get("size")
    progress.begin("receiving", estimate if type(estimate) is int else None)
    while isinstance(value := stream.receive(limits.FRAME_SECONDS), bytes):
        size += len(value)
        if not value or size > limits.SNAPSHOT_BYTES:
            raise FrameError(f"the snapshot has not ended after {size} bytes", subject="snapshot")
        space = os.fstatvfs(file.fileno())
        free_bytes = space.f_bavail * space.f_frsize
        if free_bytes < reserved_bytes() + len(value):
            text = f"no space for a snapshot, after {size} bytes"
            raise StorageFull(text, subject="snapshot", remedy="free disk space")
        checksum.update(value)
        file.write(value)
        progress.advance(size)
        failpoints.reach("snapshot.write")
    if isinstance(value, dict) and isinstance(reason := value.get("error"), str):
        raise Unavailable(f"the sender reports: {reason[: limits.KIB]!r}", subject="snapshot")
    if not isinstance(value, dict) or value.get("bytes") != size or value.get("sha256") != checksum.digest():
        raise FrameError(f"the snapshot at entry {index} arrived damaged ({size} bytes)", subject="snapshot")
    return index, anchor


def _read(file: BinaryIO, progress: CopyProgress) -> Iterator[Chunk]:
    """Yield the table and the rows of each block in `file`. Raises `FrameError` for a malformed block."""
    while length := file.read(LENGTH_BYTES):
        size = int.from_bytes(length, "big")
        if size > limits.SNAPSHOT_BLOCK_BYTES:
            raise FrameError(f"a block of {size} bytes is too large", subject="snapshot")
        table, rows = unpack_chunk(file.read(size))
        if table == Ring.FULL_NAME:
            for key, row in rows:
                inspect_row(table, key, row)  # A node whose ring is unreadable could never start again.
        yield table, rows
        progress.advance(file.tell())


# The encoding of a block. Backups use the same format.


def pack_chunk(table: str, rows: Sequence[Row]) -> bytes:
    """Return the content of the block that holds these `rows` of `table`."""
    return pack([table, list(rows)])


def unpack_chunk(data: bytes) -> Chunk:
    """Decode the result of `pack_chunk` into the table and its rows.

    Raises `FrameError` if `data` holds anything but rows. Their keys and values are not checked.
    """
    if len(data) > limits.FRAME_BYTES:  # Such a block has few rows, and one of them is large.
        return unpack_rows(data, most=limits.SNAPSHOT_CHUNK_BYTES)
    match unpack_tuples(data):
        case [str(table), [*rows]] if {*map(type, rows)} <= {tuple} and {*map(len, rows)} <= {2}:
            return table, rows
    raise FrameError("a block does not contain valid rows", subject="snapshot")
