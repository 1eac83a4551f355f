"""A point-in-time view of the tables at one log index, which another thread can read while the node keeps running.

An image is a snapshot of the store plus the changes that were not yet checkpointed when it was taken. The snapshot may
be ahead of the store's reader by one unit that is durable but not yet released. This is harmless, because applying the
same changes twice gives the same tables.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import groupby
from operator import itemgetter, lt
from typing import Final

from raftcluster.errors import StorageFailed
from raftcluster.internal import limits
from raftcluster.storage.ports import Changes, Chunk, Row, Snapshot
from raftcluster.storage.view import take_rows

PIECE_ROWS: Final = 64
"""Maximum number of rows in a chunk that consists only of in-memory changes beyond a table's last stored key."""


class Image:
    """The tables as of one log index, as created by `Overlay.image`. Only one thread at a time may use it."""

    def __init__(self, index: int, snapshot: Snapshot | None, layers: Mapping[str, Sequence[Changes]]) -> None:
        """Combine `snapshot` with `layers`, which maps each table to its change sets. Later sets override earlier ones.

        The change sets must not be modified afterward.
        """
        self.index = index
        """The log index that the tables have reached."""
        self.read: Counter[str] = Counter()
        """Number of rows read from the snapshot so far, by table."""
        self._snapshot = snapshot
        self._layers = layers

    @property
    def counts(self) -> Mapping[str, int]:
        """Number of rows in the snapshot, for each table that the store can count."""
        return {} if self._snapshot is None else self._snapshot.counts

    def close(self) -> None:
        """Release the snapshot. Idempotent."""
        if self._snapshot is not None:
            self._snapshot.chunks.close()

    def chunks(self) -> Generator[Chunk]:
        """Yield all rows in small chunks, ordered as in `Snapshot.chunks`.

        Raises `StorageFailed` for damaged pages and for keys that are out of order, and `Unavailable` once the store is
        closed.
        """
        changes = {
            table: {k: v for layer in layers for k, v in layer.items()} for table, layers in self._layers.items()
        }
        if self._snapshot is not None:
            for table, chunks in groupby(self._snapshot.chunks, itemgetter(0)):
                yield from self._table_chunks(table, (rows for _, rows in chunks), changes.pop(table, {}))
        for table in sorted(changes):
            yield from self._table_chunks(table, (), changes[table])

    def to_snapshot(self, anchor: bytes) -> Snapshot:
        """Return the snapshot that a checkpoint with this `anchor` would produce.

        If the store is already ahead of the image, return the store's own snapshot instead. Either way, the snapshot
        takes ownership of the image, so the image must not be used afterward.
        """
        if self._snapshot is not None and self._snapshot.index > self.index:  # The leader's tables have just arrived.
            return self._snapshot
        return Snapshot(self.index, anchor, {}, self._snapshot_chunks())

    def _snapshot_chunks(self) -> Generator[Chunk]:
        with closing(self):
            for table, chunks in groupby(self.chunks(), itemgetter(0)):
                rows = (row for _, chunk in chunks for row in chunk)
                while taken := take_rows(rows, limits.SNAPSHOT_CHUNK_BYTES):
                    yield table, taken

    def _table_chunks(self, table: str, stored: Iterable[list[Row]], changes: Changes) -> Iterator[Chunk]:
        """Yield the stored rows of one table in key order, with `changes` applied to them."""
        keys = sorted(changes)
        at = 0
        last = b""
        for chunk in stored:
            self.read[table] += len(chunk)
            found = [last, *(key for key, _ in chunk)]
            if not all(map(lt, found, found[1:], strict=False)):
                raise StorageFailed(f"the keys of {table} are out of order", subject=table)
            last = found[-1]
            rows = chunk
            end = bisect_right(keys, last, at)
            if end > at:
                merged: dict[bytes, bytes | None] = dict(chunk)
                merged.update((key, changes[key]) for key in keys[at:end])
                rows = sorted((key, value) for key, value in merged.items() if value is not None)
                at = end
            if rows:
                yield table, rows
        for start in range(at, len(keys), PIECE_ROWS):
            rows = [(k, v) for k in keys[start : start + PIECE_ROWS] if (v := changes[k]) is not None]
            if rows:
                yield table, rows
