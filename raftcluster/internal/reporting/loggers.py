"""The library's loggers. The library's threads queue their records, and a caller's thread logs as usual.

Code that must not wait on a caller's thread either uses `get_queued_logger`. That is whatever runs in a greylist check,
closes a node or a worker, works for other callers, or holds a lock that they need.

The loggers are those of `logging.getLogger`, with a filter that takes over each record. The usual `QueueHandler`
would not do for a library: `dictConfig` and `assertLogs` remove it, it needs `propagate` turned off, and it misses a
handler that the application adds to one of these loggers.
"""

import logging
from functools import partial
from typing import Any

from raftcluster.internal.reporting.log_queue import (
    application_context,
    is_library_thread,
    process_queue,
    report_failure,
)


def get_logger(name: str) -> logging.Logger:
    """Return the logger `name`, and make it queue the records of the library's threads."""
    logger = logging.getLogger(name)
    if not any(isinstance(each, _Router) for each in logger.filters):
        logger.filters.insert(0, _Router(logger))  # The application's filters must not run on the library's threads.
    return logger


def get_queued_logger(name: str) -> logging.Logger:
    """Return a logger that queues its records for the logger `name` on every thread, and so never waits."""
    return _QueuedLogger(get_logger(name))


def queue_foreign_loggers(*names: str) -> None:
    """Queue what other packages log on the library's threads. The application's own use of them is unaffected."""
    for name in names:
        get_logger(name)


class _QueuedLogger(logging.Logger):
    """Stands outside the hierarchy of loggers. The application configures its target."""

    def __init__(self, target: logging.Logger) -> None:
        super().__init__(target.name)
        self._target = target

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802
        return self._target.isEnabledFor(level)

    def makeRecord(self, *arguments: Any, **named: Any) -> logging.LogRecord:  # noqa: N802
        return self._target.makeRecord(*arguments, **named)

    def handle(self, record: logging.LogRecord) -> None:
        # The record has not passed the target's `handle`, which a subclass may override.
        process_queue().put(partial(type(self._target).handle, _unqueued(self._target)), record)


class QueuedHandler(logging.Handler):
    """Calls another handler through the queue, whichever logger a record comes from."""

    def __init__(self, target: logging.Handler) -> None:
        super().__init__(target.level)
        self._target = target

    def setFormatter(self, fmt: logging.Formatter | None) -> None:  # noqa: N802
        super().setFormatter(fmt)
        self._target.setFormatter(fmt)

    def handle(self, record: logging.LogRecord) -> bool:
        """Pass the record on without taking this handler's lock, which a hung target would keep."""
        if not self.filter(record):
            return False
        queue = process_queue()
        if queue.is_delivering():
            self._target.handle(record)
        else:
            queue.put(self._target.handle, record)
        return True


class _Router(logging.Filter):
    """Passes each record of a logger to its other filters and its handlers, on the right thread."""

    def __init__(self, logger: logging.Logger) -> None:
        super().__init__()
        self._logger = logger

    def filter(self, record: logging.LogRecord) -> bool:
        """Handle the record, and tell the logger to drop it. A faulty handler does not fail the call that logs."""
        deliver = partial(logging.Logger.handle, _unqueued(self._logger))  # A subclass's `handle` has already run.
        if is_library_thread():
            process_queue().put(deliver, record)
            return False
        try:
            application_context().run(deliver, record)
        except Exception:  # noqa: BLE001 - The application's handlers and filters may raise anything.
            report_failure(record)
        return False


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    inherited = _handlers_of(logger.parent) if logger.propagate and logger.parent else []
    return [*logger.handlers, *inherited]


def _unqueued(logger: logging.Logger) -> logging.Logger:
    """Return a copy that handles a record as the logger is configured now, without a queue.

    Calling the handlers directly would bypass subclasses of `Logger`, and the error trackers that patch that class.
    """
    # The constructor of a subclass may open a file or a connection, and `copy.copy` returns the logger itself.
    copy = object.__new__(type(logger))
    vars(copy).update(vars(logger))
    copy.propagate = False
    copy.handlers = _handlers_of(logger)
    copy.filters = [each for each in logger.filters if not isinstance(each, _Router)]
    return copy
