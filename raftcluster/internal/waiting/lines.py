"""Lines of threads and tasks that wait for something of which each can have one, such as a lease or an item.

Only the first of a line looks at the tables, and only when the state machine has changed or a known time has come. If
there is something to have, it makes an attempt, and invites as many others as can succeed, too. So a change costs one
read however many wait, and an idle line costs nothing.

Each event loop has lines of its own, and so have the threads together. A loop that is blocked holds up nobody else.
"""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Generic, NamedTuple, TypeVar

from raftcluster.errors import OutcomeUnknown, Refusal, Unavailable
from raftcluster.internal import forks, limits
from raftcluster.internal.request_ids import RepeatedIds
from raftcluster.internal.waiting.aio import AsyncIteration, Followers, Idle
from raftcluster.internal.waiting.wakes import TaskWake, ThreadWake, Wake, run_blocking

T = TypeVar("T")

POLL_SECONDS: Final = 0.05
"""The first of a line looks at this interval if nothing announces the changes, as with a node of release 0.2."""
RETRY_SECONDS: Final = 0.1
"""A waiter pauses for this long when the cluster or the node has not answered."""
SHORTEST_PAUSE_SECONDS: Final = 0.01
"""A waiter pauses for this long after an attempt in vain, because its node's time may be ahead of the leader's."""
INVITED: Final = 8
"""At most this many waiters of a line make their attempts at once.

An unrelated read waits while the nodes apply their commands, and needs one of the loop's `CALLS_AT_ONCE` slots, too.
`benchmarks.waiting` measures that wait.
"""


class NotRepeatable(OutcomeUnknown):
    """The command has run, but its result cannot be read. A repetition would end in the same way."""


class Outlook(NamedTuple):
    """What the first of a line has seen in the tables."""

    free: int
    """This many attempts can succeed now."""
    seconds: float = math.inf
    """If none can, that changes after this many seconds of cluster time, even without a command."""


@dataclass(slots=True, eq=False)
class _Waiter(Generic[T]):
    """A thread or task in a line."""

    wake: Wake
    look: Callable[[], Awaitable[Outlook]]
    attempt: Callable[[bool], Awaitable[T]]
    is_invited: bool = False
    """True if its next step is an attempt."""


_Line = OrderedDict[_Waiter[Any], None]


