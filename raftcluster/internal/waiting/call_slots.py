"""Limits the number of calls that one event loop has in flight, so that a flood of tasks does not overload the node.

Time spent waiting for a slot counts against a call's deadline, except while earlier calls keep getting answers. Any
number of calls therefore get through a healthy cluster, and each fails by its deadline on an unhealthy one. Nor does
the time count in which the earlier calls wait for a step of the node: see `deadlines`.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import copy
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

from raftcluster.errors import OutcomeUnknown, TryAgain, Unavailable
from raftcluster.internal.waiting.deadlines import NO_POSTPONEMENTS, Postponements

CALLS_AT_ONCE: Final = 24
"""Maximum number of concurrent calls of each kind per event loop."""


class _Waiter:
    """A call that waits for a slot.

    Canceling the timer breaks the only reference cycle. A closure that reschedules itself would leave one behind for
    each call, and collecting those would cost a third of a small write.
    """

    # A dataclass would look up `asyncio` for its annotations, and so import it.
    __slots__ = ("began", "deadline", "timer", "turn")

    timer: asyncio.TimerHandle

    def __init__(self, turn: asyncio.Future[bool], began: float, deadline: float) -> None:
        self.turn = turn
        self.began = began
        self.deadline = deadline


class SlotQueue:
    """A semaphore that limits concurrent calls of one kind. Only its event loop may use it."""

    def __init__(self, slots: int, postponements: Postponements) -> None:
        self._free = slots
        self._postponements = postponements
        # Each future resolves to True when it gets a slot, or False when it times out.
        self._waiting: deque[asyncio.Future[bool]] = deque()
        # Monotonic time when a call last got an answer.
        self._answered = -math.inf
        # The error of the last call that was not answered.
        self._last_error: Unavailable | None = None

    async def acquire(self, deadline: float) -> float:
        """Wait for a slot, and return the seconds left of `deadline`. Raises `Unavailable` if it expires first."""
        if self._free:
            self._free -= 1
            return deadline
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        waiter = _Waiter(turn, time.monotonic(), deadline)
        self._waiting.append(turn)
        waiter.timer = loop.call_later(deadline, self._check_timeout, waiter)
        try:
            if await turn and (left := self._seconds_left(waiter)) > 0:
                return left
            raise copy.copy(self._last_error) or Unavailable(
                "the calls before this one were not answered in time", subject="cluster", remedy="try again"
            )
        except BaseException:
            if turn.done() and not turn.cancelled() and turn.result():
                self._hand_off_slot()
            raise
        finally:
            waiter.timer.cancel()

    def _seconds_left(self, waiter: _Waiter) -> float:
        end = self._postponements.end_of(max(waiter.began, self._answered), waiter.deadline)
        return min(end - time.monotonic(), waiter.deadline)

    def _check_timeout(self, waiter: _Waiter) -> None:
        if (left := self._seconds_left(waiter)) > 0:
            waiter.timer = waiter.turn.get_loop().call_later(left, self._check_timeout, waiter)
        elif not waiter.turn.done():
            waiter.turn.set_result(False)

    def release(self, error: BaseException | None) -> None:
        """Release the slot of a finished call. `error` is the call's error, or None if it succeeded."""
        if isinstance(error, Unavailable) and not isinstance(error, TryAgain):  # A `TryAgain` is an answer.
            self._last_error = copy.copy(error)  # The copy has no traceback, which would keep this object alive.
        elif not isinstance(error, OutcomeUnknown | asyncio.CancelledError):
            self._last_error = None
            self._answered = time.monotonic()
        self._hand_off_slot()

    def _hand_off_slot(self) -> None:
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(True)
                return
        self._free += 1


class CallSlots:
    """The `SlotQueue` for each event loop and kind of call. Calls of one kind never wait for those of another."""

    def __init__(self, slots: int = CALLS_AT_ONCE, postponements: Postponements = NO_POSTPONEMENTS) -> None:
        self._slots = slots
        self._postponements = postponements
        self._queues: WeakValueDictionary[object, SlotQueue] = WeakValueDictionary()

    def of_kind(self, kind: Hashable, postponements: Postponements | None = None) -> SlotQueue:
        """Return the running loop's slots for this kind of call. `postponements` is for slots that clients share."""
        key = (asyncio.get_running_loop(), kind)
        queue = self._queues.get(key)
        return queue or self._queues.setdefault(key, SlotQueue(self._slots, postponements or self._postponements))

    @asynccontextmanager
    async def take(self, *, is_local: bool, deadline: float) -> AsyncIterator[float]:
        """Hold a slot during the block, and yield what is left of `deadline`. Local reads have separate slots."""
        slots = self.of_kind(is_local)
        left = await slots.acquire(deadline)
        try:
            yield left
        except BaseException as error:
            slots.release(error)
            raise
        slots.release(None)
