"""A table wrapper that an application's query can only use while it runs.

A later read would race with the tick thread's writes.
"""

import threading
from collections.abc import Callable

from raftcluster.errors import Rejected
from raftcluster.internal.machines.all_rows import ALL_ROWS
from raftcluster.internal.machines.backward_scan import scan_back
from raftcluster.internal.machines.row_index import RowIndex, row_index
from raftcluster.machine import ReadTables


class _ScopedTables:
    def __init__(self, tables: ReadTables) -> None:
        self._tables = tables
        self.thread: int | None = threading.get_ident()
        """The thread that runs the query, or None once the query has ended."""

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._checked().get(table, key)

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = ALL_ROWS
    ) -> list[tuple[bytes, bytes]]:
        return self._checked().scan(table, start, stop, limit)

    def scan_back(self, table: str, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return scan_back(self._checked(), table, start, stop, limit)

    def row_index[Index: RowIndex](self, table: str, make: Callable[[], Index]) -> Index | None:
        return row_index(self._checked(), table, make)

    def _checked(self) -> ReadTables:
        if threading.get_ident() != self.thread:
            remedy = "read all rows in the function; return a list, not the tables or a generator"
            raise Rejected("the tables are used outside their query", subject="query", remedy=remedy)
        return self._tables


def run_scoped[T](read: Callable[[ReadTables, int], T], tables: ReadTables, time: int) -> T:
    """Call `read(tables, time)`, with tables that raise `Rejected` if used afterward or from another thread."""
    scoped = _ScopedTables(tables)
    try:
        return read(scoped, time)
    finally:
        scoped.thread = None
