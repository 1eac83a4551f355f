"""Runs a blocking call for a task, on a thread of the library.

The event loop's executor is not used, because the program may have filled it with work of its own. Nor is
`internal.threads`: these calls are the program's, so they run in its context, and its exit waits for them.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
import queue
import threading
from collections.abc import Callable, Hashable
from typing import Any, Final, TypeVar

from raftcluster.errors import Unavailable
from raftcluster.internal import forks
from raftcluster.internal.waiting.call_slots import CallSlots
from raftcluster.internal.waiting.queues import get_within

T = TypeVar("T")
_Work = Callable[[], None]

IDLE_SECONDS: Final = 0.2
"""A thread waits this long for another call, and then ends."""
ABANDONED_SECONDS: Final = 2.0
"""A task that has not filled an inbox for this long was interrupted, so the thread must not hold up the exit."""

_slots: Final = CallSlots()
_idle: Final[list[queue.SimpleQueue[_Work]]] = []
"""The inbox of each thread that waits for a call."""
forks.on_fork(_slots, lambda _: _idle.clear())


async def in_thread(function: Callable[..., T], *arguments: Any) -> T:
    """Return `function(*arguments)`, as `asyncio.to_thread` does."""
    return await in_thread_within(function, math.inf, lambda left: function(*arguments))


async def in_thread_within(kind: Hashable, deadline: float, call: Callable[[float], T]) -> T:
    """Wait for a slot among the calls of this `kind`, and run `call` with the seconds that are left of `deadline`.

    If the task is cancelled, a call that has begun goes on, and keeps its slot until it ends.
    """
    loop = asyncio.get_running_loop()
    slots = _slots.of_kind(kind)
    left = await slots.acquire(deadline)
    context = contextvars.copy_context()
    outcome: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def finish(value: Any, error: BaseException | None) -> None:
        slots.release(error)
        if not outcome.done():
            outcome.set_result((value, error))

    def report(value: Any, error: BaseException | None) -> None:
        with contextlib.suppress(RuntimeError):  # It is raised if the loop is closed.
            loop.call_soon_threadsafe(finish, value, error)

    def work() -> None:
        try:
            report(context.run(call, left), None)
        except BaseException as error:  # noqa: BLE001 - The task raises it.
            report(None, error)

    try:
        _hand_over(work)
    except RuntimeError as refusal:  # The process may have no more threads.
        finish(None, Unavailable(str(refusal), subject="thread", remedy="ask again"))
    value, error = await outcome
    if error is not None:
        raise error
    return value  # type: ignore[no-any-return]


def _hand_over(work: _Work) -> None:
    forks.notice()
    try:
        inbox = _idle.pop()
    except IndexError:
        inbox = queue.SimpleQueue()
        inbox.put(work)
        threading.Thread(target=_serve, args=(inbox,), name="raftcluster-call", daemon=False).start()
    else:
        inbox.put(work)


def _serve(inbox: queue.SimpleQueue[_Work]) -> None:
    waited = 0.0
    while True:
        try:
            get_within(inbox, IDLE_SECONDS)()
        except queue.Empty:
            with contextlib.suppress(ValueError):  # A task has just taken this inbox, and is about to fill it.
                _idle.remove(inbox)
                return
            waited += IDLE_SECONDS
            if waited > ABANDONED_SECONDS and not threading.main_thread().is_alive() and inbox.empty():
                return
        else:
            waited = 0.0
            _idle.append(inbox)
