"""Keeps the errors of the functions that a node's workers gave to `config.apply`, for the node's alarm.

A worker repeats its error after each attempt. So the error of a worker that has ended is forgotten after a while, and a
restarted node learns of it again.
"""

from __future__ import annotations

import threading
from typing import Final, NamedTuple

from raftcluster.config.reconciler import PROBLEM_LENGTH, RETRY_MOST_SECONDS

KEPT_SECONDS: Final = 3 * RETRY_MOST_SECONDS
KEPT_WORKERS: Final = 64
"""The errors of this many workers are kept. The oldest one makes room for a new one."""


class _Problem(NamedTuple):
    text: str
    until: float


class WorkerProblems:
    """Has the latest error of each worker. Times are seconds of a monotonic clock. Any thread may call it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._problems: dict[str, _Problem] = {}

    def note(self, now: float, worker: str, text: str) -> None:
        """Replace the error of a worker. An empty text says that it has none."""
        with self._lock:
            self._problems.pop(worker, None)
            if text:
                self._problems[worker] = _Problem(text[:PROBLEM_LENGTH], now + KEPT_SECONDS)
            if len(self._problems) > KEPT_WORKERS:
                del self._problems[next(iter(self._problems))]

    def texts(self, now: float) -> list[str]:
        """Return the present errors. One that several workers have appears once."""
        with self._lock:
            return sorted({f"in a worker, {each.text}" for each in self._problems.values() if now < each.until})
