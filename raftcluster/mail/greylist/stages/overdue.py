"""Keeps the deadline of checks while the tick thread, which usually times them out, is itself held up."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from raftcluster.internal.background import UNTIL_WOKEN, Background
from raftcluster.internal.waiting.flags import Doorbell
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.verdict import Verdict

GRACE_SECONDS: Final = 1.0
"""A check with a short deadline waits up to this much longer, because the node may report a timeout late."""
PROMISED_SECONDS: Final = 2.0
"""A check has its verdict within this time, or within its deadline if that is longer."""
RESERVE_SECONDS: Final = 0.12
"""A check gives up on the node this long before the promised time, and on the cluster twice as long before it."""
POLL_INTERVAL: Final = 0.05
"""While checks are under way, the watch looks for overdue ones at this interval, in seconds."""
LEAST_SECONDS: Final = 0.001
"""A call whose time is already over gets this deadline, so that the node itself reports the timeout."""


def seconds_until(end: float) -> float:
    """Return the seconds that are left until `end`, as the deadline for a call."""
    return max(LEAST_SECONDS, end - time.monotonic())


def node_seconds(deadline: float) -> float:
    """Return for how long a check with a valid deadline waits for this node."""
    if deadline >= PROMISED_SECONDS:
        return deadline - RESERVE_SECONDS
    return min(deadline + GRACE_SECONDS, PROMISED_SECONDS - RESERVE_SECONDS)


def cluster_seconds(deadline: float) -> float:
    """Return for how long a check waits for the cluster."""
    return min(deadline, max(deadline, PROMISED_SECONDS) - 2 * RESERVE_SECONDS)


class OverdueWatch(Background):
    """Answers the checks that the node leaves waiting. Any thread may call it."""

    def __init__(self, overdue: Callable[[Mail], Verdict]) -> None:
        """`overdue` returns the verdict for such a check, and must not wait."""
        super().__init__("overdue")
        self._overdue = overdue
        self._ends: dict[Callable[[], None], float] = {}
        self._bell = Doorbell(self.wake)
        self._was_used = False
        """True if a check came since the last step. The thread then polls on, which costs less than a wake-up each."""

    def mails(self, mails: Sequence[Mail], on_answers: OnAnswers) -> WatchedMails:
        """Return the receiver for the node's answers to these mails, which passes them on to `on_answers`."""
        return WatchedMails(self, mails, on_answers, self._overdue)

    def add(self, give_up: Callable[[], None], end: float) -> None:
        """Call `give_up` soon after `end`, a moment of `time.monotonic`, unless it is removed before."""
        self._ends[give_up] = end
        self._was_used = True
        self._bell.ring()

    def remove(self, give_up: Callable[[], None]) -> None:
        """Undo `add`, if that is still needed."""
        self._ends.pop(give_up, None)

    def _step(self) -> float:
        now = time.monotonic()
        for give_up, end in self._ends.copy().items():
            if end <= now:
                self.remove(give_up)
                give_up()
        # The bell is answered first, so that a new check is either seen here or wakes the thread.
        self._bell.answer()
        if not (self._ends or self._was_used):
            return UNTIL_WOKEN
        self._bell.mute()
        self._was_used = False
        return POLL_INTERVAL


class WatchedMails:
    """Passes on exactly one answer for each mail: the node's, or else that of `overdue`. Any thread may call it."""

    def __init__(
        self, watch: OverdueWatch, mails: Sequence[Mail], on_answers: OnAnswers, overdue: Callable[[Mail], Answer]
    ) -> None:
        self._watch = watch
        self._mails = mails
        self._on_answers = on_answers
        self._overdue = overdue
        self._unanswered = set(range(len(mails)))
        self._lock = threading.Lock()

    def watch_until(self, end: float) -> None:
        """Give up at `end`, a moment of `time.monotonic`. Call this once the mails are submitted."""
        with self._lock:
            if self._unanswered:
                self._watch.add(self.give_up, end)

    def put(self, places: Sequence[int], answers: Sequence[Answer]) -> None:
        """Pass on the node's answers, unless they come too late."""
        with self._lock:
            if not self._unanswered:
                return
            self._unanswered.difference_update(places)
            if not self._unanswered:
                self._watch.remove(self.give_up)
        self._on_answers(places, answers)

    def give_up(self) -> None:
        """Answer all mails that the node has not answered."""
        with self._lock:
            places = sorted(self._unanswered)
            self._unanswered.clear()
        if places:
            self._on_answers(places, [self._overdue(self._mails[place]) for place in places])
