"""Wait queues of threads and tasks that compete for a resource, such as a lease or a queue item.

Only the head of a queue checks the tables, and only when the state machine has changed or the resource is due to become
available. If something is available, the head makes an attempt, and invites as many other waiters as can succeed too,
up to `INVITED` in total. A change therefore costs one read no matter how many are waiting, and an idle queue costs
nothing. If changes are not being signaled, as can happen in a worker, the head polls instead.

Each event loop has its own queues, and all threads share another set, so a blocked loop holds up no one else.
"""

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from raftcluster.errors import OutcomeUnknown, Refusal, TryAgain, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.retries.request_ids import RepeatedIds
from raftcluster.internal.system import forks
from raftcluster.internal.waiting.aio import AsyncIteration, Followers, Idle
from raftcluster.internal.waiting.deadlines import NO_POSTPONEMENTS
from raftcluster.internal.waiting.wakes import TaskWake, ThreadWake, Wake, as_coroutine, run_blocking

POLL_SECONDS: Final = 0.05
"""Interval at which the first waiter in a queue polls if changes are not signaled."""
RETRY_SECONDS: Final = 0.1
"""Delay before a waiter retries when the cluster or the node did not answer."""
SHORTEST_PAUSE_SECONDS: Final = 0.01
"""Delay after an unsuccessful attempt. An attempt may come too early if this node's time is ahead of the leader's."""
INVITED: Final = 24
"""Maximum number of waiters that the head of a queue invites to make an attempt at the same time.

Their commands share the cost of a log entry, but an unrelated read has to wait while the nodes apply them.
"""

type Attempt[T] = Callable[[bool, bool], T]
"""A function that makes one attempt. `WaitQueues.wait` describes its arguments."""


class NotRepeatable(OutcomeUnknown):
    """The command ran, but its result cannot be read. A retry would end the same way."""


class Outlook(NamedTuple):
    """The availability of a resource, as read from the tables by the first waiter in its queue."""

    free: int
    """Number of attempts that can succeed now."""
    seconds: float = math.inf
    """If `free` is 0, the seconds of cluster time until the resource becomes available even without a command."""


@dataclass(slots=True, eq=False)
class _Waiter[T]:
    """A thread or task in a wait queue."""

    wake: Wake
    look: Callable[[], Awaitable[Outlook]]
    attempt: Attempt[Awaitable[T]]
    is_invited: bool = False
    """Whether the waiter's next step is an attempt."""
    is_prompted: bool = False
    """Whether the head of the queue has just seen that this attempt can succeed."""


_Queue = OrderedDict[_Waiter[Any], None]


