"""The library's loggers, which queue a record if a slow handler would delay a verdict or another caller.

That applies to the library's threads, to event loops, to calls marked `promises_verdict`, and within `queued_logging`.
Any other record is handled at once, so that the handlers see the caller's thread and stack, and the process cannot exit
without it.

The loggers are those of `logging.getLogger`, with their `handle` method replaced. The usual `QueueHandler`
would not do for a library: `dictConfig` and `assertLogs` remove it, it needs `propagate` turned off, and it misses a
handler that the application adds to one of these loggers.
"""

from __future__ import annotations

import io
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Final

from raftcluster.internal.concurrency.context_variables import set_temporarily
from raftcluster.internal.reporting.log_queue import (
    application_context,
    is_library_thread,
    must_not_wait,
    process_queue,
    report_failure,
)

_TEST_FRAMEWORKS: Final = ("_pytest.logging", "unittest._log", "unittest.mock", "testfixtures.logcapture")
"""The modules whose handlers capture records for a test."""

_is_queuing: Final = ContextVar("raftcluster.is_queuing_records", default=False)


def get_logger(name: str) -> logging.Logger:
    """Return the logger `name`, and queue its records wherever others would wait for a handler."""
    logger = logging.getLogger(name)
    vars(logger)["handle"] = partial(_route, logger, lambda: _is_queuing.get() or must_not_wait())
    return logger


def queue_foreign_loggers(*names: str) -> None:
    """Queue what other packages log on the library's threads. The application's own use of them is unaffected."""
    for name in names:
        logger = logging.getLogger(name)
        vars(logger)["handle"] = partial(_route, logger, is_library_thread)


def queued_logging() -> AbstractContextManager[None]:
    """Queue the records of a block in which an application's thread may hold a shared lock, or work for others."""
    return set_temporarily(_is_queuing, True)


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


def _route(logger: logging.Logger, must_queue: Callable[[], bool], record: logging.LogRecord) -> None:
    """Replace a logger's `handle` method. A faulty handler does not fail the call that logs."""
    if must_queue():
        _enqueue(logger, record)
        return
    try:
        if len(context := application_context()) < len(copy_context()):
            context.run(type(logger).handle, logger, record)
        else:
            type(logger).handle(logger, record)
    except Exception:  # noqa: BLE001 - The application's handlers and filters may raise anything.
        report_failure(record)


def _enqueue(logger: logging.Logger, record: logging.LogRecord) -> None:
    handlers = _handlers_of(logger)
    if any(map(_is_capturing, handlers)):
        # A test may look at its records as soon as a call returns, so only the other handlers get theirs later.
        _frozen(logger, [each if _is_capturing(each) else QueuedHandler(each) for each in handlers]).handle(record)
    else:
        process_queue().put(_frozen(logger, handlers).handle, record)


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    inherited = _handlers_of(logger.parent) if logger.propagate and logger.parent else []
    return [*logger.handlers, *inherited]


def _is_capturing(handler: logging.Handler) -> bool:
    if type(handler) is logging.StreamHandler:
        return type(handler.stream) is io.StringIO and not handler.filters
    return type(handler).__module__ in _TEST_FRAMEWORKS


def _frozen(logger: logging.Logger, handlers: list[logging.Handler]) -> logging.Logger:
    """Return an unqueued copy of the logger that has only `handlers`, and that later configuration does not affect.

    Calling the handlers directly would bypass subclasses of `Logger`, and the error trackers that patch that class.
    """
    frozen = object.__new__(type(logger))
    vars(frozen).update(vars(logger), handlers=handlers, filters=list(logger.filters), propagate=False)
    del vars(frozen)["handle"]
    return frozen
