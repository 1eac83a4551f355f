"""One reporting hook of one extension, called so that its faults do not harm the node."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final

from raftcluster.errors import Unavailable
from raftcluster.internal.own_state import reading_own_state
from raftcluster.internal.supervision import allowing_sigpipe
from raftcluster.internal.threads import has_result, run_on_thread
from raftcluster.node.hook_answers import WrongAnswerError

log = logging.getLogger("raftcluster.node")

HOOK_SECONDS: Final = 1.0
"""The node waits this long for a hook. One caller is the alarm monitor, whose reports are the node's sign of life."""

_this_thread: Final = threading.local()


def is_in_hook() -> bool:
    """Return True if the caller is a hook of a program's extension."""
    return getattr(_this_thread, "runs_hook", False)


class Hook:
    """Keeps the last answer of a hook, and what is wrong with it. Any thread but the tick thread may use it.

    The hook of a program's extension runs on a thread of its own, because it may wait for anything. Once it has been
    late, no caller waits for it until it has answered in time again. The library's own hooks run on the caller's
    thread.
    """

    def __init__(self, extension: str, name: str, *, is_built_in: bool) -> None:
        self.answer: Any = None
        """The last answer. It is None before the first one, and after an error other than `Unavailable`."""
        self.trouble = ""
        """What is wrong with the hook, as a part of an alarm's text; empty while it works."""
        self._extension = extension
        self._name = name
        self._is_built_in = is_built_in
        self._is_late = False
        self._is_closed = False
        self._last_call: Callable[[], Any] = lambda: None
        self._unawaited: Future[Any] | None = None
        """This is the last call that was left to run without a caller that waits for it."""

    def ask(self, call: Callable[[], Any]) -> Any:
        """Return the result of `call`, which calls the hook; None if that has failed or is late.

        Raises `Unavailable` if a hook of the library does. The node is then busy, and its own alarms say so.
        """
        self._last_call = call
        if self._is_built_in:
            return self._run(call)
        if self._is_late:
            self.retry()
            return None
        running = self._begin(lambda: self._run(call))
        if running is not None:
            wait([running], HOOK_SECONDS)
            if has_result(running):
                return running.result()
        self._unawaited = running
        self._note_lateness()
        return None

    def retry(self) -> None:
        """Repeat the last call of a hook that has a trouble, without waiting. So the trouble ends with its cause."""

        def repeat() -> None:
            with suppress(Unavailable):
                self._run(self._last_call)

        if self.trouble and (self._unawaited is None or self._unawaited.done()):
            self._unawaited = self._begin(repeat)

    def close(self) -> None:
        """Log no more troubles, since a call that still runs may fail only because the node closes."""
        self._is_closed = True

    def _begin(self, work: Callable[[], Any]) -> Future[Any] | None:
        """Start `work` on a thread. Return None if the system gives no thread; the hook then counts as late."""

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
        except Unavailable as error:  # The last answer stands.
            if self._is_built_in:
                raise
            self._note(f"raises {type(error).__name__} in {self._name}, which may read only locally", error)
            return None
        except WrongAnswerError as error:
            self.answer = None
            self._note(f"returns {error} from {self._name}")
            return None
        except BaseException as error:
            if self._is_built_in and not isinstance(error, Exception):
                raise  # This is the caller's own thread, which Ctrl-C may have interrupted.
            self.answer = None
            self._note(f"raises {type(error).__name__} in {self._name}", error)
            return None
        self.answer = answer
        if self._is_built_in or time.monotonic() - began < HOOK_SECONDS:
            self._is_late = False
            self.trouble = ""
        else:
            self._note_lateness()
        return answer

    def _note_lateness(self) -> None:
        self._is_late = True
        self._note(f"takes more than {HOOK_SECONDS:g} s in {self._name}, which must not wait")

    def _note(self, fault: str, error: BaseException | None = None) -> None:
        trouble = f"the extension {self._extension} {fault}"
        if trouble != self.trouble and not self._is_closed:
            log.error("%s", trouble, exc_info=error)
        self.trouble = trouble
