"""Wakeup signals that any thread can send to one waiting thread or task.

The waiter calls `clear`, checks its condition, and then calls `wait`, so it cannot miss a signal that arrives after the
check. `ThreadWake` and `TaskWake` have the same methods, so that one coroutine can serve both threads and tasks: see
`run_blocking`. Inside a command or read, every wait raises `Rejected`.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from raftcluster.internal.machines.confinement import refuse_waiting
from raftcluster.internal.waiting.flags import Flag


class ThreadWake:
    """Wakes a thread. Its coroutines block the thread, and never suspend."""

    loop = None

    def __init__(self) -> None:
        self._event = Flag()

    def signal(self) -> None:
        """End the current or the next wait. May be called from any thread."""
        self._event.set()

    def clear(self) -> None:
        """Discard any signals received so far."""
        self._event.clear()

    async def wait(self, seconds: float) -> None:
        """Wait for a signal, for at most `seconds`, which may be infinite."""
        refuse_waiting()
        self._event.wait(seconds)

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, ignoring signals."""
        refuse_waiting()
        time.sleep(seconds)


class TaskWake:
    """Wakes a task of the event loop in which this object was created."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._event = asyncio.Event()
        # Coalesces signals, so that the loop is woken only once until `clear`.
        self._is_signalled = False

    def signal(self) -> None:
        """End the current or the next wait. May be called from any thread."""
        if not self._is_signalled:
            self._is_signalled = True
            call_in_loop(self.loop, self._event.set)

    def clear(self) -> None:
        """Discard any signals received so far."""
        self._is_signalled = False
        self._event.clear()

    async def wait(self, seconds: float) -> None:
        """Wait for a signal, for at most `seconds`, which may be infinite."""
        refuse_waiting()
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == math.inf else seconds):
                await self._event.wait()

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, ignoring signals."""
        refuse_waiting()
        await asyncio.sleep(seconds)


Wake = ThreadWake | TaskWake


def call_in_loop(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> None:
    """Schedule `callback(*arguments)` in `loop` from any thread. Do nothing if it is closed."""
    with contextlib.suppress(RuntimeError):  # Raised if the loop is closed.
        loop.call_soon_threadsafe(callback, *arguments)


def as_coroutine[**P, T](function: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Make a blocking function awaitable within `run_blocking`. It still blocks, so no event loop may run it."""

    async def call(*arguments: P.args, **named: P.kwargs) -> T:
        return function(*arguments, **named)

    return call


def run_blocking[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on this thread without an event loop, and return its result. It must never suspend."""
    try:
        work.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("The coroutine has awaited something that needs an event loop.")
