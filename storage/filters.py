"""Per-table Bloom filters, so that looking up an absent key does not need a disk read.

Filters exist only in memory. Building one means reading every key of its table, which takes a minute or more on a slow
disk, so the checkpoint thread does it in small slices between its other work. Removed keys stay in a filter. A full
filter stays in use until its replacement is complete.
"""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.storage import runs
from raftcluster.storage.environment import LmdbError
from raftcluster.storage.lookup import BloomFilter
from raftcluster.storage.view import CHECKPOINT, StoreState

if TYPE_CHECKING:
    from raftcluster.storage.environment import Transaction

MAX_KEYS: Final = 32_000_000
"""Capacity of the largest filter, which takes 32 MiB."""
MAX_ROWS: Final = 28_000_000
"""Maximum number of rows for a table to get a Bloom filter. For a larger table, a new filter would soon be full."""
BITS_PER_KEY: Final = 8
SLICE_SECONDS: Final = 0.005
"""Time budget for each step (slice) of reading a table's keys into a Bloom filter."""
PART_KEYS: Final = 512
"""Number of keys that a slice reads between checks of the clock."""

logger = get_queued_logger(__name__)


@dataclass(slots=True)
class _Draft:
    """A filter that is still being built."""

    table: str
    filter: BloomFilter
    unread: list[str]
    """Names of the databases that remain to be read.

    The table comes after its runs, because a sweep moves keys from the runs into the table.
    """
    next_key: bytes = b"\0"
    """Key at which to resume reading `unread[0]`."""


class FilterBuilder:
    """Builds one filter at a time, and keeps the finished ones up to date. Runs on the checkpoint thread."""

    def __init__(self, state: StoreState, bounds: runs.RunBounds) -> None:
        self._bounds = bounds
        self._draft: _Draft | None = None
        # Tables that may need a new filter.
        self._candidates = {name for name in state.handles if name != CHECKPOINT and runs.MARK not in name}
        self._unreadable: set[str] = set()

    @property
    def has_work(self) -> bool:
        return self._draft is not None or bool(self._candidates)

    def add(self, state: StoreState, table: str, keys: Iterable[bytes]) -> None:
        """Add the keys that a checkpoint changes in `table` to its filters. Call this before the checkpoint commits."""
        complete = state.filters.get(table)
        if complete is not None:
            complete.add(keys)
        if self._draft is not None and self._draft.table == table:
            self._draft.filter.add(keys)
        elif (complete is None or complete.left < 0) and table not in self._unreadable:
            self._candidates.add(table)

    def read_slice(self, state: StoreState) -> dict[str, BloomFilter]:
        """Read the next slice of keys. If that completes a filter, return it, keyed by the name of its table."""
        with state.env.reading() as transaction:
            while self._draft is None and self._candidates:
                self._draft = self._begin(transaction, state, self._candidates.pop())
            draft = self._draft
            if draft is None:
                return {}
            try:
                _read_keys(transaction, state, draft)
            except LmdbError as error:  # The node works without a filter, and stops only if it needs a damaged page.
                logger.warning("cannot build a Bloom filter for table %s: %s", draft.table, state.env.refusal(error))
                self._unreadable.add(draft.table)
                self._draft = None
        if draft.unread:
            return {}
        self._draft = None
        return {draft.table: draft.filter}

    def _begin(self, transaction: Transaction, state: StoreState, table: str) -> _Draft | None:
        """Return an empty filter for `table`, or None if the table is too small or too large for one."""
        table_runs = [run for generation in state.generations.get(table, ()) for run in generation.runs]
        databases = [*table_runs, table]
        rows = sum(transaction.stat(state.handles[name])["entries"] for name in databases)
        if not self._bounds.burst_keys <= rows <= MAX_ROWS:
            return None
        room = rows + rows // 2
        if table_runs:  # A table with runs may be growing fast.
            room += 2 * self._bounds.generation_keys(rows)
        return _Draft(table, BloomFilter(min(room, MAX_KEYS), BITS_PER_KEY), databases)


def _read_keys(transaction: Transaction, state: StoreState, draft: _Draft) -> None:
    """Add the next keys of the first unread database to the draft, for about `SLICE_SECONDS`."""
    until = time.monotonic() + SLICE_SECONDS
    name = draft.unread[0]
    keys = runs.keys_of(transaction, state.handles[name], draft.next_key)
    keys = state.env.read_ahead.along(keys, transaction, name)
    while len(part := list(islice(keys, PART_KEYS))) == PART_KEYS:
        draft.filter.add(part)
        draft.next_key = part[-1]
        if time.monotonic() >= until:
            return
    draft.filter.add(part)
    del draft.unread[0]
    draft.next_key = b"\0"
