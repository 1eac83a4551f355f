"""Runs a blocking call on behalf of an asyncio task, on one of the library's threads.

This does not use the event loop's executor, because the application may have filled it with its own work. Nor does it
use `internal.concurrency.threads`: these calls belong to the application, so they run with the calling task's context
variables, and the process waits for them at exit.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import contextlib
import contextvars
import math
import queue
import threading
from collections.abc import Callable, Hashable
from typing import Any, Final

from raftcluster.errors import Unavailable
from raftcluster.internal.system import forks
from raftcluster.internal.waiting.call_slots import CallSlots
from raftcluster.internal.waiting.deadlines import Postponements
from raftcluster.internal.waiting.wakes import call_in_loop

_Work = Callable[[], None]

IDLE_SECONDS: Final = 0.2
"""How long an idle thread waits for another call before it exits."""
ABANDONED_SECONDS: Final = 2.0
"""How long an idle thread that a task has claimed waits to receive that task's call.

After that, the task must have been interrupted, and the thread no longer delays the process's exit.
"""

_slots: Final = CallSlots()
_idle: Final[list[queue.SimpleQueue[_Work]]] = []
"""The work queue of each idle thread."""
forks.on_fork(_slots, lambda _: _idle.clear())


async def in_thread[T](function: Callable[..., T], *arguments: Any) -> T:
    """Run `function(*arguments)` on a thread and return its result, like `asyncio.to_thread`."""
    return await in_thread_within(function, math.inf, lambda left: function(*arguments))


async def in_thread_within[T](
    kind: Hashable, deadline: float, call: Callable[[float], T], postponements: Postponements | None = None
) -> T:
    """Wait for a slot among the calls of this `kind`, then run `call` on a thread with the seconds left of `deadline`.

    If the task is canceled, a call that has started keeps running, and keeps its slot until it finishes.
    """
    loop = asyncio.get_running_loop()
    slots = _slots.of_kind(kind, postponements)
    left = await slots.acquire(deadline)
    context = contextvars.copy_context()
    outcome: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def finish(value: Any, error: BaseException | None) -> None:
        slots.release(error)
        if not outcome.done():
            outcome.set_result((value, error))

    def work() -> None:
        try:
            call_in_loop(loop, finish, context.run(call, left), None)
        except BaseException as error:  # noqa: BLE001 - The task raises it.
            call_in_loop(loop, finish, None, error)

    try:
        _hand_over(work)
    except RuntimeError as refusal:  # The process cannot start more threads.
        finish(None, Unavailable(str(refusal), subject="thread", remedy="try again"))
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
            inbox.get(timeout=IDLE_SECONDS)()
        except queue.Empty:
            with contextlib.suppress(ValueError):  # A task just claimed this inbox and is about to fill it.
                _idle.remove(inbox)
                return
            waited += IDLE_SECONDS
            if waited > ABANDONED_SECONDS and not threading.main_thread().is_alive() and inbox.empty():
                return
        else:
            waited = 0.0
            _idle.append(inbox)
