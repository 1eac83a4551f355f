"""Scans a state machine's tables from the end of a range.

The protocol `ReadTables` is released, and programs implement it, for instance in their tests. So it cannot gain a
method. The tables of a node have `scan_back` beside it, and other tables are read forwards.
"""

from __future__ import annotations

from collections import deque

from raftcluster.internal import limits
from raftcluster.machine import ReadTables


def scan_back(tables: ReadTables, table: str, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
    """Return the last `limit` rows with start <= key < stop, the last one first."""
    own_scan = getattr(tables, "scan_back", None)
    if own_scan is not None:
        return own_scan(table, start, stop, limit)  # type: ignore[no-any-return]
    last_rows: deque[tuple[bytes, bytes]] = deque(maxlen=limit)
    while rows := tables.scan(table, start, stop, limits.SCAN_ROWS):
        last_rows.extend(rows)
        last_key, _ = rows[-1]
        start = last_key + b"\0"
    return list(reversed(last_rows))
