"""Sends and receives snapshots, each over a connection of its own and on a thread of its own.

A snapshot is the sender's last durable checkpoint, read in one transaction while new checkpoints continue. The receiver
spools it to a file, verifies its checksum, and installs it in one transaction. This is what travels::

    receiver -> sender   nothing but the stream's kind
    sender -> receiver   {"index", "anchor"}, then the blocks in pieces of bytes, then {"bytes", "sha256"}
    block                length (4 bytes, big endian), msgpack [table, [[key, value], ...]]

`snapshot_fetcher` decides when the receiver asks for one.

The sender may be hostile. So the receiver bounds the snapshot's size and the transfer's duration, and a block that is
larger than a frame is decoded row by row.
"""

from __future__ import annotations

import hashlib
import logging
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from raftcluster.codec import pack, unpack, unpack_rows
from raftcluster.consensus.operations import Ring
from raftcluster.consensus.recovery import Anchor
from raftcluster.errors import FrameError, StorageFull, Unavailable
from raftcluster.internal import failpoints, limits, malloc
from raftcluster.storage.ports import Chunk, Row, TableStore
from raftcluster.transport.ports import MessageStream

log = logging.getLogger("raftcluster.node")

LENGTH_BYTES = 4


# The sender uses the following function and classes.


def serve(
    store: TableStore,
    peer: str,
    stream: MessageStream,
    on_begin: Callable[[int], None] = lambda index: None,
    *,
    clock: Callable[[], float] = time.monotonic,
) -> None:
    """Send the newest checkpoint in `store` to `peer` over `stream`. Runs on the stream's own thread.

    `on_begin` is first called with the checkpoint's index. Raises `Unavailable` if there is no checkpoint yet, and if
    the peer receives too slowly, because the open transaction keeps disk space from being reused.
    """
    snapshot = store.snapshot()
    if snapshot is None:
        raise Unavailable("there is no checkpoint yet", subject=peer, remedy="ask again in a second")
    on_begin(snapshot.index)
    stream.send({"index": snapshot.index, "anchor": snapshot.anchor})
    checksum = hashlib.sha256(snapshot.anchor)
    rows = 0
    size = 0
    began_at = clock()
    with closing(snapshot.chunks) as chunks:
        for table, chunk in chunks:
            packed = pack_chunk(table, chunk)
            block = len(packed).to_bytes(LENGTH_BYTES, "big") + packed
            checksum.update(block)
            rows += len(chunk)
            size += len(block)
            # A block is sent in pieces, because a single row may be larger than a frame.
            for start in range(0, len(block), limits.SNAPSHOT_CHUNK_BYTES):
                stream.send(block[start : start + limits.SNAPSHOT_CHUNK_BYTES])
                _check_rate(clock() - began_at, size, limits.FRAME_SECONDS)
                failpoints.reach("snapshot.send")
    stream.send({"bytes": size, "sha256": checksum.digest()})
    malloc.trim()
    log.info("sent %d rows as of entry %d to %s", rows, snapshot.index, peer)


@dataclass(slots=True)
class _Hold:
    index: int
    """The peer has, or will have, all entries up to here."""
    since: float
    """At this time the peer last made progress."""


class SnapshotHolds:
    """Keeps the leader from cutting the entries that peers will need after their snapshots. Runs on the tick thread.

    A large snapshot takes a while to send and install. If the log were cut behind checkpoints as usual, the peer would
    then need another snapshot, and under load it would never catch up.
    """

    def __init__(self, now: Callable[[], float], match: Callable[[str], int | None]) -> None:
        """`match(peer)` returns up to which index the peer's log is known to equal this one, or None."""
        self._now = now
        self._match = match
        self._holds: dict[str, _Hold] = {}

    def begin(self, peer: str, index: int) -> None:
        """Hold the entries after `index`, because `peer` is being sent the tables as of that entry."""
        self._holds[peer] = _Hold(index, self._now())

    def clear(self) -> None:
        """End all holds."""
        self._holds.clear()

    def floor(self, enough: int) -> int | None:
        """Return the index after which all entries must be kept, or None if no peer needs any.

        This first ends the holds of peers that have all entries up to the index `enough`, and of peers that have made
        no progress for `limits.LOG_HOLD_SECONDS`.
        """
        now = self._now()
        for peer, hold in list(self._holds.items()):
            match = self._match(peer)
            if match is not None and match > hold.index:
                hold.index = match
                hold.since = now
            has_caught_up = match is not None and match >= max(hold.index, enough)
            if has_caught_up or now - hold.since > limits.LOG_HOLD_SECONDS:
                del self._holds[peer]
        return min((hold.index for hold in self._holds.values()), default=None)


# The receiver uses the following functions.


def reserved_bytes() -> int:
    """Return the free space that a snapshot leaves untouched while it is received."""
    return 2 * limits.DISK_RESERVE_BYTES


