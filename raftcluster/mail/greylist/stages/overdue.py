"""A watchdog that enforces the deadlines of checks while the tick thread, which normally does so, is stalled."""

import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from raftcluster.internal.waiting.flags import Doorbell
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.stages.answer_sheet import Answer, OnAnswers
from raftcluster.mail.greylist.verdict import Verdict

GRACE_SECONDS: Final = 1.0
"""Maximum extra wait for a check with a short deadline, because the node may report a timeout late."""
PROMISED_SECONDS: Final = 2.0
"""Time within which every check gets a verdict, unless its own deadline is longer."""
RESERVE_SECONDS: Final = 0.12
"""Safety margin: a check stops waiting for the node at least this long before its verdict is due.

The check stops waiting for the cluster earlier still, with twice this margin.
"""
POLL_INTERVAL: Final = 0.05
"""Interval in seconds at which the watch polls for overdue checks, while any are in progress."""
LEAST_SECONDS: Final = 0.001
"""Deadline given to a call whose time has already run out, so that the node itself reports the timeout."""


def seconds_until(end: float) -> float:
    """Return the seconds left until `end`, but at least `LEAST_SECONDS`, for use as the deadline of a call."""
    return max(LEAST_SECONDS, end - time.monotonic())


def node_seconds(deadline: float) -> float:
    """Return how long a check waits for this node, given its valid `deadline`."""
    if deadline >= PROMISED_SECONDS:
        return deadline - RESERVE_SECONDS
    return min(deadline + GRACE_SECONDS, PROMISED_SECONDS - RESERVE_SECONDS)


def cluster_seconds(deadline: float) -> float:
    """Return how long a check with this `deadline` waits for the cluster."""
    return min(deadline, max(deadline, PROMISED_SECONDS) - 2 * RESERVE_SECONDS)


class OverdueWatch(Background):
    """A watchdog thread that gives a fallback verdict to overdue checks. May be used from any thread."""

    def __init__(self, overdue: Callable[[Mail], Verdict]) -> None:
        """Create the watchdog. `overdue` returns the verdict for an overdue check, and must not block."""
        super().__init__("overdue")
        self._overdue = overdue
        self._ends: dict[Callable[[], None], float] = {}
        self._bell = Doorbell(self.wake)
        # Whether a check arrived since the last step. If so, keep polling: that is cheaper than a wakeup per check.
        self._was_used = False

    def mails(self, mails: Sequence[Mail], on_answers: OnAnswers) -> WatchedMails:
        """Return a relay that passes the node's answers for `mails` to `on_answers`.

        If the node does not answer in time, the relay passes on fallback verdicts instead.
        """
        return WatchedMails(self, mails, on_answers, self._overdue)

    def add(self, give_up: Callable[[], None], end: float) -> None:
        """Call `give_up` soon after the `time.monotonic` value `end`, unless it is removed first."""
        self._ends[give_up] = end
        self._was_used = True
        self._bell.ring()

    def remove(self, give_up: Callable[[], None]) -> None:
        """Cancel a callback registered with `add`, if it is still pending."""
        self._ends.pop(give_up, None)

    def _step(self) -> float:
        now = time.monotonic()
        for give_up, end in self._ends.copy().items():
            if end <= now:
                self.remove(give_up)
                give_up()
        # Answer the bell first, so that a new check is either seen here or wakes the thread.
        self._bell.answer()
        if not (self._ends or self._was_used):
            return UNTIL_WOKEN
        self._bell.mute()
        self._was_used = False
        return POLL_INTERVAL


class WatchedMails:
    """A relay that delivers exactly one answer per mail. May be used from any thread.

    The answer is the node's if it arrives in time, and otherwise the fallback from `overdue`.
    """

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
        """Arrange to give up at the `time.monotonic` value `end`. Call this once the mails are submitted."""
        with self._lock:
            if self._unanswered:
                self._watch.add(self.give_up, end)

    def put(self, indexes: Sequence[int], answers: Sequence[Answer]) -> None:
        """Pass on the node's answers, unless they come too late."""
        with self._lock:
            if not self._unanswered:
                return
            self._unanswered.difference_update(indexes)
            if not self._unanswered:
                self._watch.remove(self.give_up)
        self._on_answers(indexes, answers)

    def give_up(self) -> None:
        """Deliver the fallback verdict for each mail that the node has not answered."""
        with self._lock:
            indexes = sorted(self._unanswered)
            self._unanswered.clear()
        if indexes:
            self._on_answers(indexes, [self._overdue(self._mails[index]) for index in indexes])
