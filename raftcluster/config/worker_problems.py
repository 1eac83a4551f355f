"""Keeps the errors of the functions that a node's workers gave to `config.apply`, and how far they have got.

A worker repeats its error after each attempt. So the error of a worker that has ended is forgotten after a while, and a
restarted node learns of it again.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, NamedTuple

from raftcluster.config.reconciler import PROBLEM_LENGTH, RETRY_MOST_SECONDS

KEPT_SECONDS: Final = 3 * RETRY_MOST_SECONDS
KEPT_WORKERS: Final = 64
"""The errors of this many workers are kept. The oldest one makes room for a new one."""


class _Problem(NamedTuple):
    text: str
    until: float
    applied: int | None


class WorkerProblems:
    """Has the latest error of each worker. Times are seconds of a monotonic clock. Any thread may call it."""

    def __init__(self, on_progress: Callable[[], None] = lambda: None) -> None:
        """`on_progress` is called whenever a worker has named its revision."""
        self._on_progress = on_progress
        self._newest_applied = 0
        self._lock = threading.Lock()
        self._problems: dict[str, _Problem] = {}

    def note(self, now: float, worker: str, text: str, applied: int | None = None) -> None:
        """Replace the error of a worker that has `applied` this revision. An empty text says that it has no error."""
        with self._lock:
            self._problems.pop(worker, None)
            if text:
                self._problems[worker] = _Problem(f"in a worker, {text}"[:PROBLEM_LENGTH], now + KEPT_SECONDS, applied)
            if len(self._problems) > KEPT_WORKERS:
                del self._problems[next(iter(self._problems))]
            self._newest_applied = max(self._newest_applied, applied or 0)
        if applied is not None:
            self._on_progress()

    def progress(self, now: float) -> tuple[int, str]:
        """Return the revision and the error of the failing worker that trails most, or else the newest revision.

        A worker without an error holds nothing back, because it may have ended.
        """
        with self._lock:
            present = [problem for problem in self._problems.values() if now < problem.until]
            failing = [(problem.applied, problem.text) for problem in present if problem.applied is not None]
            return min(failing, default=(self._newest_applied, ""))

    def texts(self, now: float) -> list[str]:
        """Return the present errors. One that several workers have appears once."""
        with self._lock:
            return sorted({each.text for each in self._problems.values() if now < each.until})
