"""Shows the tables as they were at one log index, so that another thread can read them while the node goes on.

An image is a snapshot of the store, together with the changes that were not checkpointed when it was taken. The store
may then be ahead of its reader, by a unit that is durable but not released yet. That does no harm, because applying the
same changes again gives the same tables.
"""

from __future__ import annotations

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
"""Changed rows that come after a table's last stored key are yielded in chunks of at most this many."""


class Image:
    """Holds the tables at one log index. `Overlay.image` creates it. Only one thread at a time may use it."""

    def __init__(self, index: int, snapshot: Snapshot | None, layers: Mapping[str, Sequence[Changes]]) -> None:
        """`layers` maps each table to its sets of changes, of which later ones override earlier ones.

        The changes must not be modified any more.
        """
        self.index = index
        """The log index that the tables have reached."""
        self.read: Counter[str] = Counter()
        """Maps each table to the number of rows that have been read from the snapshot."""
        self._snapshot = snapshot
        self._layers = layers

    @property
    def counts(self) -> Mapping[str, int]:
        """Maps each table that the store can count to the number of its rows in the snapshot."""
        return {} if self._snapshot is None else self._snapshot.counts

    def close(self) -> None:
        """Release the snapshot. A further call does no harm."""
        if self._snapshot is not None:
            self._snapshot.chunks.close()

    def chunks(self) -> Generator[Chunk, None, None]:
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
        """Return the snapshot that a checkpoint with this `anchor` would give. It takes the place of the image."""
        if self._snapshot is not None and self._snapshot.index > self.index:  # The leader's tables have just arrived.
            return self._snapshot
        return Snapshot(self.index, anchor, {}, self._snapshot_chunks())

    def _snapshot_chunks(self) -> Generator[Chunk, None, None]:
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
            if not all(map(lt, found, found[1:])):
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
