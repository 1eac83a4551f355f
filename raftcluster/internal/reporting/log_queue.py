"""The queue between the library's threads and the application's handlers, which may be slow or hang.

A process has one queue, which keeps records in order. The queue's thread runs while a node is open, and otherwise
only while records are waiting, because a worker's process may fork at any time.

Adding a record takes no lock: signal handlers and destructors log too, and may interrupt a thread anywhere.
"""

from __future__ import annotations

import atexit
import copy
import logging
import math
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from functools import cache, lru_cache, partial
from queue import SimpleQueue
from types import CodeType, FrameType
from typing import Final, TypeVar

from raftcluster.internal.concurrency.context_variables import start_without_context

LOG_LINES: Final = 10_000
"""Maximum number of queued records. Further ones are dropped and counted."""
CRITICAL_RESERVE: Final = 100
"""Additional room for critical records, which say why a node has stopped."""
LIVE_TRACEBACKS: Final = 100
"""Queue length from which tracebacks are kept as text, because their frames keep all local variables alive."""
FLUSH_SECONDS: Final = 5.0
"""Maximum wait for the handlers when a node closes or the process exits."""
FORK_SECONDS: Final = 1.0
"""Maximum time for which a fork waits for a handler that is writing a queued record."""
STDERR_SECONDS: Final = 0.5
"""Maximum wait for standard error, when a flush that has timed out is reported there."""
GRACE_SECONDS: Final = 0.05
"""Total time that the application's threads give the handlers in each `GRACE_PERIOD_SECONDS`."""
GRACE_PERIOD_SECONDS: Final = 5.0
TEST_GRACE_SECONDS: Final = 0.25
"""Replaces `GRACE_SECONDS` while a test cluster is open. Shorter than an election timeout."""

Destination = Callable[[logging.LogRecord], object]
F = TypeVar("F", bound=Callable[..., object])

_THREAD_NAME: Final = "raftcluster-logging"
_IMMUTABLE: Final = (str, int, float, bool, bytes, type(None))
# By id, because hashing a code object takes time in proportion to its size, and fails if a tracer has added constants.
_verdict_calls: Final[dict[int, CodeType]] = {}


