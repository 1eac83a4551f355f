"""The closed loop of both sides: each answer submits the next call from its callback. It imports neither library."""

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
"""Submits one command for a key, or one batch of commands."""

KEYS = 10_000
VALUE = "v" * 32
DEADLINE_SECONDS = 10.0

NAMES = [f"user{number * 7919 % KEYS}@example.org" for number in range(KEYS)]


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
        loop.call(self.on_answer, NAMES[next(loop.numbers) % KEYS])


class Loop:
    """One window. Answers come on the library's thread. Each `call` makes `size` calls of the object."""

    def __init__(self, call: Call, size: int = 1) -> None:
        self.call = call
        self._size = size
        self.is_stopping = False
        self.numbers: Iterator[int] = count()
        self.latencies: list[float] = []
        self.ended: SimpleQueue[object] = SimpleQueue()

    def run(self, in_flight: int, seconds: float, warm_up: float) -> None:
        """Print "begin", "end" and the result, as `benchmarks.throughput.caller` does."""
        callers = in_flight // self._size
        for number in range(callers):
            self.call(_Caller(self).on_answer, NAMES[number % KEYS])
        time.sleep(warm_up)
        reply("begin")
        first, begun = len(self.latencies), time.perf_counter()
        time.sleep(seconds)
        last, elapsed = len(self.latencies), time.perf_counter() - begun
        reply("end")
        self.is_stopping = True
        ends: list[object] = []
        with suppress(Empty):
            while len(ends) < callers:
                ends.append(self.ended.get(timeout=DEADLINE_SECONDS))
        ends += ["no answer"] * (callers - len(ends))
        errors = Counter(str(error) for error in ends if error)
        _reply_result((last - first) * self._size, elapsed, self.latencies[first:last], errors)


def run_reads(read: Callable[[str], object], seconds: float, warm_up: float) -> None:
    """Read one row after the other on this thread, and print what `Loop.run` prints."""
    _read_for(warm_up, read)
    reply("begin")
    latencies = _read_for(seconds, read)
    reply("end")
    _reply_result(len(latencies), sum(latencies), latencies[:: len(latencies) // KEYS + 1], Counter())


def _read_for(seconds: float, read: Callable[[str], object]) -> list[float]:
    """Return how long each read took, including the loop around it."""
    latencies: list[float] = []
    begun = time.perf_counter()
    end = begun + seconds
    while begun < end:
        value = read(NAMES[len(latencies) % KEYS])
        assert value == VALUE
        now = time.perf_counter()
        latencies.append(now - begun)
        begun = now
    return latencies


def _reply_result(calls: int, seconds: float, latencies: list[float], errors: Counter[str]) -> None:
    microseconds = Counter(float(f"{latency * 1e6:.3g}") for latency in latencies)
    reply({"checks": calls, "seconds": seconds, "microseconds": [*microseconds.items()], "errors": errors})


def reply(value: object) -> None:
    """Answer the parent process."""
    print(json.dumps(value, default=str), flush=True)
