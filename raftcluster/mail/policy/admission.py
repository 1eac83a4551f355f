"""Admission control: gives an overloaded node only as many checks as it can decide in time. This module does no I/O.

Without a limit, such a node would work only on checks that timed out and got the fallback answer long ago. It would
still be working through them after the overload. Checks therefore wait here, where they cost nothing once they are
overdue. The queue is LIFO, because the newest check has the most time left.
"""

import math
from typing import Final

LEAST_CHECKS: Final = 16
"""Initial and minimum number of concurrent checks on an overloaded node."""
CALM_SECONDS: Final = 10.0
"""Time in seconds without an overdue check after which the node no longer counts as overloaded."""


class CheckAdmission[T]:
    """The queue and adaptive concurrency limit for checks on an overloaded node. Used only by the server's thread."""

    def __init__(self, timely_seconds: float) -> None:
        """Adapt the concurrency limit to the latency target `timely_seconds`.

        A check that meets the target raises the limit if others are waiting. A slower one lowers it, down to
        `LEAST_CHECKS`.
        """
        self._timely_seconds = timely_seconds
        self._limit = LEAST_CHECKS
        self._overdue_at = -math.inf
        self.waiting: dict[T, None] = {}
        """The checks that are not admitted yet, oldest first."""
        self._admitted_at: dict[T, float] = {}

    def is_overloaded(self, now: float) -> bool:
        """Return True if new checks must be put into `waiting`."""
        return now - self._overdue_at < CALM_SECONDS

    def admit(self, now: float) -> list[T]:
        """Dequeue and return the waiting checks for which the node has capacity."""
        room = min(len(self.waiting), self._limit - len(self._admitted_at))
        admitted = [self.waiting.popitem()[0] for _ in range(room)]
        self._admitted_at.update(dict.fromkeys(admitted, now))
        return admitted

    def note_overdue(self, check: T, now: float) -> None:
        """Record that a check timed out and got the fallback answer. If it was admitted, it keeps its slot."""
        self._overdue_at = now
        if check in self.waiting:
            del self.waiting[check]
        elif now - self._admitted_at.get(check, -math.inf) > self._timely_seconds:
            self._limit = LEAST_CHECKS

    def note_decided(self, check: T, now: float) -> None:
        """Record that the node has finished a check."""
        admitted_at = self._admitted_at.pop(check, None)
        if admitted_at is None:
            return
        if now - admitted_at > self._timely_seconds:
            self._limit = max(LEAST_CHECKS, self._limit - 1)
        elif self.waiting:
            self._limit += 1