class LogQueue:
    """Passes records to their destinations in order, on its own thread. Thread-safe."""

    def __init__(self) -> None:
        self._work: SimpleQueue[Callable[[], object]] = SimpleQueue()
        # Held by the one thread that takes work. No thread ever waits for it.
        self._consuming = threading.Lock()
        self._consumer: threading.Thread | None = None
        # Held while a handler runs, and by a thread while it forks.
        self._handling = threading.RLock()
        self._keepers: set[object] = set()
        self._tests: set[object] = set()
        self._dropped = 0
        self._reported_drops = 0
        self._last_drop: tuple[Destination, str, int] | None = None
        self._waiting_critical: list[logging.LogRecord] = []
        # The number of finished items of work, and what it was when a flush, a fork or a brief wait last timed out.
        self._finished = 0
        self._flush_failed_at: int | None = None
        self._fork_failed_at: int | None = None
        self._grace_failed_at: int | None = None
        self._grace_left = 0.0
        self._grace_renewal = -math.inf
        # A child of `multiprocessing` skips the exit handlers, but runs these finalizers, the lowest priority last.
        if finalize := getattr(sys.modules.get("multiprocessing.util"), "Finalize", None):
            finalize(None, self.flush, exitpriority=-sys.maxsize)

    def put(self, destination: Destination, record: logging.LogRecord) -> None:
        """Have `destination` called with a snapshot of the record, or count the record if the queue is full."""
        if sys.is_finalizing():  # Python runs no other thread any more.
            destination(record)
            return
        _guard_forks()
        length = self._work.qsize()
        is_critical = record.levelno >= logging.CRITICAL
        if length >= LOG_LINES + (CRITICAL_RESERVE if is_critical else 0):
            self._last_drop = (destination, record.name, record.levelno)
            self._dropped += 1
        else:
            record = _snapshot(record, keep_frames=length < LIVE_TRACEBACKS)
            if is_critical:
                self._waiting_critical.append(record)
            self._work.put(partial(self._deliver, destination, record, application_context(), self._dropped))
        self._start()
        self.wait_briefly()

    def wait_briefly(self) -> None:
        """Give the handlers a moment to catch up, unless this thread `must_not_wait`.

        With prompt handlers, a call's records thus come before whatever its caller does next, such as logging, forking
        or `os._exit`. Within `testing`, every thread waits.
        """
        may_wait = bool(self._tests) or not must_not_wait()
        if not may_wait or self.is_delivering() or self._grace_failed_at == self._finished:
            return
        began = time.monotonic()
        if began >= self._grace_renewal:
            self._grace_renewal = began + GRACE_PERIOD_SECONDS
            self._grace_left = TEST_GRACE_SECONDS if self._tests else GRACE_SECONDS
        if (seconds := self._grace_left) > 0:
            self._grace_failed_at = self._wait(seconds)
            self._grace_left -= time.monotonic() - began

    def flush(self) -> None:
        """Wait up to `FLUSH_SECONDS` for the records queued so far, and report a timeout on standard error.

        A handler that has hung since an earlier flush is not waited for again.
        """
        lines = []
        if self._flush_failed_at != self._finished:
            self._flush_failed_at = self._wait(FLUSH_SECONDS)
            if self._flush_failed_at is None:
                return
            count = self._work.qsize() + self._dropped - self._reported_drops
            lines.append(f"logging is blocked or slow: about {count} records have not been written")
        critical, self._waiting_critical = self._waiting_critical, []
        for record in critical:
            with suppress(Exception):  # Its arguments do not fit its message.
                lines.append(logging.Formatter().format(record))
        if lines:
            _write_to_stderr("".join(f"raftcluster: {line}\n" for line in lines))

    @contextmanager
    def running(self) -> Iterator[None]:
        """Keep the thread during the block, so that even a lack of threads can be logged. Flush at its end."""
        keeper = object()
        self._keepers.add(keeper)
        try:
            self._start()
            yield
        finally:
            self._keepers.discard(keeper)
            self.flush()

    @contextmanager
    def testing(self) -> Iterator[None]:
        """Make every thread wait briefly for its records, because a test may look at them as soon as a call returns."""
        test = object()
        self._tests.add(test)
        self._grace_renewal = -math.inf
        try:
            yield
        finally:
            self._tests.discard(test)
            self._grace_renewal = -math.inf

    def pause(self) -> None:
        """Wait up to `FORK_SECONDS` for a running handler, and start no other until this thread calls `resume`.

        A handler that has hung since an earlier pause is not waited for again.
        """
        finished = self._finished
        if not self._handling.acquire(timeout=0 if self._fork_failed_at == finished else FORK_SECONDS):
            self._fork_failed_at = finished

    def resume(self) -> None:
        """End this thread's `pause`."""
        with suppress(RuntimeError):  # Its wait has timed out.
            self._handling.release()

    def is_delivering(self) -> bool:
        """Return True if the caller was called by the queue, as a handler is."""
        return self._consumer is threading.current_thread()

    def _wait(self, seconds: float) -> int | None:
        """Wait for the work that is queued now. Return None, or on timeout the number of finished items."""
        if self.is_delivering() or sys.is_finalizing() or (self._work.empty() and not self._consuming.locked()):
            return None
        end = time.monotonic() + seconds
        consumer = self._consumer
        reached = threading.Lock()
        reached.acquire()
        self._work.put(partial(self._end_wait, reached.release, self._dropped))
        self._start()
        if not reached.acquire(timeout=seconds):
            finished = self._finished
            return finished if reached.locked() else None
        if consumer is not None and not self._keepers and self._work.empty():
            consumer.join(min(GRACE_SECONDS, end - time.monotonic()))  # It is about to exit, and the caller may fork.
        return None

    def _start(self) -> None:
        if self._consuming.locked():
            return
        try:
            start_without_context(_THREAD_NAME, partial(self._consume, threading.get_native_id()))
        except RuntimeError:
            # The process is exiting, or may not have threads. Only the application's own thread can stand in.
            if not is_library_thread() and not _owes_verdict():
                self._consume(threading.get_native_id())

    def _consume(self, starter: int) -> None:
        # A stand-in or a greenlet runs on its starter's native thread, and would block that by waiting for work.
        may_idle = threading.get_native_id() != starter

        def is_needed() -> bool:
            return not self._work.empty() or (may_idle and bool(self._keepers))

        # The outer loop finds work that was added just before the release, for which no thread was started.
        while is_needed() and self._consuming.acquire(blocking=False):
            try:
                self._consumer = threading.current_thread()
                while is_needed():
                    self._work.get()()
                    if self._work.empty():
                        self._report_drops(self._dropped)
                    self._finished += 1
            finally:
                self._consumer = None
                self._consuming.release()

    def _deliver(self, destination: Destination, record: logging.LogRecord, context: Context, dropped: int) -> None:
        self._report_drops(dropped)
        with self._handling:
            context.run(_call, destination, record)
        with suppress(ValueError):
            self._waiting_critical.remove(record)

    def _end_wait(self, wake: Callable[[], None], dropped: int) -> None:
        self._report_drops(dropped)
        wake()

    def _report_drops(self, total: int) -> None:
        """Report the drops up to number `total` where the last dropped record would have gone."""
        count = total - self._reported_drops
        if count > 0 and self._last_drop is not None:
            self._reported_drops = total
            destination, name, level = self._last_drop
            text = f"{count} log lines were dropped here: logging was blocked or too slow"
            make_record = logging.getLogRecordFactory()
            with self._handling:
                _call(destination, make_record(name, max(level, logging.WARNING), __file__, 0, text, (), None))