class WaitQueues:
    """The wait queues for the resources of one state machine, in one node or worker. Thread-safe."""

    postponements = NO_POSTPONEMENTS
    """Those of the client through which the waiters make their attempts."""

    def __init__(self, *, is_signalled: bool = True) -> None:
        """Create an empty set of wait queues.

        If `is_signalled` is True, the owner must call `signal` after each change. Otherwise the waiters poll.
        """
        self._is_signalled = is_signalled
        self._is_closed = False
        self._changes = 0
        self._begin()
        forks.on_fork(self, WaitQueues._on_fork)

    def _begin(self) -> None:
        """Reset to a state without waiters."""
        self._lock = threading.RLock()  # The garbage collector may end an interrupted wait while this is held.
        self._queues: dict[object, _Queue] = {}
        self.followers = Followers()
        """The open watches of the state machine, which are signaled and closed along with the waiters."""

    def _on_fork(self) -> None:
        """Reset in a forked child, which has none of its parent's threads."""
        self._begin()

    def wait[T](self, name: str, seconds: float, look: Callable[[], Outlook], attempt: Attempt[T]) -> T:
        """Wait in a queue until an attempt succeeds, even across elections and restarts of a worker's node.

        Args:
            name: The name of the queue.
            seconds: The timeout, after which one last attempt is made. May be infinite.
            look: Checks whether an attempt is worth making.
            attempt: Makes an attempt, and returns a truthy value on success. Its first argument is True if the outcome
                of the previous attempt is unknown. It must then resend the same command, which gets the same request
                id. The second is True if a `look` has prompted the attempt, which then need not read the tables again.

        Returns:
            The result of the last attempt.

        Raises:
            Unavailable: The last attempt raised it, or the node or worker was closed.
            OutcomeUnknown: The outcome of an attempt was still unknown at the timeout, or can no longer be determined.
        """
        forks.notice()
        # A thread always starts with an attempt, wherever it is in the queue, because that rejects a thread that must
        # not wait.
        waiter = _Waiter(ThreadWake(), as_coroutine(look), as_coroutine(attempt), is_invited=True)
        try:
            return copy_context().run(run_blocking, self._wait(name, seconds, waiter))
        except BaseException:  # A signal handler may have raised while the waiter entered or left its queue.
            self._leave(name, waiter)
            raise

    async def await_[T](
        self, name: str, seconds: float, look: Callable[[], Awaitable[Outlook]], attempt: Attempt[Awaitable[T]]
    ) -> T:
        """The asyncio version of `wait`. A canceled attempt must release whatever it acquired."""
        forks.notice()
        return await self._wait(name, seconds, _Waiter(TaskWake(), look, attempt))

    def signal(self, index: int = 0) -> None:
        """Wake the first waiter in each queue, so that it checks the tables again.

        `index` is ignored, so this method can serve as a `Host.on_apply` callback.
        """
        with self._lock:
            self._changes += 1
            for queue in self._queues.values():
                next(iter(queue)).wake.signal()
        self.followers.signal()

    def awatch(self) -> AsyncIteration[bool]:
        """Return an iterator over changes.

        It yields True immediately, and again whenever `signal` has been called since the last item.
        """
        return self.followers.add(AsyncIteration(_ChangeCursor(lambda: self._changes)))

    def close(self) -> None:
        """Fail all current and future waits with `Unavailable`."""
        self._is_closed = True
        with self._lock:
            for queue in self._queues.values():
                for waiter in queue:
                    waiter.wake.signal()
        self.followers.close()

    def _expect_signals(self) -> bool:
        """Return whether every further change will be signaled.

        The first waiter in a queue checks this before it waits.
        """
        return self._is_signalled

    async def _wait[T](self, name: str, seconds: float, waiter: _Waiter[T]) -> T:
        end = time.monotonic() + seconds
        wake = waiter.wake
        with self._place(name, waiter) as queue:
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
                    elif pause := await self._pause(queue, waiter):
                        await wake.wait(min(pause, end - time.monotonic()))
                except TryAgain:  # The cluster has answered. The cause, such as an upgrade, may last for long.
                    raise
                except Unavailable:
                    if time.monotonic() >= end:
                        raise
                    await wake.sleep(RETRY_SECONDS)

    async def _attempt[T](self, waiter: _Waiter[T], end: float) -> T:
        """Make one attempt. If its outcome is unknown, retry until it is known or the deadline `end` has passed."""
        ids = RepeatedIds()
        unknown: OutcomeUnknown | None = None
        try:
            while True:
                try:
                    with ids.attempt():
                        return await waiter.attempt(unknown is not None, waiter.is_prompted)
                except NotRepeatable, TryAgain:
                    raise
                except OutcomeUnknown as error:
                    # The first attempt is older than the retained results, so no retry can find its outcome.
                    if error.subject == "request":
                        raise
                    unknown = error
                except Unavailable:
                    if unknown is None:
                        raise
                except Refusal as error:
                    if unknown is None:
                        raise
                    # The node refuses further attempts, but the first one may have been applied.
                    raise OutcomeUnknown(error.message, subject=error.subject, remedy=error.remedy) from error
                if time.monotonic() >= end or self._is_closed:
                    raise unknown
                await waiter.wake.sleep(RETRY_SECONDS)
        finally:
            waiter.is_invited = waiter.is_prompted = False

    async def _pause[T](self, queue: _Queue, waiter: _Waiter[T]) -> float:
        """Return how many seconds the waiter can sleep.

        The first waiter in a queue checks the tables beforehand, and wakes as many waiters as can succeed, up to
        `INVITED`.
        """
        with self._lock:
            if next(iter(queue)) is not waiter:
                return math.inf
        outlook = await waiter.look()
        if outlook.free:
            with self._lock:
                for each in islice(queue, min(outlook.free, INVITED)):
                    each.is_invited = each.is_prompted = True
                    each.wake.signal()
            return 0.0
        pause = max(outlook.seconds / (1 + limits.CLOCK_SLEW), SHORTEST_PAUSE_SECONDS)  # Cluster time may run fast.
        return pause if self._expect_signals() else min(pause, POLL_SECONDS)

    @contextmanager
    def _place[T](self, name: str, waiter: _Waiter[T]) -> Iterator[_Queue]:
        """Keep the waiter in its queue during the block. A waiter that is alone in its queue starts with an attempt."""
        with self._lock:
            queue = self._queues.setdefault((name, waiter.wake.loop), OrderedDict([(waiter, None)]))
            queue[waiter] = None
            waiter.is_invited |= len(queue) == 1
        try:
            yield queue
        finally:
            self._leave(name, waiter)

    def _leave[T](self, name: str, waiter: _Waiter[T]) -> None:
        """Remove the waiter from its queue if it is still there. Never leaves an empty queue, even if interrupted."""
        key = (name, waiter.wake.loop)
        with self._lock:
            queue = self._queues.get(key)
            if queue is None or waiter not in queue:
                return
            first, *second = islice(queue, 2)
            if not second:
                del self._queues[key]
                return
            if first is waiter:
                second[0].wake.signal()
            del queue[waiter]

    def _closed_error(self) -> Unavailable:
        return Unavailable("the node is closed", subject="node")


class _ChangeCursor:
    """An `AwaitedCursor` that yields an item whenever a number differs from the value that it last saw."""

    def __init__(self, number: Callable[[], int]) -> None:
        self._number = number
        self._seen = -1

    def begin(self) -> None:
        """Do nothing: this cursor has no position."""

    async def abegin(self) -> None:
        """Do nothing: this cursor has no position."""

    def passed(self) -> None:
        """Do nothing: this cursor does not record the reader's progress."""

    def take(self) -> bool | None:
        before = self._seen
        self._seen = self._number()
        return None if self._seen == before else True

    def fetch(self) -> Idle:
        return Idle()

    async def afetch(self) -> Idle:
        return Idle()