class Lines:
    """The lines at one state machine, in one node or worker. Any thread may use it."""

    def __init__(self, *, is_signalled: bool = True) -> None:
        """`is_signalled` says whether the owner calls `signal` after each change. Otherwise the lines poll."""
        self._is_signalled = is_signalled
        self._is_closed = False
        self._changes = 0
        self._begin()
        forks.on_fork(self, Lines._on_fork)

    def _begin(self) -> None:
        """Begin without waiters."""
        self._lock = threading.RLock()  # The garbage collector may end an interrupted wait while this is held.
        self._lines: dict[object, _Line] = {}
        self._followers = Followers()

    def _on_fork(self) -> None:
        """Begin again in a forked process, which has none of its parent's threads."""
        self._begin()

    def wait(self, name: str, seconds: float, look: Callable[[], Outlook], attempt: Callable[[bool], T]) -> T:
        """Wait in a line until an attempt succeeds, also through elections and restarts of a worker's node.

        Args:
            name: The name of the line.
            seconds: After this long the last attempt is made. It may be infinite.
            look: It reads whether an attempt is worth making.
            attempt: It returns something true if it has succeeded. Its argument is True if the attempt before has an
                unknown outcome. It must then send the same command again, which gets the same request id.

        Returns:
            The result of the last attempt.

        Raises:
            Unavailable: The last attempt has raised this, or the node or worker was closed.
            OutcomeUnknown: The outcome of an attempt was still unknown at the end, or can no longer be learned.
        """

        async def blocking_look() -> Outlook:
            return look()

        async def blocking_attempt(is_repeated: bool) -> T:
            return attempt(is_repeated)

        forks.notice()
        # A thread begins with an attempt wherever it stands, because that refuses a thread which must not wait.
        waiter = _Waiter(ThreadWake(), blocking_look, blocking_attempt, is_invited=True)
        try:
            return copy_context().run(run_blocking, self._wait(name, seconds, waiter))
        except BaseException:  # A signal's handler may have raised while the waiter entered or left its line.
            self._leave(name, waiter)
            raise

    async def await_(
        self, name: str, seconds: float, look: Callable[[], Awaitable[Outlook]], attempt: Callable[[bool], Awaitable[T]]
    ) -> T:
        """Do the same as `wait`, from asyncio. An attempt that is cancelled must give back what it has got."""
        forks.notice()
        return await self._wait(name, seconds, _Waiter(TaskWake(), look, attempt))

    def signal(self, index: int = 0) -> None:
        """Have the first of each line look again. It ignores `index`, so it can be the callback of `Host.on_apply`."""
        with self._lock:
            self._changes += 1
            for line in self._lines.values():
                next(iter(line)).wake.signal()
        self._followers.signal()

    def awatch(self) -> AsyncIteration[bool]:
        """Return an iterator that yields True at once, and again whenever `signal` was called since the last item."""
        return self._followers.add(AsyncIteration(_ChangeCursor(lambda: self._changes)))

    def close(self) -> None:
        """End all waits with `Unavailable`, and refuse further ones."""
        self._is_closed = True
        with self._lock:
            for line in self._lines.values():
                for waiter in line:
                    waiter.wake.signal()
        self._followers.close()

    def _expect_signals(self) -> bool:
        """Return whether each further change will be signalled. The first of a line asks this before it waits."""
        return self._is_signalled

    async def _wait(self, name: str, seconds: float, waiter: _Waiter[T]) -> T:
        end = time.monotonic() + seconds
        wake = waiter.wake
        with self._place(name, waiter) as line:
            while True:
                wake.clear()
                if self._is_closed:
                    raise self._closed_error()
                try:
                    if waiter.is_invited or time.monotonic() >= end:
                        result = await self._attempt(waiter, end)
                        if result or time.monotonic() >= end:
                            return result
                        await wake.sleep(SHORTEST_PAUSE_SECONDS)
                    elif pause := await self._pause(line, waiter):
                        await wake.wait(min(pause, end - time.monotonic()))
                except Unavailable:
                    if time.monotonic() >= end:
                        raise
                    await wake.sleep(RETRY_SECONDS)

    async def _attempt(self, waiter: _Waiter[T], end: float) -> T:
        """Make one attempt. If its outcome is unknown, repeat it until that is known or the time `end` has come."""
        ids = RepeatedIds()
        unknown: OutcomeUnknown | None = None
        try:
            while True:
                try:
                    with ids.attempt():
                        return await waiter.attempt(unknown is not None)
                except NotRepeatable:
                    raise
                except OutcomeUnknown as error:
                    if error.subject == "request":  # The first attempt is older than the kept results, and stays so.
                        raise
                    unknown = error
                except Unavailable:
                    if unknown is None:
                        raise
                except Refusal as error:
                    if unknown is None:
                        raise
                    # The node takes no further attempt, but the first one may have been applied.
                    raise OutcomeUnknown(error.message, subject=error.subject, remedy=error.remedy) from error
                if time.monotonic() >= end or self._is_closed:
                    raise unknown
                await waiter.wake.sleep(RETRY_SECONDS)
        finally:
            waiter.is_invited = False

    async def _pause(self, line: _Line, waiter: _Waiter[T]) -> float:
        """Return the seconds for which the waiter has nothing to do. The first of a line looks, and invites."""
        with self._lock:
            if next(iter(line)) is not waiter:
                return math.inf
        outlook = await waiter.look()
        if outlook.free:
            with self._lock:
                for each in islice(line, min(outlook.free, INVITED)):
                    each.is_invited = True
                    each.wake.signal()
            return 0.0
        pause = max(outlook.seconds / (1 + limits.CLOCK_SLEW), SHORTEST_PAUSE_SECONDS)  # Cluster time may run fast.
        return pause if self._expect_signals() else min(pause, POLL_SECONDS)

    @contextmanager
    def _place(self, name: str, waiter: _Waiter[T]) -> Iterator[_Line]:
        """Keep the waiter in its line during the block. One that finds no line begins with an attempt."""
        with self._lock:
            line = self._lines.setdefault((name, waiter.wake.loop), OrderedDict([(waiter, None)]))
            line[waiter] = None
            waiter.is_invited |= len(line) == 1
        try:
            yield line
        finally:
            self._leave(name, waiter)

    def _leave(self, name: str, waiter: _Waiter[T]) -> None:
        """Take the waiter out of its line, if it is still there. No line is ever empty, even if this is interrupted."""
        key = (name, waiter.wake.loop)
        with self._lock:
            line = self._lines.get(key)
            if line is None or waiter not in line:
                return
            first, *second = islice(line, 2)
            if not second:
                del self._lines[key]
                return
            if first is waiter:
                second[0].wake.signal()
            del line[waiter]

    def _closed_error(self) -> Unavailable:
        return Unavailable("the node is closed", subject="node")


class _ChangeCursor:
    """An `AwaitedCursor` that has an item whenever a number differs from the one that it has seen last."""

    def __init__(self, number: Callable[[], int]) -> None:
        self._number = number
        self._seen = -1

    def begin(self) -> None:
        """There is no position to find."""

    async def abegin(self) -> None:
        """There is no position to find."""

    def passed(self) -> None:
        """Nothing is recorded."""

    def take(self) -> bool | None:
        before = self._seen
        self._seen = self._number()
        return None if self._seen == before else True

    def fetch(self) -> Idle:
        return Idle()

    async def afetch(self) -> Idle:
        return Idle()
