"""Rows on their way into and out of LMDB: finding one, sorting a checkpoint's, merging those of runs. Each is also in C.

A row of a run has a mark of one byte before the value, or the mark `removed` alone: see `runs.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from heapq import merge
from operator import itemgetter
from typing import Any, Final

from raftcluster.native import kernel
from raftcluster.storage.bloom import BloomFilter
from raftcluster.storage.ports import Changes, Row

Change = tuple[bytes, bytes | None]
"""(key, value); None removes the key."""

_key: Final = itemgetter(0)


@kernel
class RunIndex:
    """The newest run of a generation that may hold a key. A run's ordinal is its position, from 1; at most 255.

    Each slot has the ordinal of the newest run with a key that hashes to it. A key has two, close together, and the lower one counts.

    Thread: one enters, any may read. A reader may get an ordinal that is too new for it, never one that is too old.
    """

    def __init__(self, keys: BloomFilter, slots: int) -> None:
        """`keys` is empty; `slots` is rounded up to a power of two."""
        self._keys, self._slots = keys, bytearray(1 << slots.bit_length())

    def enter(self, keys: Collection[bytes], ordinal: int) -> None:
        """Note that the run with this ordinal holds `keys`. Call it in the order of ordinals."""
        self._keys.add(keys)
        slots, mask = self._slots, len(self._slots) - 1
        for hashed in map(hash, keys):
            slots[hashed & mask] = slots[(hashed ^ hashed >> 46 & 63) & mask] = ordinal

    def newest(self, key: bytes) -> int:
        """The ordinal; 0 if no run has the key."""
        if not self._keys.may_have(key):
            return 0
        hashed, mask = hash(key), len(self._slots) - 1
        return min(self._slots[hashed & mask], self._slots[(hashed ^ hashed >> 46 & 63) & mask])


@kernel
class RowFinder:
    """The look-up in a table and its runs, as one read transaction sees them."""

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
        """`read` is the transaction's `get`, and `refusal` translates its `failure`. `keys` has all keys, if there is such a filter.
        `generations` are newest first, their runs oldest first."""
        self._read, self._table, self._keys, self._generations = read, table, keys, generations
        self._removed, self._failure, self._refusal = removed, failure, refusal

    def get(self, key: bytes, /) -> bytes | None:
        """The value of `key`, or None."""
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
    """The changes in key order, with `kept` before each value, and `removed` in place of None."""
    return ((key, removed if value is None else kept + value) for key, value in sorted(changes.items(), key=_key))


@kernel
def merged_rows(runs: Sequence[Iterator[Row]], table: Iterator[Row], removed: bytes) -> Iterator[Change]:
    """The newest version of every key, in key order. `runs` are newest first."""
    versions = [((key, None if row == removed else row[1:]) for key, row in run) for run in runs]
    last = None
    for change in merge(*versions, table, key=_key):  # Equal keys keep the order of the sources.
        if change[0] != last:
            last = change[0]
            yield change
