"""Keeps a defect in a node's threads from going unnoticed: it is logged, and raises the node's alarm `background`.

Several nodes can share a process, so each has a `Supervision` of its own. A part belongs to the one in whose `adopting`
block it is constructed, or on whose threads. A part that belongs to no node, as in a worker, only logs its defects.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from typing import Final

from raftcluster.internal.jobs import Jobs

FIRST_RETRY_SECONDS: Final = 1.0
"""A part pauses this long after a defect. The pause doubles while the defect comes back."""
LONGEST_RETRY_SECONDS: Final = 30.0
"""The pause after a defect grows no further than this."""
STEADY_SECONDS: Final = 10.0
"""A part must work this long before its alarm ends. So a single defect is announced, and a frequent one only once."""
REFUSAL_SECONDS: Final = 60.0
"""The alarm about refused workers lasts this long after the last refusal."""

log = logging.getLogger("raftcluster.background")

_current: Final[ContextVar[Supervision | None]] = ContextVar("raftcluster.supervision", default=None)


def join_thread(thread: threading.Thread | None, seconds: float | None = None) -> None:
    """Wait for the end of a thread, unless it is the caller's, or Python is exiting and has frozen it."""
    if (
        thread is not None
        and not sys.is_finalizing()
        and thread.is_alive()
        and thread is not threading.current_thread()
    ):
        thread.join(seconds)


class Supervision:
    """Knows which parts and which jobs of one node fail. Any thread may use it."""

    def __init__(self) -> None:
        self.jobs = Jobs()
        self._failed: set[SupervisedPart] = set()
        self._lock = threading.Lock()
        self._refusal = ""
        self._refusal_ends = -math.inf

    @staticmethod
    def current() -> Supervision:
        """Return the supervision that adopts new parts here. Whatever constructs parts later must keep it."""
        return _current.get() or Supervision()

    @contextmanager
    def adopting(self) -> Iterator[None]:
        """Supervise the parts that this thread constructs within the block."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def add_failed(self, part: SupervisedPart) -> None:
        """Name this part in the alarm for as long as it has a trouble."""
        with self._lock:
            self._failed.add(part)

    def note_refused_worker(self, text: str) -> None:
        """Raise the alarm `workers-refused` for the next `REFUSAL_SECONDS`."""
        self._refusal = text
        self._refusal_ends = time.monotonic() + REFUSAL_SECONDS

    def troubles(self) -> dict[str, str]:
        """Return the texts of the alarms by their codes, or nothing if all parts work."""
        with self._lock:
            texts = {part: text for part in self._failed if (text := part.trouble)}
            self._failed = set(texts)
        troubles: dict[str, str] = {}
        for code, text in sorted([*self.jobs.troubles(), *(("background", text) for text in texts.values())]):
            troubles[code] = f"{troubles[code]}; {text}" if code in troubles else text
        if time.monotonic() < self._refusal_ends:
            troubles["workers-refused"] = self._refusal
        return troubles


class SupervisedPart:
    """The state of one part that has a thread. That thread reports to it, and any thread may read `trouble`."""

    def __init__(self, thread_name: str) -> None:
        self.name = thread_name
        self._supervision = Supervision.current()
        self._trouble = ""
        self._trouble_ends = -math.inf
        """This is a monotonic time. It is infinite from a defect until the part works again."""
        self._pause = 0.0

    @property
    def trouble(self) -> str:
        """What is wrong with the part. It is empty if all is well."""
        return self._trouble if time.monotonic() < self._trouble_ends else ""

    def new_thread(self, work: Callable[[], object]) -> threading.Thread:
        """Return a daemon thread for `work`, not yet started. If `work` raises, the alarm stays until a restart."""

        def run() -> None:
            _block_sigpipe()
            try:
                with self._supervision.adopting():
                    work()
            except BaseException as error:  # noqa: BLE001 - A thread would end without a word at `SystemExit`.
                self._report(f"the thread {self.name} has ended with {type(error).__name__}", error)

        # From Python 3.14 on a thread may inherit its starter's context, and with it the ids of `once`.
        return threading.Thread(target=Context().run, args=(run,), name=self.name, daemon=True)

    def note_defect(self, error: BaseException) -> float:
        """Report an unexpected exception, and return the seconds to pause before the next attempt."""
        self._pause = min(2 * self._pause, LONGEST_RETRY_SECONDS) if self.trouble else FIRST_RETRY_SECONDS
        self._report(f"the thread {self.name} has failed with {type(error).__name__}, and tries again", error)
        return self._pause

    def note_working(self) -> None:
        """Report that the part has done its work, or has none left."""
        if self._trouble_ends == math.inf:
            self._trouble_ends = time.monotonic() + STEADY_SECONDS
            log.info("the thread %s no longer fails", self.name)

    def _report(self, trouble: str, error: BaseException) -> None:
        """Raise the alarm, and log the exception. Its text may quote mail or a secret, so the alarm leaves it out."""
        is_repeated = trouble == self.trouble
        self._trouble = trouble
        self._trouble_ends = math.inf
        self._supervision.add_failed(self)
        log.error("%s", trouble, exc_info=None if is_repeated else error)


def _block_sigpipe() -> None:
    """Have this thread's writes to a closed peer raise an error, even if the program lets SIGPIPE end the process."""
    if threading.get_native_id() != os.getpid():  # A greenlet would change the program's main thread.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])


@contextmanager
def allowing_sigpipe() -> Iterator[None]:
    """Unblock SIGPIPE around code that may start a process, such as a function of the program.

    A child inherits the blocked signals of the thread that starts it. The writer in its pipeline would then outlive the
    reader. If the program lets the signal end the process, it stays blocked, because the node would end with it.
    """
    is_fatal = signal.getsignal(signal.SIGPIPE) == signal.SIG_DFL
    if is_fatal or signal.SIGPIPE not in signal.pthread_sigmask(signal.SIG_BLOCK, []):
        yield
        return
    signal.sigtimedwait([signal.SIGPIPE], 0)  # An earlier write to a closed peer may have left the signal pending.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPIPE])
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
