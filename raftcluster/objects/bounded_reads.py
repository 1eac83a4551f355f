"""Keeps the library's own reads of an object from holding the tick thread for long.

Most of them touch a few rows. But a count has to visit the rows whose time has passed, and a scan has to skip the rows
that were removed recently. A read that exceeds `TICK_ROWS` is therefore aborted, and repeated on another thread with a
pinned state of the tables. Unlike a read in several steps, it still sees exactly one state.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.confinement import run_read
from raftcluster.internal.machines.row_meter import run_metered
from raftcluster.internal.waiting.aio import twin
from raftcluster.machine import ReadTables

TICK_ROWS: Final = 4_000
"""Maximum number of rows, including removed ones, that a read may pass over on the tick thread."""

Read = Callable[[ReadTables, int], Value]

_TOO_LONG: Final = object()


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
        return self._read_pinned(machine, read, end) if result is _TOO_LONG else result

    async def aquery(self, machine: str, read: Read, *, consistency: Consistency, deadline: float) -> Value:
        end = time.monotonic() + deadline
        attempt = partial(_attempt, read, threading.get_ident())
        result = await self._node.aquery(machine, attempt, consistency=consistency, deadline=deadline)
        return await self._aread_pinned(machine, read, end) if result is _TOO_LONG else result

    def _read_pinned(self, machine: str, read: Read, end: float) -> Value:
        """Run the read on the calling thread. Raise `Unavailable` at the monotonic time `end`."""

        def seconds_left() -> float:
            if self._is_closed():
                raise Unavailable("the node is closed", subject=machine)
            if (left := end - time.monotonic()) <= 0:
                raise _timed_out(machine)
            return left

        if not self._turn.acquire(timeout=seconds_left()):
            raise _timed_out(machine)
        try:
            # A local read suffices: this state is no older than that of the aborted attempt.
            pinned, now = self._runtime.query(machine, _pin, deadline=seconds_left())
            with pinned as tables:
                return run_metered(partial(run_read, read, tables, now), TICK_ROWS, seconds_left)
        finally:
            self._turn.release()

    _aread_pinned = twin(_read_pinned)


def _attempt(read: Read, calling_thread: int, tables: ReadTables, now: int) -> Value:
    """Return the result of the read, or `_TOO_LONG`. Runs on the tick thread."""
    if calling_thread == threading.get_ident():  # A callback on the tick thread must not wait for a turn.
        return read(tables, now)
    try:
        return run_metered(partial(read, tables, now), TICK_ROWS, _abort)
    except _TooManyRows:
        return _TOO_LONG


def _abort() -> None:
    raise _TooManyRows


def _pin(tables: Any, now: int) -> tuple[AbstractContextManager[ReadTables], int]:
    """Pin a node's tables. `pin` is not part of `ReadTables`, but all tables that meter their rows have it."""
    return tables.pin(), now


def _timed_out(machine: str) -> Unavailable:
    text = f"a read of {machine} did not finish in time, because many rows have expired, become due or been removed"
    return Unavailable(text, subject=machine, remedy="try again, or give the handle a longer deadline")