def process_queue() -> LogQueue:
    """Return this process's queue. A forked child gets an empty one, also if the fork has skipped Python's hooks."""
    return _queue_of(os.getpid())


@lru_cache(maxsize=1)
def _queue_of(process: int) -> LogQueue:
    return LogQueue()


# Exit handlers run in reverse order, so this one runs before `logging` closes the handlers.
atexit.register(lambda: process_queue().flush())


@cache
def _guard_forks() -> None:
    """Make forks wait for a running handler.

    A program may fork right after a check, and a server such as gunicorn does so just when the node logs its start.
    Python does not reset the lock of a buffered file in a forked child, so a child that is forked during a write would
    hang at its own first log line.

    The hook registered last runs first. This one is registered late, because other hooks take locks that handlers need.
    """
    os.register_at_fork(before=lambda: process_queue().pause(), after_in_parent=lambda: process_queue().resume())


def is_library_thread() -> bool:
    """Return True if the library has started the current thread."""
    return threading.current_thread().name.startswith("raftcluster-")


def promises_verdict(function: F) -> F:
    """Mark a function that owes its caller a verdict by a deadline, so that nothing it calls waits for a log handler.

    The function is not wrapped, because checks are frequent and records are rare. Each record searches the stack.
    """
    _verdict_calls[id(function.__code__)] = function.__code__
    return function


def must_not_wait() -> bool:
    """Return True if a slow handler on the current thread would delay other callers, or a verdict."""
    return _is_shared_thread() or _owes_verdict()


def _owes_verdict() -> bool:
    frame: FrameType | None = sys._getframe()  # noqa: SLF001
    while frame is not None and id(frame.f_code) not in _verdict_calls:
        frame = frame.f_back
    return frame is not None


def _is_shared_thread() -> bool:
    """Return True if the current thread serves many callers: it runs an event loop, or it is the library's."""
    try:
        sys.modules["asyncio"].get_running_loop()  # A blocking worker does not load asyncio.
    except (KeyError, AttributeError, RuntimeError):
        return is_library_thread()
    return True


def application_context() -> Context:
    """Copy the context without the library's variables: a handler that calls a node must not draw the ids of `once`."""
    context = Context()
    for variable, value in copy_context().items():
        if not variable.name.startswith("raftcluster."):
            context.run(variable.set, value)
    return context


def _snapshot(record: logging.LogRecord, *, keep_frames: bool) -> logging.LogRecord:
    """Return a copy whose text cannot change. It keeps its template if possible, since error trackers group by that."""
    record = copy.copy(record)
    if isinstance(record.args, dict) or any(
        type(each) not in _IMMUTABLE for each in (record.msg, *(record.args or ()))
    ):
        with suppress(Exception):  # The handler gets the same error, and reports it.
            record.msg, record.args = record.getMessage(), ()
    if record.exc_info and not keep_frames:
        record.exc_text = logging.Formatter().formatException(record.exc_info)
        record.exc_info = None
    return record


def _call(destination: Destination, record: logging.LogRecord) -> None:
    try:
        destination(record)
    except KeyboardInterrupt:  # The main thread is standing in for the queue's.
        raise
    except BaseException:  # noqa: BLE001 - Not even `sys.exit` in a handler may cost the records that follow.
        report_failure(record)


def report_failure(record: logging.LogRecord) -> None:
    """Print the exception that a handler has just raised for this record, as `logging` does for its own handlers."""
    if logging.raiseExceptions:
        with suppress(Exception):
            sys.stderr.write(f"raftcluster: cannot log {record.getMessage()!r}\n{traceback.format_exc()}")


def _write_to_stderr(text: str) -> None:
    """Write from another thread, and past the lock of `sys.stderr`, since that stream may be what hangs."""

    def write() -> None:
        with suppress(AttributeError, OSError, ValueError):  # The application has closed or replaced the stream.
            os.write(sys.stderr.fileno(), text.encode(errors="backslashreplace"))

    try:
        start_without_context(_THREAD_NAME, write).join(STDERR_SECONDS)
    except RuntimeError:  # Since Python 3.12, an exit handler may be unable to start a thread.
        write()
