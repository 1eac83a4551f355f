"""Finds a row in LMDB, sorts the rows of a checkpoint, and merges those of runs. Each of these is also in C.

A row of a run has a mark of one byte before the value, or the mark `removed` alone: see `runs.py`.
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
"""A change is a key and its new value. The value None removes the key."""

_key: Final = itemgetter(0)


@kernel
class RunIndex:
    """Finds the newest run of a generation that may hold a key.

    A run is named by its *ordinal*, which is its position in the generation, from 1 to 255.

    The index consists of hash tables with linear probing. A slot has 24 bits of a key's hash, and the ordinal. A table
    that is three quarters full is followed by another. Keys that collide share the newer ordinal, so the reader goes on
    to older runs. The index is valid in one process only.

    One thread enters keys, and any may read. A reader may get an ordinal that is too new for it, but never one that is
    too old.
    """

    def __init__(self, keys: int) -> None:
        """Make an empty index, each of whose hash tables has room for at least `keys` keys."""
        self._mask = (4 << (keys // 3).bit_length()) - 1
        self._free_slots = 0
        self._tables: list[array[int]] = []

    def enter(self, keys: Iterable[bytes], ordinal: int) -> None:
        """Note that the run with this ordinal holds `keys`. Call it in the order of ordinals."""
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
        """`read` is the transaction's `get`, and `refusal` translates the `failure` that it may raise.

        `keys` is a filter with all keys, if there is one. The newest of the `generations` comes first, and within each
        the oldest run.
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
    """Return the changes in key order, with `kept` before each value, and `removed` in place of None."""
    return ((key, removed if value is None else kept + value) for key, value in sorted(changes.items(), key=_key))


@kernel
def merged_rows(
    runs: Sequence[Iterator[Row]], table: Iterator[Row], removed: bytes, only_live: bool = False
) -> Iterator[Change]:
    """Yield the newest version of every key, in key order. The newest of the `runs` must come first.

    With `only_live`, the keys whose newest version is a removal are left out.
    """
    versions = [((key, None if row == removed else row[1:]) for key, row in run) for run in runs]
    last = None
    for change in merge(*versions, table, key=_key):  # Equal keys keep the order of the sources.
        if change[0] != last:
            last = change[0]
            if change[1] is not None or not only_live:
                yield change
