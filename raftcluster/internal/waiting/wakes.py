"""A signal with which any thread wakes one waiting thread or task.

The waiter calls `clear`, then looks for what it needs, and then calls `wait`. So it misses no signal that comes after
it has looked. Both kinds have the same methods, so that one coroutine can serve threads and tasks: see `run_blocking`.
In a command or read, each wait raises `Rejected`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Coroutine
from typing import Any, TypeVar

from raftcluster.internal.confinement import refuse_waiting
from raftcluster.internal.waiting.flags import Flag

T = TypeVar("T")


class ThreadWake:
    """Wakes a thread. Its coroutines block the thread, and never suspend."""

    loop = None

    def __init__(self) -> None:
        self._event = Flag()

    def signal(self) -> None:
        """End the present or the next wait. Any thread may call it."""
        self._event.set()

    def clear(self) -> None:
        """Forget the signals so far."""
        self._event.clear()

    async def wait(self, seconds: float) -> None:
        """Wait for a signal, for at most `seconds`, which may be infinite."""
        refuse_waiting()
        self._event.wait(seconds)

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`, whatever signals come."""
        refuse_waiting()
        time.sleep(seconds)


class TaskWake:
    """Wakes a task of the event loop in which it was made."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._event = asyncio.Event()
        self._is_signalled = False
        """This spares the loop all further signals until `clear`."""

    def signal(self) -> None:
        """End the present or the next wait. Any thread may call it."""
        if not self._is_signalled:
            self._is_signalled = True
            with contextlib.suppress(RuntimeError):  # It is raised if the loop is closed.
                self.loop.call_soon_threadsafe(self._event.set)

    def close(self) -> None:
        """End the wait, because what it waits for has ended."""
        self.signal()

    def clear(self) -> None:
        """Forget the signals so far."""
        self._is_signalled = False
        self._event.clear()

    async def wait(self, seconds: float) -> None:
        """Wait for a signal, for at most `seconds`, which may be infinite."""
        refuse_waiting()
        # In Python 3.11.2, `asyncio.timeout` would raise `CancelledError` in the clean-up of a cancelled task.
        timer = None if seconds == math.inf else self.loop.call_later(seconds, self._event.set)
        try:
            await self._event.wait()
        finally:
            if timer is not None:
                timer.cancel()

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`, whatever signals come."""
        refuse_waiting()
        await asyncio.sleep(seconds)


Wake = ThreadWake | TaskWake


def run_blocking(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends on this thread, without an event loop, and return its result."""
    try:
        work.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("The coroutine has awaited something that needs an event loop.")
