"""Reverse scans of a state machine's tables.

The `ReadTables` protocol is released, and applications implement it, for instance in their tests, so it cannot gain a
method. A node's tables provide `scan_back` as an extra. For other implementations, this module falls back to a forward
scan.
"""

from collections import deque

from raftcluster.internal import limits
from raftcluster.machine import ReadTables


def scan_back(tables: ReadTables, table: str, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
    """Return the last `limit` rows with start <= key < stop, in descending key order."""
    own_scan = getattr(tables, "scan_back", None)
    if own_scan is not None:
        return own_scan(table, start, stop, limit)  # type: ignore[no-any-return]
    last_rows: deque[tuple[bytes, bytes]] = deque(maxlen=limit)
    while rows := tables.scan(table, start, stop, limits.SCAN_ROWS):
        last_rows.extend(rows)
        last_key, _ = rows[-1]
        start = last_key + b"\0"
    return list(reversed(last_rows))
