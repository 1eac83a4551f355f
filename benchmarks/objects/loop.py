"""The closed loop of both sides: each answer submits the next call from its callback. It imports neither library."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from queue import Empty, SimpleQueue
from typing import Any

Callback = Callable[[Any, Any], None]
"""Takes the result and the error, which is false after a success."""
Call = Callable[[Callback, str], None]
"""Submits one command for a key."""

KEYS = 10_000
VALUE = "v" * 32
LIMIT = 10**9
DEADLINE_SECONDS = 10.0

_KEYS = [f"user{number * 7919 % KEYS}@example.org" for number in range(KEYS)]


class _Caller:
    """One call in flight. It ends at its first error."""

    __slots__ = ("_begun", "_loop")

    def __init__(self, loop: Loop) -> None:
        self._loop, self._begun = loop, time.perf_counter()

    def on_answer(self, result: object, error: object) -> None:
        loop, now = self._loop, time.perf_counter()
        if error or loop.is_stopping:
            loop.ended.put(error)
            return
        loop.latencies.append(now - self._begun)
        self._begun = now
        loop.call(self.on_answer, _KEYS[next(loop.numbers) % KEYS])


class Loop:
    """One window. Answers come on the library's thread."""

    def __init__(self, call: Call) -> None:
        self.call, self.is_stopping = call, False
        self.numbers: Iterator[int] = count()
        self.latencies: list[float] = []
        self.ended: SimpleQueue[object] = SimpleQueue()

    def run(self, in_flight: int, seconds: float, warm_up: float) -> None:
        """Print "begin", "end" and the result, as `benchmarks.caller` does."""
        for number in range(in_flight):
            self.call(_Caller(self).on_answer, _KEYS[number % KEYS])
        time.sleep(warm_up)
        reply("begin")
        first, begun = len(self.latencies), time.perf_counter()
        time.sleep(seconds)
        last, elapsed = len(self.latencies), time.perf_counter() - begun
        reply("end")
        self.is_stopping = True
        ends: list[object] = []
        with suppress(Empty):
            while len(ends) < in_flight:
                ends.append(self.ended.get(timeout=DEADLINE_SECONDS))
        ends += ["no answer"] * (in_flight - len(ends))
        microseconds = Counter(float(f"{latency * 1e6:.3g}") for latency in self.latencies[first:last])
        errors = Counter(str(error) for error in ends if error)
        reply({"checks": last - first, "seconds": elapsed, "microseconds": [*microseconds.items()], "errors": errors})


def reply(value: object) -> None:
    """Answer the parent process."""
    print(json.dumps(value, default=str), flush=True)
