"""Batching of the `acheck` calls of an event loop. Used by nodes and workers.

The calls that tasks make in one iteration of their loop are submitted, recorded and answered as one list. A call that
has the loop to itself is submitted at once.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import time
from collections.abc import Callable, Sequence
from contextvars import Context
from itertools import repeat
from typing import Final, NamedTuple

from raftcluster.internal.waiting.aio import Mailbox
from raftcluster.internal.waiting.call_threads import in_thread
from raftcluster.internal.waiting.steps import LEAST_SECONDS
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.verdict import Verdict

GROUP_MAILS: Final = 128
"""Maximum number of calls in a group, so that the cluster has work while a busy loop is still making calls."""
WATCH_SECONDS: Final = 0.05
"""Interval at which the loop looks for overdue groups. They share one timer, which is cheaper than one for each."""


class GroupSteps(NamedTuple):
    """What a node or a worker does with a group of calls."""

    submit: Callable[[OnAnswers, list[Mail], float], None]
    """Submits the mails with this deadline."""
    may_block: Callable[[], bool]
    """Returns whether `submit` needs a thread now."""
    answer_seconds: Callable[[float], float]
    """Returns how long to wait for the answers, given a deadline. Raises `Rejected` for an invalid one."""
    overdue: Callable[[Mail], Verdict]
    """Returns the verdict of a mail whose answer has not arrived in that time."""
    record: Callable[[Sequence[Mail], Sequence[Answer]], None]
    """Logs and counts the final answers."""
    postponed_until: Callable[[], float]
    """Returns the `time.monotonic` value before which no group is overdue."""
    after_answers: Callable[[Callable[[], None]], None]
    """Runs work once the calling thread has given the other answers that it has at hand."""


class _Group:
    """Calls with the same deadline, which are submitted together."""

    __slots__ = ("_mailbox", "began", "deadline", "futures", "mails", "missing", "steps", "unanswered")

    def __init__(self, steps: GroupSteps, deadline: float, mailbox: Mailbox) -> None:
        self.steps = steps
        self.deadline = deadline
        self.began = time.monotonic()
        self.mails: list[Mail] = []
        self.futures: list[asyncio.Future[Verdict]] = []
        self.unanswered: dict[int, Mail] = {}
        """The mails by index. The thread that removes one answers it, so that the log shows what the caller gets."""
        self.missing = 0
        """The number of answers that the loop has yet to receive."""
        self._mailbox = mailbox

    def put(self, indexes: Sequence[int], answers: Sequence[Answer]) -> None:
        """Record and pass on the answers that come in time, even if their tasks were canceled. Thread-safe."""
        taken = list(map(self.unanswered.pop, indexes, repeat(None)))
        mails = list(filter(None, taken))
        if len(mails) < len(taken):
            indexes = [index for index, mail in zip(indexes, taken, strict=True) if mail]
            answers = [answer for answer, mail in zip(answers, taken, strict=True) if mail]
        if mails:
            try:
                self.steps.record(mails, answers)
            finally:
                # A loop that woke at once would keep the GIL from this thread, and its tasks would call again in parts.
                self._mailbox.put_later(self.steps.after_answers, self, indexes, answers)


class LoopChecks:
    """The `acheck` calls of the running event loop. Only that loop may use it."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._mailbox = Mailbox(self.loop, self._deliver)
        self._gathering: dict[float, _Group] = {}
        # The submitted groups, with the `time.monotonic` values at which they are overdue.
        self._ends: dict[_Group, float] = {}
        # Whether the latest answer woke several tasks, which are then likely to call again together.
        self._is_shared = False
        self._is_watching = False
        # The event loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, mail: Mail, deadline: float, get_steps: Callable[[], GroupSteps]) -> asyncio.Future[Verdict]:
        """Start a check, and return the future of its verdict."""
        future: asyncio.Future[Verdict] = self.loop.create_future()
        can_join = (self._is_shared or self._ends or self._gathering) and isinstance(deadline, (float, int))
        group = self._gathering.get(deadline) if can_join else None
        if group is None:
            group = _Group(get_steps(), deadline, self._mailbox)
            if can_join:
                if not self._gathering:
                    self.loop.call_soon(self._flush, context=Context())  # Outside the `once` block of this task.
                self._gathering[deadline] = group
        group.mails.append(mail)
        group.futures.append(future)
        if not can_join:
            self._start(group)
        elif len(group.mails) == GROUP_MAILS:
            self._start(self._gathering.pop(deadline))
        return future

    def _flush(self) -> None:
        groups, self._gathering = self._gathering, {}
        for group in groups.values():
            if group.deadline > LEAST_SECONDS and (waited := time.monotonic() - group.began) > WATCH_SECONDS:
                group.deadline = max(group.deadline - waited, LEAST_SECONDS)
            self._start(group)

    def _start(self, group: _Group) -> None:
        steps = group.steps
        group.unanswered = dict(enumerate(group.mails))
        group.missing = len(group.mails)
        try:
            self._ends[group] = time.monotonic() + steps.answer_seconds(group.deadline)
            if steps.may_block():
                task = self.loop.create_task(self._submit_in_thread(group))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
            else:
                steps.submit(group.put, group.mails, group.deadline)
        except Exception as error:  # noqa: BLE001 - The callers raise it.
            self._fail(group, error)
        if not self._is_watching:
            self._watch()

    async def _submit_in_thread(self, group: _Group) -> None:
        try:
            await in_thread(group.steps.submit, group.put, group.mails, group.deadline)
        except Exception as error:  # noqa: BLE001 - The callers raise it.
            self._fail(group, error)

    def _fail(self, group: _Group, error: Exception) -> None:
        self._ends.pop(group, None)
        for future in group.futures:
            if not future.done():
                future.set_exception(error)

    def _deliver(self, group: _Group, indexes: Sequence[int], answers: Sequence[Answer]) -> None:
        futures = group.futures
        self._is_shared = len(futures) > 1 or len(self._ends) > 1
        group.missing -= len(indexes)
        if not group.missing:
            self._ends.pop(group, None)
        for index, answer in zip(indexes, answers, strict=True):
            if (future := futures[index]).done():  # Its task was canceled.
                continue
            if isinstance(answer, Verdict):
                future.set_result(answer)
            else:
                future.set_exception(answer)

    def _on_timer(self) -> None:
        self._mailbox.drain()  # The thread that has put an answer may hang before it wakes the loop.
        self._watch()

    def _watch(self) -> None:
        now = time.monotonic()
        self._is_watching = bool(self._ends)
        if self._is_watching:
            self.loop.call_later(WATCH_SECONDS, self._on_timer, context=Context())
        for group in [each for each, end in self._ends.items() if end < now and each.steps.postponed_until() < now]:
            del self._ends[group]
            unanswered = group.unanswered.copy()
            group.put(list(unanswered), list(map(group.steps.overdue, unanswered.values())))
