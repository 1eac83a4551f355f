"""The queue between the library's threads and the application's handlers, which may be slow or hang.

A process has one queue, which keeps records in order. The queue's thread runs while a node is open, and otherwise
only while records are waiting, because a worker's process may fork at any time.

A queued record keeps its context variables, but not `threading.local` values.

Adding a record takes no lock: signal handlers and destructors log too, and may interrupt a thread anywhere.
"""

import atexit
import copy
import logging
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from functools import cache, lru_cache, partial
from queue import SimpleQueue
from typing import Final

from raftcluster.internal.concurrency.context_variables import start_without_context

LOG_LINES: Final = 10_000
"""Maximum number of queued records. Further ones are dropped and counted."""
CRITICAL_RESERVE: Final = 100
"""Additional room for critical records, which say why a node has stopped."""
LIVE_TRACEBACKS: Final = 100
"""Queue length from which tracebacks are kept as text, because their frames keep all local variables alive."""
FLUSH_SECONDS: Final = 5.0
"""Maximum wait for the handlers when a node or a worker closes, or the process exits."""
FORK_SECONDS: Final = 1.0
"""Maximum time for which a fork waits for a handler that is writing a queued record."""
LAST_RESORT_SECONDS: Final = 0.5
"""Maximum wait for standard error or for the closing of one handler, after a flush has timed out."""
JOIN_SECONDS: Final = 0.05
"""Maximum wait of a flush for the end of the queue's thread."""

Destination = Callable[[logging.LogRecord], object]

_THREAD_NAME: Final = "raftcluster-logging"
_IMMUTABLE: Final = (str, int, float, bool, bytes, type(None))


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
        self._dropped = 0
        self._reported_drops = 0
        self._last_drop: tuple[Destination, str, int] | None = None
        self._waiting_critical: list[logging.LogRecord] = []
        # The number of finished items of work, and what it was when a flush or a fork last timed out.
        self._finished = 0
        self._flush_failed_at: int | None = None
        self._fork_failed_at: int | None = None
        # A child of `multiprocessing` skips the exit handlers, but runs these finalizers, the lowest priority last.
        if finalize := getattr(sys.modules.get("multiprocessing.util"), "Finalize", None):
            finalize(None, self.flush, exitpriority=-sys.maxsize)

    def put(self, destination: Destination, record: logging.LogRecord) -> None:
        """Have `destination` called with a snapshot of the record, or count it if the queue is full. Never waits."""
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

    def flush(self) -> bool:
        """Wait up to `FLUSH_SECONDS` for the records queued so far, and return whether they have been handled.

        A timeout is reported on standard error. A handler that has hung since an earlier flush is not waited for again.
        """
        lines = []
        if self._flush_failed_at != self._finished:
            self._flush_failed_at = self._wait(FLUSH_SECONDS)
            if self._flush_failed_at is None:
                return True
            count = self._work.qsize() + self._dropped - self._reported_drops
            lines.append(f"logging is blocked or slow: about {count} records have not been written")
        critical, self._waiting_critical = self._waiting_critical, []
        for record in critical:
            with suppress(Exception):  # Its arguments do not fit its message.
                lines.append(logging.Formatter().format(record))
        if lines:
            _write_to_stderr("".join(f"raftcluster: {line}\n" for line in lines))
        return False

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
        consumer = self._consumer
        reached = threading.Lock()
        reached.acquire()
        self._work.put(partial(self._end_wait, reached.release, self._dropped))
        if not self._start() and not is_library_thread():
            self._consume(threading.get_native_id())  # The application's thread, which may wait, stands in.
        if not reached.acquire(timeout=seconds):
            finished = self._finished
            return finished if reached.locked() else None
        if consumer is not None and not self._keepers and self._work.empty():
            consumer.join(JOIN_SECONDS)  # It is about to exit, and the caller may fork.
        return None

    def _start(self) -> bool:
        """Start the thread unless it runs. Return False if the process is exiting, or may not have more threads."""
        if not self._consuming.locked():
            try:
                start_without_context(_THREAD_NAME, partial(self._consume, threading.get_native_id()))
            except RuntimeError:
                return False
        return True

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


@atexit.register
def _flush_at_exit() -> None:
    """Flush the queue. Exit handlers run in reverse order, so `logging` has not closed its handlers yet."""
    if process_queue().flush():
        return
    # `logging` would wait for ever for the lock of a hung handler. So take its list, and close each with a timeout.
    registered = vars(logging)["_handlerList"]
    handlers = registered[::-1]
    registered.clear()
    for handler in handlers:
        with suppress(RuntimeError):
            start_without_context(_THREAD_NAME, partial(logging.shutdown, [handler])).join(LAST_RESORT_SECONDS)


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
        set_traceback_text(record, logging.Formatter().formatException(record.exc_info))
    return record


class TracebackText(Exception):
    """Stands for an exception whose frames are gone. Its message is the original's formatted traceback."""


def set_traceback_text(record: logging.LogRecord, text: str) -> None:
    """Give a record a formatted traceback. Python's formatters read `exc_text`, but many others only `exc_info`."""
    record.exc_text = text
    record.exc_info = (TracebackText, TracebackText(text), None)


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
        start_without_context(_THREAD_NAME, write).join(LAST_RESORT_SECONDS)
    except RuntimeError:  # An exit handler may be unable to start a thread.
        write()
