"""Queries on a state machine's tables from another process.

A query function cannot be sent to the node, but its reads can. The function runs in the client's process, on the rows
fetched so far, and is aborted when it needs another row. The client then sends all of the function's reads so far to
the node, which performs them together between two log entries, and the function is re-run. Its result is therefore as
consistent as it would be in the node's process.

The function runs once for each distinct `get` or `scan`, plus once more, so it must do nothing but read. All runs see
the cluster time of the first run; otherwise, a function that derives its keys from the time would never finish.
"""

from collections.abc import Awaitable, Callable

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.machines.all_rows import ALL_ROWS
from raftcluster.internal.machines.scoped_tables import run_scoped
from raftcluster.machine import ReadTables

Read = tuple[Value, ...]
"""One read: (table, key), or (table, start, stop, limit) for a scan."""


class _RowNotFetched(BaseException):
    """Aborts the query function. As a `BaseException`, it is not caught by the function's `except Exception`."""


class _Rows:
    """A view of the tables that contains only the rows fetched so far."""

    def __init__(self, rows: dict[Read, Value]) -> None:
        self._rows = rows

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._read((table, key))  # type: ignore[no-any-return]

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = ALL_ROWS
    ) -> list[tuple[bytes, bytes]]:
        if limit is not ALL_ROWS:
            return [(key, row) for key, row in self._read((table, start, stop, limit))]
        rows = page = self.scan(table, start, stop, limits.SCAN_ROWS)  # The node reads no more in one scan.
        while len(page) == limits.SCAN_ROWS:
            last_key, _ = page[-1]
            page = self.scan(table, last_key + b"\0", stop, limits.SCAN_ROWS)
            rows += page
        return rows

    def _read(self, wanted: Read) -> Value:
        if wanted not in self._rows:
            raise _RowNotFetched(wanted)
        return self._rows[wanted]


async def run_query[T](
    read: Callable[[ReadTables, int], T], rows: Callable[[list[Read]], Awaitable[tuple[int, list[Value]]]]
) -> T:
    """Return the result of `read(tables, cluster_time_ms)`. Only `rows` may suspend this coroutine.

    `rows(reads)` queries the node, and returns the cluster time and the result of each read.
    """
    wanted: list[Read] = []
    now, found = await rows(wanted)
    while True:
        try:
            return run_scoped(read, _Rows(dict(zip(wanted, found, strict=True))), now)
        except _RowNotFetched as unread:
            wanted.append(unread.args[0])
        _, found = await rows(wanted)
