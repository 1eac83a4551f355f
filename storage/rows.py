"""Inner loops for looking up rows in LMDB, sorting a checkpoint's rows and merging runs. Each also has a C version.

In a run, a row's value is prefixed with a one-byte marker, or is just the marker `removed`. See `runs.py`.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from operator import itemgetter
from typing import Any, Final

from raftcluster.native import kernel
from raftcluster.storage.bloom import BloomFilter
from raftcluster.storage.ports import Changes, Row

Change = tuple[bytes, bytes | None]
"""A key and its new value. A value of None removes the key."""

_key: Final = itemgetter(0)


@kernel
class RunIndex:
    """An index that finds the newest run of a generation that may contain a key.

    A run is identified by its *ordinal*: its position in the generation, from 1 to 255.

    The index consists of hash tables with linear probing. A slot holds 24 bits of a key's hash, and the ordinal. When a
    table is three quarters full, another one is added. Colliding keys share the newer ordinal, so a reader must go on
    to try older runs. The index is only valid within one process.

    Only one thread may add keys, and any thread may read. A reader may get the ordinal of a run that its transaction
    does not see yet. It never gets an ordinal below that of the newest visible run with the key.
    """

    def __init__(self, keys: int) -> None:
        """Create an empty index whose hash tables each have capacity for at least `keys` keys."""
        self._mask = (4 << (keys // 3).bit_length()) - 1
        self._free_slots = 0
        self._tables: list[array[int]] = []

    def enter(self, keys: Iterable[bytes], ordinal: int) -> None:
        """Record that the run with this ordinal contains `keys`. Calls must be in ordinal order."""
        for hashed in map(hash, keys):
            if not self._free_slots:
                self._tables = [array("I", [0]) * (self._mask + 1), *self._tables]
                self._free_slots = (self._mask + 1) // 4 * 3
            slots = self._tables[0]
            at = self._find_slot(slots, hashed)
            self._free_slots -= not slots[at]
            slots[at] = (hashed >> 40 & 0xFFFFFF) << 8 | ordinal

    def newest(self, key: bytes) -> int:
        """Return the ordinal of the newest run that may have `key`, or 0 if no run has it."""
        for slots in self._tables:
            if ordinal := slots[self._find_slot(slots, hash(key))] & 0xFF:
                return ordinal
        return 0

    def _find_slot(self, slots: array[int], hashed: int) -> int:
        """Return the slot of the key with this hash, or the free slot that it would get."""
        at = hashed & self._mask
        mark = hashed >> 40 & 0xFFFFFF
        while slots[at] and slots[at] >> 8 != mark:
            at = at + 1 & self._mask
        return at


@kernel
class RowFinder:
    """Looks up keys in a table and its runs, as one read transaction sees them."""

    def __init__(
        self,
        read: Callable[[bytes, None, Any], bytes | None],
        table: object,
        keys: BloomFilter | None,
        generations: list[tuple[RunIndex, list[Any]]],
        removed: bytes,
        failure: type[Exception],
        refusal: Callable[[Any], Exception],
    ) -> None:
        """Create a finder that reads with `read`, the transaction's `get` method.

        `refusal` translates the `failure` exception that `read` may raise. `keys` is a Bloom filter of all keys, if
        there is one. `generations` is ordered newest first, and the runs within each generation oldest first.
        """
        self._read = read
        self._table = table
        self._keys = keys
        self._generations = generations
        self._removed = removed
        self._failure = failure
        self._refusal = refusal

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of `key`, or None."""
        if self._keys is not None and not self._keys.may_have(key):
            return None
        try:
            for index, runs in self._generations:
                for run in reversed(runs[: index.newest(key)]):
                    if (row := self._read(key, None, run)) is not None:
                        return None if row == self._removed else row[1:]
            return self._read(key, None, self._table)
        except self._failure as error:
            raise self._refusal(error) from error


@kernel
def sorted_rows(changes: Changes, kept: bytes, removed: bytes | None) -> Iterator[Change]:
    """Return the changes in key order, with each value prefixed by `kept`, and `removed` in place of None."""
    return ((key, removed if value is None else kept + value) for key, value in sorted(changes.items(), key=_key))


@kernel
def merged_rows(
    runs: Sequence[Iterator[Row]], table: Iterator[Row], removed: bytes, only_live: bool = False
) -> Iterator[Change]:
    """Yield the newest version of every key, in key order. `runs` must be ordered newest first.

    With `only_live`, skip the keys whose newest version is a removal.
    """
    versions = [((key, None if row == removed else row[1:]) for key, row in run) for run in runs]
    last = None
    for change in merge(*versions, table, key=_key):  # Equal keys keep the order of the sources.
        if change[0] != last:
            last = change[0]
            if change[1] is not None or not only_live:
                yield change
