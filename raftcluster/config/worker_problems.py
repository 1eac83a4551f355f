"""Tracking of the errors and progress of the `config.apply` callbacks in a node's workers, and of `config.load`.

A worker reports its error again after each attempt, so a restarted node learns of the current errors. An error that is
not repeated, for example because its worker has exited, expires after `KEPT_SECONDS`.
"""

import threading
from collections.abc import Callable
from typing import Final, NamedTuple

from raftcluster.config.reconciler import PROBLEM_LENGTH, RETRY_MOST_SECONDS

KEPT_SECONDS: Final = 3 * RETRY_MOST_SECONDS
KEPT_WORKERS: Final = 64
"""Maximum number of workers whose errors are kept. On overflow, the oldest error is dropped."""


class _Problem(NamedTuple):
    text: str
    until: float
    applied: int | None


class WorkerProblems:
    """The latest error of each worker. Times are in seconds on a monotonic clock. Thread-safe."""

    def __init__(self, on_progress: Callable[[], None]) -> None:
        """Create an empty record. `on_progress` is called whenever a worker reports its revision."""
        self._on_progress = on_progress
        self._newest_applied = 0
        self._lock = threading.Lock()
        self._problems: dict[str, _Problem] = {}

    def note(
        self, now: float, worker: str, text: str, applied: int | None = None, *, process: str = "a worker"
    ) -> None:
        """Record a worker's current error, or "" for none, and the revision that it has `applied`."""
        with self._lock:
            self._problems.pop(worker, None)
            if text:
                self._problems[worker] = _Problem(f"in {process}, {text}"[:PROBLEM_LENGTH], now + KEPT_SECONDS, applied)
            if len(self._problems) > KEPT_WORKERS:
                del self._problems[next(iter(self._problems))]
            self._newest_applied = max(self._newest_applied, applied or 0)
        if applied is not None:
            self._on_progress()

    def progress(self, now: float) -> tuple[int, str]:
        """Return the revision and error of the failing worker that lags furthest behind.

        If no worker is failing, return the newest revision that any worker has applied, and "". A worker without an
        error does not hold the revision back, because it may have exited.
        """
        with self._lock:
            present = [problem for problem in self._problems.values() if now < problem.until]
            failing = [(problem.applied, problem.text) for problem in present if problem.applied is not None]
            return min(failing, default=(self._newest_applied, ""))

    def texts(self, now: float) -> list[str]:
        """Return the current error messages, without duplicates."""
        with self._lock:
            return sorted({each.text for each in self._problems.values() if now < each.until})
