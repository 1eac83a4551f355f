"""Tools for threads and asyncio: awaitable variants of blocking calls, iterators that wait, and loops on threads.

The asyncio variant of a call has its name with an `a` in front, so `aset` is the awaitable `set`. Frequent calls, such
as `apropose` and `aquery`, and all long waits are done in the caller's loop. The others are made by `twin`, and run on
a thread of the library. If such a call is cancelled, it continues there, and may succeed.

An iterator reads from a *cursor*, which holds a position and no queue. So a reader may be arbitrarily slow. `signal`
wakes a waiting iterator, and `close` ends it. Both return at once, and any thread may call them.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import nullcontext
from contextvars import Context
from functools import wraps
from typing import Any, Concatenate, Final, Generic, NamedTuple, ParamSpec, Protocol, Self, TypeVar, runtime_checkable
from weakref import WeakSet

from raftcluster.internal import limits
from raftcluster.internal.closing import Closing
from raftcluster.internal.confinement import refuse_waiting
from raftcluster.internal.jobs import Job
from raftcluster.internal.request_ids import ids_within, is_drawing, request_id
from raftcluster.internal.supervision import SupervisedPart
from raftcluster.internal.waiting.call_threads import in_thread, in_thread_within
from raftcluster.internal.waiting.flags import Doorbell, Flag
from raftcluster.internal.waiting.wakes import TaskWake

S = TypeVar("S")
P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_NOTICEABLE_SECONDS = 0.1
"""A call that has waited for a thread for longer than this gets a shorter deadline."""


def twin(call: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    """Return the asyncio variant of the method `call`. It has the same arguments, result and errors."""
    defaults = getattr(inspect.unwrap(call), "__kwdefaults__", None) or {}
    has_deadline = "deadline" in defaults or "consistency" in defaults

    @wraps(call)
    async def awaited(self: S, /, *arguments: P.args, **named: P.kwargs) -> T:
        refuse_waiting()  # The call's thread would not know that a command or read waits for it.
        ident = request_id(None) if is_drawing(call) else None  # The thread may outlive the task's `once` block.
        given = {**defaults, **named}
        deadline = given.get("deadline")
        if not isinstance(deadline, int | float) or math.isnan(deadline):
            deadline = limits.CALL_SECONDS if has_deadline else math.inf

        def run(left: float) -> T:
            if "deadline" in defaults and left < deadline - _NOTICEABLE_SECONDS:
                named["deadline"] = left
            with ids_within(ident, "twin") if ident else nullcontext():
                return call(self, *arguments, **named)

        return await in_thread_within((id(self), call, given.get("consistency") == "local"), deadline, run)

    awaited.__name__ = f"a{call.__name__}"
    awaited.__doc__ = f"Do the same as `{call.__name__}`, from asyncio."
    return awaited


# ---- iterators that wait


class Idle(NamedTuple):
    """A cursor's answer that it has nothing to take. The iterator then waits for a signal."""

    seconds: float | None = None
    """The longest wait before the cursor is asked again. With None, only a signal ends the wait."""


class Cursor(Protocol[T_co]):
    """A position in a stream of items. One thread at a time calls `take`, but `fetch` may run at the same time."""

    def begin(self) -> None:
        """Find the position at which to begin. It may wait. It is called once, and again only if it has failed."""

    def passed(self) -> None:
        """Note that the reader has finished with the last item, since it asks for the next one."""

    def take(self) -> T_co | None:
        """Return the next item that is loaded, or None if there is none. It does not wait."""

    def fetch(self) -> Idle | None:
        """Load more items, which may wait. Return None to have `take` tried again, or `Idle` if there are none."""


@runtime_checkable
class AwaitedCursor(Protocol):
    """A `Cursor` with these further methods needs no thread in an `AsyncIteration`."""

    async def abegin(self) -> None:
        """Do the same as `begin`, from asyncio."""

    async def afetch(self) -> Idle | None:
        """Do the same as `fetch`, from asyncio. If it is cancelled, it loses no item."""


class _InThreads:
    """An `AwaitedCursor` that runs the waiting methods of a cursor on a thread."""

    def __init__(self, cursor: Cursor[object]) -> None:
        self._cursor = cursor

    async def abegin(self) -> None:
        await in_thread(self._cursor.begin)

    async def afetch(self) -> Idle | None:
        return await in_thread(self._cursor.fetch)


