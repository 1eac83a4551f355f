"""Shifting of the clocks that Python code can read. This is irreversible, so only a replay process does it."""

from __future__ import annotations

import ctypes
import gc
import time
from collections.abc import Callable
from datetime import UTC, date, datetime
from typing import Any


def move_clocks(seconds: int) -> None:
    """Advance the `time` and `datetime` clocks by `seconds`, for all modules imported afterward."""
    for name in ("time", "monotonic", "perf_counter"):
        setattr(time, name, _ahead(getattr(time, name), seconds))
        setattr(time, f"{name}_ns", _ahead(getattr(time, f"{name}_ns"), seconds * 10**9))

    # Called without an argument, these functions would read the system clock directly.
    for name in ("localtime", "gmtime", "ctime"):
        setattr(time, name, _now_by_default(getattr(time, name)))
    time.strftime = _local_time_by_default(time.strftime)
    _replace_method(date, "today", lambda kind: kind.fromtimestamp(time.time()))
    _replace_method(datetime, "now", lambda kind, tz=None: kind.fromtimestamp(time.time(), tz))
    _replace_method(datetime, "utcnow", lambda kind: kind.fromtimestamp(time.time(), UTC).replace(tzinfo=None))


def _ahead(clock: Callable[[], float], by: int) -> Callable[[], float]:
    return lambda: clock() + by


def _now_by_default(convert: Callable[[float], object]) -> Callable[..., object]:
    return lambda seconds=None: convert(time.time() if seconds is None else seconds)


def _local_time_by_default(strftime: Callable[..., str]) -> Callable[..., str]:
    return lambda text, moment=None: strftime(text, time.localtime() if moment is None else moment)


def _replace_method(kind: type, name: str, function: Callable[..., Any]) -> None:
    """Replace a class method of a built-in type, which does not allow attribute assignment.

    Substituting a subclass would not work, because a value's encoding depends on its exact class.
    """
    (attributes,) = gc.get_referents(vars(kind))
    attributes[name] = classmethod(function)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))
