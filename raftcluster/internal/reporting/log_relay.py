"""Carries log records from a child process to the handlers of its parent, as if the parent had logged them."""

import logging
from collections.abc import Mapping
from contextlib import suppress
from types import NoneType
from typing import Any, Final

from raftcluster.internal.reporting.log_queue import process_queue, set_traceback_text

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
    fields = {name: value if type(value) in _SCALARS else _text_of(value) for name, value in vars(record).items()}
    del fields["exc_info"]
    if type(record.args) is tuple and all(type(each) in _SCALARS for each in record.args):
        fields["args"] = record.args
    else:
        with suppress(Exception):  # If the arguments do not fit, the template alone is better than no record.
            fields["msg"] = record.getMessage()
        fields["args"] = ()
    if record.exc_info:
        fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
    return fields


def _text_of(value: object) -> Any:
    try:
        return str(value)
    except Exception:  # noqa: BLE001 - The `__str__` of an application's class may raise anything.
        return object.__repr__(value)


def relay(fields: Mapping[str, Any]) -> None:
    """In the parent, queue the result of `describe_record` for the logger of the same name. Never waits for it."""
    record = logging.LogRecord(*_arguments_of_factory(fields))
    vars(record).update(fields, args=record.args)
    if record.exc_text:
        set_traceback_text(record, record.exc_text)
    if logging.getLogger(record.name).isEnabledFor(record.levelno):
        process_queue().put(_handle, record)


def _arguments_of_factory(fields: Mapping[str, Any]) -> tuple[Any, ...]:
    place = (fields["name"], fields["levelno"], fields["pathname"], fields["lineno"])
    return *place, fields["msg"], tuple(fields["args"]), None, fields["funcName"], fields["stack_info"]


def _handle(relayed: logging.LogRecord) -> None:
    """Make the record again with the application's factory, which may be slow or fail like a handler, and handle it."""
    logger = logging.getLogger(relayed.name)
    record = logging.getLogRecordFactory()(*_arguments_of_factory(vars(relayed)))
    # The child knows where and when the record was made. What the factory adds or redacts stays.
    vars(record).update(vars(relayed), msg=record.msg, args=record.args)
    type(logger).handle(logger, record)  # The `handle` of a library's logger would queue the record again.