class Iteration(Closing, Generic[T]):
    """An iterator that waits for the next item. To end it, close it or leave its `with` block.

    One thread iterates. Any thread may call `close` and `signal`.
    """

    def __init__(self, cursor: Cursor[T]) -> None:
        cursor.begin()
        self._cursor = cursor
        self._wake = Flag()
        self._open = True

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        refuse_waiting()
        self._cursor.passed()
        while True:
            self._wake.clear()  # This comes before `take`, so that the signal for a later item is not lost.
            if not self._open:
                raise StopIteration
            item = self._cursor.take()
            if item is not None:
                return item
            idle = self._cursor.fetch()
            if idle is not None:
                self._wake.wait(idle.seconds)

    def signal(self) -> None:
        """Wake the iterator, so that it looks for new items."""
        self._wake.set()

    def close(self) -> None:
        """End the iteration, even while it waits in another thread. A second call does nothing."""
        self._open = False
        self._wake.set()


class AsyncIteration(Generic[T]):
    """An `Iteration` for `async for`. It belongs to the loop in which it was made.

    It waits for the next item in the loop. A step that is cancelled loses no item. Any thread may call `close` and
    `signal`.
    """

    def __init__(self, cursor: Cursor[T]) -> None:
        self._cursor = cursor
        self._awaited = cursor if isinstance(cursor, AwaitedCursor) else _InThreads(cursor)
        self._wake = TaskWake()
        self._open = True
        self._begun = False
        self._beginning = asyncio.Lock()
        """Of several tasks that share the iteration, only one finds its position."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        refuse_waiting()
        await self._begin()
        self._cursor.passed()
        while True:
            self._wake.clear()
            if not self._open:
                raise StopAsyncIteration
            item = self._cursor.take()
            if item is not None:
                return item
            idle = await self._awaited.afetch()
            if idle is not None:
                await self._wake.wait(math.inf if idle.seconds is None else idle.seconds)

    async def __aenter__(self) -> Self:
        await self._begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def signal(self) -> None:
        """Wake the iterator, so that it looks for new items."""
        self._wake.signal()

    def close(self) -> None:
        """End the iteration, even while it waits in another task. A second call does nothing."""
        self._open = False
        self.signal()

    async def _begin(self) -> None:
        async with self._beginning:
            if not self._begun:
                await self._awaited.abegin()
                self._begun = True


class Signalled(Protocol):
    """An iteration, or another object that waits for changes and can be woken and closed."""

    def signal(self) -> None: ...
    def close(self) -> None: ...


K = TypeVar("K", bound=Signalled)


class Followers:
    """The iterations that an API has handed out, so that it can wake or close them all. Any thread may use it.

    It holds them weakly, so an iteration that is no longer used need not be closed.
    """

    def __init__(self) -> None:
        self._known: WeakSet[Signalled] = WeakSet()
        self._lock = threading.RLock()  # A signal's handler may make a call within a call.

    def add(self, one: K) -> K:
        """Remember an iteration, and return it."""
        with self._lock:
            self._known.add(one)
        return one

    def signal(self, index: int = 0) -> None:
        """Wake all iterations. It does not wait, and ignores `index`, so it can be the callback of `Host.on_apply`."""
        with self._lock:
            for each in list(self._known):
                each.signal()

    def close(self) -> None:
        """End all iterations."""
        with self._lock:
            known = list(self._known)
        for each in known:
            each.close()


# ---- event loops on threads

LOOP_WATCH_SECONDS: Final = 1.0
"""An event loop shows at this interval that it does not hang."""


async def repeat(name: str, step: Callable[[], Awaitable[None]], seconds: float) -> None:
    """Run `step` every `seconds` until this is cancelled. It is supervised under `name`, as a `Background` is."""
    supervised = SupervisedPart(name)
    while True:
        await asyncio.sleep(seconds)
        try:
            await step()
        except Exception as error:  # noqa: BLE001 - It is logged, and raises an alarm.
            await asyncio.sleep(supervised.note_defect(error))
        else:
            supervised.note_working()


async def watch_loop(job: Job) -> None:
    """Count the running event loop as a step of `job`, which hangs if the loop does, until this is cancelled."""
    with job.step():
        while True:
            await asyncio.sleep(LOOP_WATCH_SECONDS)
            job.note_progress()


class LoopThread:
    """A daemon thread that runs an event loop, from its construction until `close`.

    `run` and `close` wait for the loop, so they must not be called on its thread. Any other thread may call them.
    """

    def __init__(self, name: str) -> None:
        self.loop = asyncio.SelectorEventLoop()  # The program's policy may choose another kind, such as uvloop's.
        self._thread = SupervisedPart(name).new_thread(self._run)
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` on the loop, wait for it, and return its result or raise its error."""
        return asyncio.run_coroutine_threadsafe(work, self.loop).result()

    def is_running(self) -> bool:
        """Return whether the loop runs. It does not after `close`, nor in a fork, where `run` would wait for ever."""
        return self._thread.is_alive()

    def is_current(self) -> bool:
        """Return whether the caller is on the loop's thread."""
        return threading.get_ident() == self._thread.ident and self._thread.is_alive()

    def close(self) -> None:
        """Cancel all tasks, stop the loop and wait for the thread to end. A second call does nothing."""
        if self._thread.is_alive():
            self.run(_cancel_others())
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join()

    def end(self, last: Coroutine[Any, Any, object]) -> None:
        """Have the loop run `last` and then close itself. This does not wait, so any thread may call it."""

        async def work() -> None:
            await last
            await _cancel_others()
            self.loop.stop()

        asyncio.run_coroutine_threadsafe(work(), self.loop)

    def _run(self) -> None:
        try:
            self.loop.run_forever()
        finally:
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
            self.loop.close()


