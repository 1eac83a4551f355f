"""Keeps the library's own reads of an object from holding the tick thread for long.

Most of them touch a few rows. But a count has to visit the rows whose time has passed, and a scan has to skip the rows
that were removed recently. A read that exceeds `TICK_ROWS` is therefore aborted. A table's count keeps its progress in
the `ExpiryIndex`, so it is just tried again. Any other read is repeated on another thread, with a pinned state of the
tables. Either way, the result comes from exactly one state.
"""

__lazy_modules__ = ["raftcluster.objects.expiries"]

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.confinement import run_read
from raftcluster.internal.machines.row_index import row_index
from raftcluster.internal.machines.row_meter import run_metered
from raftcluster.internal.waiting.aio import to_async
from raftcluster.machine import ReadTables
from raftcluster.objects.expiries import ExpiryIndex
from raftcluster.objects.row_format import ROWS

TICK_ROWS: Final = 4_000
"""Maximum number of rows, including removed ones, that a read may pass over on the tick thread."""

Read = Callable[[ReadTables, int], Value]


class _Aborted(NamedTuple):
    """The outcome of an attempt that exceeded `TICK_ROWS`."""

    has_progressed: bool


class _TooManyRows(BaseException):
    """Aborts a read. As a `BaseException`, it is not mistaken for a failure of the read."""


class BoundedReads:
    """Runs reads that may be repeated on any thread. The methods are those of `Host`. Thread-safe."""

    def __init__(self, runtime: Host, node: Host, is_closed: Callable[[], bool]) -> None:
        self._runtime = runtime
        self._node = node
        self._is_closed = is_closed
        # Long reads take turns, because each competes with the tick thread for the interpreter.
        self._turn = threading.Lock()

    def query(self, machine: str, read: Read, *, consistency: Consistency, deadline: float) -> Value:
        end = time.monotonic() + deadline
        attempt = partial(_attempt, read, threading.get_ident())
        result = self._node.query(machine, attempt, consistency=consistency, deadline=deadline)
        return self._finish(machine, read, result, end) if type(result) is _Aborted else result

    async def aquery(self, machine: str, read: Read, *, consistency: Consistency, deadline: float) -> Value:
        end = time.monotonic() + deadline
        attempt = partial(_attempt, read, threading.get_ident())
        result = await self._node.aquery(machine, attempt, consistency=consistency, deadline=deadline)
        return await self._afinish(machine, read, result, end) if type(result) is _Aborted else result

    def _finish(self, machine: str, read: Read, result: Value, end: float) -> Value:
        """Finish a read whose `result` so far is `_Aborted`. Raise `Unavailable` at the monotonic time `end`."""

        def seconds_left() -> float:
            if self._is_closed():
                raise Unavailable("the node is closed", subject=machine)
            if (left := end - time.monotonic()) <= 0:
                raise _timed_out(machine)
            return left

        if not self._turn.acquire(timeout=seconds_left()):
            raise _timed_out(machine)
        try:
            # Local reads suffice: their state is no older than that of the aborted attempt.
            while result.has_progressed:
                attempt = partial(_attempt, read, threading.get_ident())
                result = self._runtime.query(machine, attempt, deadline=seconds_left())
                if type(result) is not _Aborted:
                    return result
            pinned, now = self._runtime.query(machine, _pin, deadline=seconds_left())
            with pinned as tables:
                return run_metered(partial(run_read, read, tables, now), TICK_ROWS, seconds_left)
        finally:
            self._turn.release()

    _afinish = to_async(_finish)


def _attempt(read: Read, calling_thread: int, tables: ReadTables, now: int) -> Value:
    """Return the result of the read, or `_Aborted`. Runs on the tick thread."""
    if calling_thread == threading.get_ident():  # A callback on the tick thread must not wait for a turn.
        return read(tables, now)
    index = row_index(tables, ROWS, ExpiryIndex) or ExpiryIndex()
    progress = index.progress
    try:
        return run_metered(partial(read, tables, now), TICK_ROWS, _abort)
    except _TooManyRows:
        return _Aborted(index.progress > progress)


def _abort() -> None:
    raise _TooManyRows


def _pin(tables: Any, now: int) -> tuple[AbstractContextManager[ReadTables], int]:
    """Pin a node's tables. `pin` is not part of `ReadTables`, but all tables that meter their rows have it."""
    return tables.pin(), now


def _timed_out(machine: str) -> Unavailable:
    text = f"a read of {machine} did not finish in time, because many rows have expired, become due or been removed"
    return Unavailable(text, subject=machine, remedy="try again, or give the handle a longer deadline")
