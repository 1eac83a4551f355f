"""Carries log records from a child process to the handlers of its parent, as if the parent had logged them."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import cache, lru_cache
from types import NoneType
from typing import Any, Final

from raftcluster.internal.reporting.log_queue import process_queue

FORK_SECONDS: Final = 1.0
"""Maximum time for which a fork waits for a handler that is writing a relayed record."""

_SCALARS: Final = (str, int, float, bool, NoneType)


def verbose_levels() -> dict[str, int]:
    """Return the level of each logger of this process that is set below INFO, by name."""
    loggers = [each for each in logging.root.manager.loggerDict.copy().values() if isinstance(each, logging.Logger)]
    levels = {each.name: each.level for each in loggers if each.level} | {"": logging.root.level}
    return {name: level for name, level in levels.items() if level < logging.INFO}


def set_levels(levels: Mapping[str, int]) -> None:
    """In the child, enable INFO everywhere, and the parent's `verbose_levels`. The parent filters by its own levels."""
    for name, level in {"": logging.INFO, **levels}.items():
        logging.getLogger(name).setLevel(level)


def describe_record(record: logging.LogRecord) -> dict[str, Any]:
    """Return a record as JSON values. It keeps its template if possible, since error trackers group by that."""
    fields: dict[str, Any] = {name: value for name, value in vars(record).items() if type(value) in _SCALARS}
    if "msg" in fields and type(record.args) is tuple and all(type(each) in _SCALARS for each in record.args):
        fields["args"] = record.args
    else:
        fields |= {"msg": record.getMessage(), "args": ()}
    if record.exc_info:
        fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
    return fields


def relay(fields: Mapping[str, Any]) -> None:
    """In the parent, queue the result of `describe_record` for the logger of the same name. Never waits for it."""
    _guard_forks()
    record = logging.makeLogRecord({**fields, "args": tuple(fields["args"])})
    if logging.getLogger(record.name).isEnabledFor(record.levelno):
        process_queue().put(_handle, record)


def _handle(record: logging.LogRecord) -> None:
    logger = logging.getLogger(record.name)
    with _handling(os.getpid()):
        type(logger).handle(logger, record)  # The `handle` of a library's logger would queue the record again.


@lru_cache(maxsize=1)
def _handling(process: int) -> threading.RLock:
    """Return the lock that is held while a handler runs. A forked child gets its own."""
    return threading.RLock()


@cache
def _guard_forks() -> None:
    """Make forks wait for a running handler.

    A server such as gunicorn forks its workers just when the node logs its start. Python does not reset the lock of a
    buffered file in a forked child, so a worker that is forked during a write would hang at its own first log line.
    """

    def release() -> None:
        with suppress(RuntimeError):  # The wait has timed out.
            _handling(os.getpid()).release()

    os.register_at_fork(before=lambda: _handling(os.getpid()).acquire(timeout=FORK_SECONDS), after_in_parent=release)