class Mailbox:
    """Passes items from any thread to an event loop. It wakes the loop only once for all items that have gathered."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, deliver: Callable[..., None], after: Callable[[], None] = lambda: None
    ) -> None:
        """Make a mailbox for `loop`. There it calls `deliver(*item)` for each item, and `after()` when none is left."""
        self.loop = loop
        self._deliver = deliver
        self._after = after
        self._items: deque[tuple[Any, ...]] = deque()
        self._bell = Doorbell(self._wake)

    def put(self, *item: Any) -> None:
        """Pass an item to the loop, from any thread and without waiting. If the loop is closed, it is not delivered."""
        self._items.append(item)
        self._bell.ring()

    def _wake(self) -> None:
        try:
            self.loop.call_soon_threadsafe(self.drain, context=Context())  # Items are outside the caller's `once`.
        except RuntimeError:
            if not self.loop.is_closed():
                raise

    def hold(self) -> None:
        """Do not wake the loop for further items, because the caller is about to call `drain`. Call it on the loop."""
        self._bell.mute()

    def drain(self) -> None:
        """Deliver all items now. Call it on the loop."""
        self._bell.answer()
        while self._items:
            self._deliver(*self._items.popleft())
        self._after()


class Answers(Mailbox):
    """Resolves the futures of one loop from any thread, with `put(future, *answer)`.

    The result of a future is the tuple `answer`, or the empty tuple if it is overdue. All futures share one timer,
    because a timer for each would make a short call a tenth slower.
    """

    STEP_SECONDS = 0.1

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop, self._resolve)
        self._ends: dict[asyncio.Future[Any], float] = {}
        self._is_watching = False

    def expect(self, future: asyncio.Future[Any], seconds: float) -> None:
        """Make the future overdue after `seconds`, unless it is answered before. Call it on the loop."""
        if future.done():
            return
        self._ends[future] = time.monotonic() + seconds
        if not self._is_watching:
            self._watch()

    def _resolve(self, future: asyncio.Future[Any], *answer: object) -> None:
        self._ends.pop(future, None)
        if not future.done():
            future.set_result(answer)

    def _watch(self) -> None:
        now = time.monotonic()
        for future in [each for each, end in self._ends.items() if end < now]:
            self._resolve(future)
        self._is_watching = bool(self._ends)
        if self._is_watching:
            self.loop.call_later(self.STEP_SECONDS, self._watch)


async def _cancel_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
