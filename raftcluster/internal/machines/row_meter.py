"""Meters the rows that a read passes over, so that a long read can be interrupted.

The storage layer does the metering, because only it sees the removed rows that a scan skips. Their number differs
between nodes, so a command must never be metered.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain, compress, islice, repeat


class _ThreadState(threading.local):
    # Yields True once for each row, and is shared by all scans of the running read.
    permits: Iterator[bool] | None = None


_thread = _ThreadState()


def run_metered[T](read: Callable[[], T], rows: int, check: Callable[[], object]) -> T:
    """Return `read()`, and call `check` whenever its scans have passed over another `rows` rows.

    `check` raises to abort the read. Each scan must have a `stop`, because the cursors of an open-ended scan may be
    kept for a later caller.
    """

    def portions() -> Iterator[Iterator[bool]]:
        while True:
            yield repeat(True, rows)
            check()

    _thread.permits = chain.from_iterable(portions())
    try:
        return read()
    finally:
        _thread.permits = None


def charge(rows: int) -> None:
    """Count other work on this many rows toward this thread's metered read, if there is one."""
    if _thread.permits is not None:
        deque(islice(_thread.permits, rows), maxlen=0)


def metered[T](rows: Iterator[T]) -> Iterator[T]:
    """Return the same rows, counted toward this thread's metered read if there is one."""
    permits = _thread.permits
    return rows if permits is None else compress(rows, permits)
