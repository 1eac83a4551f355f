"""Supervision of a node's threads: an unexpected exception (a *defect*) is logged and raises the `background` alarm.

Several nodes can share a process, so each has its own `Supervision`. A part belongs to the supervision in whose
`adopting` block, or on whose threads, it was constructed. A part that belongs to no node, as in a worker, only logs its
defects.
"""

import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import Context, ContextVar
from typing import Any, Final

from raftcluster.internal.concurrency.jobs import Jobs
from raftcluster.internal.reporting.loggers import get_queued_logger

FIRST_RETRY_SECONDS: Final = 1.0
"""Initial backoff after an unexpected exception. It doubles while the exception recurs."""
LONGEST_RETRY_SECONDS: Final = 30.0
"""Maximum backoff after an unexpected exception."""
STEADY_SECONDS: Final = 10.0
"""How long a failed thread must run without errors before its alarm clears.

This ensures that a single failure is announced, and that a recurring one is announced only once.
"""
REFUSAL_SECONDS: Final = 60.0
"""How long the `workers-refused` alarm stays raised after the node last refused a worker."""

log = get_queued_logger("raftcluster.background")

_current: Final[ContextVar[Supervision | None]] = ContextVar("raftcluster.supervision", default=None)


def join_thread(thread: threading.Thread | None, seconds: float | None = None) -> None:
    """Wait for a thread to exit, unless it is the current thread, or Python is shutting down and has frozen it."""
    if (
        thread is not None
        and not sys.is_finalizing()
        and thread.is_alive()
        and thread is not threading.current_thread()
    ):
        thread.join(seconds)


class Supervision:
    """Tracks which of a node's supervised threads and jobs are failing. Thread-safe."""

    def __init__(self) -> None:
        self.jobs = Jobs()
        self.starter: Any = None
        """The `Starter` that the node's `Occasional` work shares. That module creates it, and depends on this one."""
        self._failed: set[SupervisedPart] = set()
        self._lock = threading.Lock()
        self._refusal = ""
        self._refusal_ends = -math.inf

    @staticmethod
    def current() -> Supervision:
        """Return the supervision of the enclosing `adopting` block, or a new one if there is no such block.

        Code that creates threads later, outside that block, must keep the result.
        """
        return _current.get() or Supervision()

    def adopting(self) -> AbstractContextManager[object]:
        """Attach every `SupervisedPart` that this thread creates within the block to this supervision."""
        return _current.set(self)

    def add_failed(self, part: SupervisedPart) -> None:
        """Include `part` in the `background` alarm for as long as it reports a problem."""
        with self._lock:
            self._failed.add(part)

    def note_refused_worker(self, text: str) -> None:
        """Raise the alarm `workers-refused` for the next `REFUSAL_SECONDS`."""
        self._refusal = text
        self._refusal_ends = time.monotonic() + REFUSAL_SECONDS

    def alarms(self) -> dict[str, str]:
        """Return the alarm texts by alarm code, or an empty dict if there are no problems."""
        with self._lock:
            texts = {part: text for part in self._failed if (text := part.problem)}
            self._failed = set(texts)
        alarms: dict[str, str] = {}
        for code, text in sorted([*self.jobs.alarms(), *(("background", text) for text in texts.values())]):
            alarms[code] = f"{alarms[code]}; {text}" if code in alarms else text
        if time.monotonic() < self._refusal_ends:
            alarms["workers-refused"] = self._refusal
        return alarms


class SupervisedPart:
    """The health of one supervised thread. That thread reports to this object, and any thread may read `problem`."""

    def __init__(self, thread_name: str) -> None:
        self.name = thread_name
        self._supervision = Supervision.current()
        self._problem = ""
        # Monotonic time when the alarm clears. Infinite from a defect until the part works again.
        self._alarm_clears_at = -math.inf
        self._pause = 0.0

    @property
    def problem(self) -> str:
        """A description of the thread's failure, or "" if the thread is healthy."""
        return self._problem if time.monotonic() < self._alarm_clears_at else ""

    def new_thread(self, work: Callable[[], object]) -> threading.Thread:
        """Return a daemon thread for `work`, not yet started. If `work` raises, the alarm stays until a restart."""

        def run() -> None:
            _block_sigpipe()
            try:
                with self._supervision.adopting():
                    work()
            except BaseException as error:  # noqa: BLE001 - A thread would end without a word at `SystemExit`.
                self._report(f"the thread {self.name} has ended with {type(error).__name__}", error)

        # A thread may inherit its creator's context, and with it the ids of `once`.
        return threading.Thread(target=run, name=self.name, daemon=True, context=Context())

    def note_defect(self, error: BaseException) -> float:
        """Report an unexpected exception, and return the seconds to pause before the next attempt."""
        self._pause = min(2 * self._pause, LONGEST_RETRY_SECONDS) if self.problem else FIRST_RETRY_SECONDS
        self._report(f"the thread {self.name} has failed with {type(error).__name__} and is retrying", error)
        return self._pause

    def note_working(self) -> None:
        """Report that the thread did its work successfully, or has no work left."""
        if self._alarm_clears_at == math.inf:
            self._alarm_clears_at = time.monotonic() + STEADY_SECONDS
            log.info("the thread %s has recovered", self.name)

    def _report(self, problem: str, error: BaseException) -> None:
        """Raise the alarm and log the exception. The alarm omits the message, which may quote mail or a secret."""
        is_repeated = problem == self.problem
        self._problem = problem
        self._alarm_clears_at = math.inf
        self._supervision.add_failed(self)
        log.error("%s", problem, exc_info=None if is_repeated else error)


def _block_sigpipe() -> None:
    """Make this thread's writes to a closed peer raise an error, even if SIGPIPE is fatal in the application."""
    if threading.get_native_id() != os.getpid():  # In a greenlet, this would affect the application's main thread.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])


@contextmanager
def allowing_sigpipe() -> Iterator[None]:
    """Unblock SIGPIPE around code that may start a process, such as an application's function.

    A child inherits the signal mask of the thread that starts it. With SIGPIPE blocked, the writer in the child's
    pipeline would outlive the reader. If SIGPIPE is fatal in the application, the signal stays blocked, because it
    would kill the node too.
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