def _log_error(error: Exception) -> None:
    log.warning("no snapshot was received: %r", error)


def fetch(
    stream: MessageStream,
    spool: Path,
    store: TableStore,
    on_done: Callable[[bool], None],
    *,
    on_error: Callable[[Exception], None] = _log_error,
    seconds: float = limits.FRAME_SECONDS,
    clock: Callable[[], float] = time.monotonic,
) -> None:
    """Receive a snapshot from `stream` into the file `spool`, verify it, and install it in `store`.

    In every case `on_done` is called once, with True if the snapshot was installed. The store may call it later, on its
    own thread. If the snapshot could not be received, `on_error` is called before it.

    Each frame must arrive within `seconds`, and the whole at `limits.SNAPSHOT_BYTES_PER_SECOND` or faster. The file is
    unlinked before it is written, so that nothing of it is left whatever happens.
    """
    with ExitStack() as undo:
        try:
            spool.unlink(missing_ok=True)
            file = undo.enter_context(spool.open("x+b"))
            spool.unlink()
            index, anchor = _receive(stream, file, seconds, clock)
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
    store.install(index, anchor, _read(file), on_install_done)


def _receive(stream: MessageStream, file: BinaryIO, seconds: float, clock: Callable[[], float]) -> tuple[int, bytes]:
    """Write the blocks of a snapshot to `file`, and return the snapshot's index and its encoded anchor.

    Raises `FrameError` if it is malformed or damaged, `Unavailable` if it arrives too slowly, and `StorageFull` if the
    disk has no room for it.
    """
    began_at = clock()
    size = 0
    head = stream.receive(seconds)
    if not isinstance(head, dict) or not isinstance(head.get("anchor"), bytes):
        raise FrameError("this does not begin a snapshot", subject="snapshot")
    index = head.get("index")
    anchor = head["anchor"]
    if type(index) is not int or Anchor.decode(anchor).index != index:
        raise FrameError(f"the anchor is not that of entry {index!r:.40}", subject="snapshot")
    checksum = hashlib.sha256(anchor)
    while isinstance(value := stream.receive(seconds), bytes):
        size += len(value)
        if not value or size > limits.SNAPSHOT_BYTES:
            raise FrameError(f"after {size} bytes the snapshot does not end", subject="snapshot")
        _check_rate(clock() - began_at, size, seconds)
        space = os.fstatvfs(file.fileno())
        free_bytes = space.f_bavail * space.f_frsize
        if free_bytes < reserved_bytes() + len(value):
            text = f"no space for a snapshot, after {size} bytes"
            raise StorageFull(text, subject="snapshot", remedy="free disk space")
        checksum.update(value)
        file.write(value)
        failpoints.reach("snapshot.write")
    if not isinstance(value, dict) or value.get("bytes") != size or value.get("sha256") != checksum.digest():
        raise FrameError(f"the snapshot at entry {index} arrived damaged ({size} bytes)", subject="snapshot")
    return index, anchor


def _check_rate(passed: float, size: int, grace: float) -> None:
    """Raise `Unavailable` if `size` bytes in `passed` seconds are too slow. The first `grace` seconds do not count."""
    if passed > grace + size / limits.SNAPSHOT_BYTES_PER_SECOND:
        raise Unavailable(f"too slow: {size} bytes in {passed:.0f} s", subject="snapshot")


def _read(file: BinaryIO) -> Iterator[Chunk]:
    """Yield the table and the rows of each block in `file`. Raises `FrameError` for a malformed block."""
    while length := file.read(LENGTH_BYTES):
        size = int.from_bytes(length, "big")
        if size > limits.SNAPSHOT_BLOCK_BYTES:
            raise FrameError(f"a block of {size} bytes", subject="snapshot")
        table, rows = unpack_chunk(file.read(size))
        if table == Ring.FULL_NAME:
            for key, row in rows:
                Ring.row(key, row)  # This checks the row: a node whose ring cannot be read could never start again.
        yield table, rows


# The following functions define the content of a block. Backups use the same format.


def pack_chunk(table: str, rows: Sequence[Row]) -> bytes:
    """Return the content of the block that holds these `rows` of `table`."""
    return pack([table, [list(row) for row in rows]])


def unpack_chunk(data: bytes) -> Chunk:
    """Return the table and the rows that `pack_chunk` has made `data` from.

    Raises `FrameError` if `data` holds anything but rows. Their keys and values are not checked.
    """
    if len(data) > limits.FRAME_BYTES:  # Such a block has few rows, and one of them is large.
        return unpack_rows(data, most=limits.SNAPSHOT_CHUNK_BYTES)
    match unpack(data):
        case [str(table), [*rows]] if all(type(row) is list and len(row) == 2 for row in rows):
            return table, [(key, value) for key, value in rows]
    raise FrameError("a block that holds no rows", subject="snapshot")
