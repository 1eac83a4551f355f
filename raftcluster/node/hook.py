"""Calls an extension's reporting hook, and shields the node from the hook's errors and delays."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final

from raftcluster.errors import Removed, Unavailable
from raftcluster.internal.concurrency.supervision import allowing_sigpipe
from raftcluster.internal.concurrency.threads import has_result, run_on_thread
from raftcluster.internal.own_state import reading_own_state
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.node.hook_answers import WrongAnswerError

log = get_queued_logger("raftcluster.node")

HOOK_SECONDS: Final = 1.0
"""Timeout for a hook of an application's extension.

The alarm monitor calls hooks, and must not be blocked for long, because its reports tell the other members that this
node is alive.
"""

_this_thread: Final = threading.local()


def is_in_hook() -> bool:
    """Return True if the current thread is running a hook of an application's extension."""
    return getattr(_this_thread, "runs_hook", False)


class Hook:
    """Runs one hook, and keeps its last result and its current fault. Usable from any thread except the tick thread.

    A hook of an application's extension runs on its own thread, because it might block on anything. After a timeout,
    callers no longer wait for the hook until one of its calls finishes in time. The library's own hooks run on the
    caller's thread.
    """

    def __init__(self, extension: str, name: str, *, is_built_in: bool) -> None:
        self.answer: Any = None
        """The hook's last result. None before the first call returns, and after any error other than `Unavailable`."""
        self.problem = ""
        """A description of the hook's fault, for use in an alarm text. Empty while the hook works."""
        self._extension = extension
        self._name = name
        self._is_built_in = is_built_in
        self._is_late = False
        self._is_closed = False
        self._last_call: Callable[[], Any] = lambda: None
        # The last call that was left running with no caller waiting for it.
        self._unawaited: Future[Any] | None = None

    def ask(self, call: Callable[[], Any]) -> Any:
        """Run `call`, which invokes the hook, and return its result, or None if it fails or times out.

        Propagates `Unavailable` from the library's own hooks. In that case the node is busy, which its own alarms
        report.
        """
        self._last_call = call
        if self._is_built_in:
            return self._run(call)
        if self._is_late:
            self.retry()
            return None
        running = self._start_thread(lambda: self._run(call))
        if running is not None:
            wait([running], HOOK_SECONDS)
            if has_result(running):
                return running.result()
        self._unawaited = running
        self._record_timeout()
        return None

    def retry(self) -> None:
        """If the hook is failing, retry its last call in the background, so that the alarm clears after a fix."""

        def repeat() -> None:
            with suppress(Unavailable):
                self._run(self._last_call)

        if self.problem and (self._unawaited is None or self._unawaited.done()):
            self._unawaited = self._start_thread(repeat)

    def close(self) -> None:
        """Stop logging faults, since a call in progress may fail merely because the node is closing."""
        self._is_closed = True

    def _start_thread(self, work: Callable[[], Any]) -> Future[Any] | None:
        """Start `work` on a new thread. Return None if no thread can be started; the hook then counts as late."""

        def run() -> Any:
            _this_thread.runs_hook = True
            return work()

        try:
            return run_on_thread(f"raftcluster-hook-{self._extension}", run)
        except RuntimeError:
            return None

    def _run(self, call: Callable[[], Any]) -> Any:
        began = time.monotonic()
        try:
            with allowing_sigpipe(), reading_own_state():
                answer = call()
        except Unavailable as error:  # Keep the previous result.
            if self._is_built_in:
                raise
            self._record_fault(f"raises {type(error).__name__} in {self._name}, which may only make local reads", error)
            return None
        except Removed:  # The node has stopped as planned, which is no fault of the hook.
            return None
        except WrongAnswerError as error:
            self.answer = None
            self._record_fault(f"returns {error} from {self._name}")
            return None
        except BaseException as error:
            if self._is_built_in and not isinstance(error, Exception):
                raise  # This is the caller's own thread, so it may be a KeyboardInterrupt.
            self.answer = None
            self._record_fault(f"raises {type(error).__name__} in {self._name}", error)
            return None
        self.answer = answer
        if self._is_built_in or time.monotonic() - began < HOOK_SECONDS:
            self._is_late = False
            self.problem = ""
        else:
            self._record_timeout()
        return answer

    def _record_timeout(self) -> None:
        self._is_late = True
        self._record_fault(f"takes more than {HOOK_SECONDS:g} s in {self._name}, which must not block")

    def _record_fault(self, fault: str, error: BaseException | None = None) -> None:
        problem = f"the extension {self._extension} {fault}"
        if problem != self.problem and not self._is_closed:
            log.error("%s", problem, exc_info=error)
        self.problem = problem
