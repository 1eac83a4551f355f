"""Fills the Bloom filter of a table over several checkpoints.

Reading all keys of a large table takes many seconds. If one checkpoint did that, the node would stop applying entries
until it was done, and just when many changes arrive.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftcluster.storage import runs
from raftcluster.storage.bloom import BloomFilter

if TYPE_CHECKING:
    from raftcluster.storage.environment import Database, Transaction

SLICE_KEYS: Final = 200_000
"""One checkpoint reads this many keys of the table."""


class FilterBuilder:
    """Fills one filter. Until it is complete, the caller must add the keys of each unit to `filter`."""

    def __init__(self, empty: BloomFilter, transaction: Transaction, table_runs: Sequence[Database]) -> None:
        """Add the keys of the table's runs at once, because a sweep may move them to a part that was read already."""
        self.filter = empty
        self._next_key = b"\0"
        for run in table_runs:
            self.filter.add(runs.keys_of(transaction, run))

    def read_slice(self, transaction: Transaction, table: Database) -> bool:
        """Add the next keys of the table, and return True if the filter is now complete."""
        cursor = transaction.cursor(table)
        if not cursor.set_range(self._next_key):
            return True
        keys = cursor.iternext(keys=True, values=False)
        self.filter.add(islice(keys, SLICE_KEYS))
        self._next_key = next(keys, b"")
        return not self._next_key
