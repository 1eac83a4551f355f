"""Checks a long list in slices, for `check_many` and `acheck_many` of nodes and workers.

Only a few slices are in flight at a time, so other callers get their turn, and the memory in use does not grow with the
list. The slices that cannot start in time are never submitted. All of the work is done by the caller's thread or task.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.internal.throttling.deadline_queue import is_worth_starting
from raftcluster.internal.waiting.flags import Flag
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.stages.answer_sheet import AnswerSheet
from raftcluster.mail.greylist.stages.awaited import AwaitedAnswer
from raftcluster.mail.greylist.verdict import Verdict

SLICE_MAILS: Final = 1_024
"""Number of mails in a slice."""
LIST_IN_FLIGHT: Final = 4 * SLICE_MAILS
"""Default limit on the mails of one list that are in flight."""

Release = Callable[[int], None]
"""Callback that receives a number of mails that are no longer in flight. Any thread may call it."""


class SliceSteps(NamedTuple):
    """What a node or a worker does with a slice."""

    validate: Callable[[list[Mail], int], None]
    """Raises `Rejected` for an invalid mail, given the slice and its offset in the list."""
    start: Callable[[AnswerSheet, Release], None]
    """Submits the mails of the sheet without waiting."""
    finish: Callable[[AnswerSheet], list[Verdict]]
    """Returns the verdicts of a started slice, which are degraded where the answer is missing."""
    skip: Callable[[list[Mail]], list[Verdict]]
    """Returns the verdicts of a slice that was never started."""
    can_decide_locally: Callable[[], bool]
    """Returns whether `start` can still get a slice decided when it is too late for the cluster."""
    before_step: Callable[[], Awaitable[None]] | None
    """Does in advance what the next step would otherwise do while it blocks an event loop."""
    extra_seconds: Callable[[], float]
    """Returns by how much the list's deadlines have been extended, because the node restarts."""


def slices(mails: list[Mail], first: int = 0) -> Iterator[tuple[int, list[Mail]]]:
    """Yield the offset and the mails of each slice, starting at the offset `first`."""
    for offset in range(first, len(mails), SLICE_MAILS):
        yield offset, mails[offset : offset + SLICE_MAILS]


class SlicedList:
    """One call's way through its list."""

    def __init__(
        self,
        mails: list[Mail],
        steps: SliceSteps,
        *,
        decide_by: float,
        answer_by: float,
        window: int = LIST_IN_FLIGHT,
        window_until: float = math.inf,
    ) -> None:
        """Prepare the call. The cluster has until the monotonic time `decide_by`, and the node until `answer_by`.

        At most `window` mails are in flight until the time `window_until`, after which all slices may start.
        """
        self._mails = mails
        self._steps = steps
        self._window = window
        self._window_until = window_until
        self._decide_by = decide_by
        self._answer_by = answer_by
        self._verdicts: list[Verdict] = []
        self._open: deque[tuple[AnswerSheet, AwaitedAnswer]] = deque()
        self._started = 0
        self._in_flight = 0
        # Counts that other threads have released, and that `_in_flight` still includes.
        self._released: deque[int] = deque()
        self._latency = 0.0

    def run(self) -> list[Verdict]:
        """Check the mails, and return their verdicts in order."""
        progress = Flag()
        with closing(self._advance(progress.set)) as pauses:
            for seconds in pauses:
                progress.wait(seconds)
                progress.clear()
        return self._verdicts

    async def arun(self) -> list[Verdict]:
        """The asyncio version of `run`. If it is canceled, the started slices are finished, and no others start."""
        loop = asyncio.get_running_loop()
        progress = asyncio.Event()
        is_woken = False

        def wake() -> None:
            nonlocal is_woken
            if not is_woken:
                is_woken = True
                with suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(progress.set)

        with closing(self._advance(wake)) as pauses:
            for seconds in pauses:
                timer = loop.call_later(seconds, progress.set)
                try:
                    await progress.wait()
                finally:
                    timer.cancel()
                progress.clear()
                is_woken = False
                if self._steps.before_step is not None:
                    await self._steps.before_step()
        return self._verdicts

    def _advance(self, wake: Callable[[], None]) -> Generator[float]:
        """Work on one slice at a time. After each step, yield the maximum seconds to wait for a call of `wake`."""
        for offset, mails in slices(self._mails):
            self._steps.validate(mails, offset)
            yield 0.0
        try:
            while True:
                now = time.monotonic()
                seconds_left = self._answer_by + self._steps.extra_seconds() - now
                if self._may_start():
                    self._start_slice(wake)
                    yield 0.0
                elif not self._open:
                    break
                elif self._open[0][0].is_complete or seconds_left <= 0:
                    self._verdicts += self._steps.finish(self._open.popleft()[0])
                    yield 0.0
                elif now < self._window_until:
                    yield min(seconds_left, self._window_until - now)
                else:
                    yield seconds_left
        finally:
            for sheet, awaited in self._open:
                awaited.abandon(partial(self._steps.finish, sheet))
        for _, mails in slices(self._mails, self._started):
            self._verdicts += self._steps.skip(mails)
            yield 0.0

    def _may_start(self) -> bool:
        while self._released:
            self._in_flight -= self._released.popleft()
        if self._started == len(self._mails):
            return False
        if self._in_flight + SLICE_MAILS > self._window and time.monotonic() < self._window_until:
            return False
        if self._open and self._open[0][0].is_complete:  # Finish it first, so that the mail log gets a steady flow.
            return False
        if self._steps.can_decide_locally():
            return time.monotonic() < self._answer_by
        return is_worth_starting(self._decide_by + self._steps.extra_seconds() - time.monotonic(), self._latency)

    def _start_slice(self, wake: Callable[[], None]) -> None:
        began = time.monotonic()

        def release(count: int) -> None:
            self._latency = time.monotonic() - began
            self._released.append(count)
            wake()

        awaited = AwaitedAnswer(wake)
        sheet = AnswerSheet(self._mails[self._started : self._started + SLICE_MAILS], awaited.put)
        self._started += len(sheet.mails)
        self._in_flight += len(sheet.mails)
        self._open.append((sheet, awaited))
        self._steps.start(sheet, release)
