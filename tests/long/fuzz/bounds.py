"""The cost limit of one input. It counts calls instead of seconds, so that a busy machine causes no failure."""

import gc
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

CALLS: Final = 60_000
CALLS_PER_BYTE: Final = 300
MAIL_CALLS: Final = 20_000
"""The addresses of one mail may cost this many calls, whatever their length. That takes some 5 ms."""
SPF_CALLS: Final = 40_000
"""Compiling and then evaluating the SPF records of one domain may cost this many calls.

This is more than `MAIL_CALLS`, because the records may reach all limits of the module `spf` at once.
"""
MEMORY_BYTES: Final = 24 * 1024 * 1024
MEMORY_PER_BYTE: Final = 200


class CallLimitExceeded(AssertionError):
    """An input has exceeded its limit of function calls."""


def counted(run: Callable[[bytes], object], data: bytes, bound: int = 0) -> int:
    """Run `run(data)` and return its number of calls, built-ins included. Abort with `CallLimitExceeded`."""
    bound = bound or CALLS + CALLS_PER_BYTE * len(data)
    calls = 0

    def count(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal calls
        if event == "call" or (event == "c_call" and "atheris" not in (argument.__module__ or "")):
            calls += 1
            if calls == bound:
                raise CallLimitExceeded(f"more than {bound} calls for {len(data)} bytes")

    before, was_collecting = sys.getprofile(), gc.isenabled()
    gc.disable()  # The finalizers of what earlier work has left behind are no cost of this input.
    sys.setprofile(count)
    try:
        run(data)
    finally:
        sys.setprofile(before)
        if was_collecting:
            gc.enable()
    return calls
