"""Gives an overloaded node only as many checks as it decides in time. This module does no input or output.

Without a limit, such a node would work only on checks whose answers were sent long ago, and would go on with them after
the overload. So checks wait here, where they cost nothing once they are overdue. The newest goes first, because it has
the most time left.
"""

from __future__ import annotations

import math
from typing import Final, Generic, TypeVar

T = TypeVar("T")

LEAST_CHECKS: Final = 16
"""An overloaded node gets this many checks at once at first, and the limit never falls below that."""
CALM_SECONDS: Final = 10.0
"""The overload is over when no check has been overdue for this long."""


class CheckAdmission(Generic[T]):
    """Holds the checks that wait for an overloaded node. Only the server's thread uses it."""

    def __init__(self, timely_seconds: float) -> None:
        """The limit rises with each check that the node decides within `timely_seconds`, and falls with each other."""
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
        """Take out and return the waiting checks for which the node has room."""
        room = min(len(self.waiting), self._limit - len(self._admitted_at))
        admitted = [self.waiting.popitem()[0] for _ in range(room)]
        self._admitted_at.update(dict.fromkeys(admitted, now))
        return admitted

    def note_overdue(self, check: T, now: float) -> None:
        """Note that a check was answered without the node. If it is admitted, it still takes up its room."""
        self._overdue_at = now
        if check in self.waiting:
            del self.waiting[check]
        elif now - self._admitted_at.get(check, -math.inf) > self._timely_seconds:
            self._limit = LEAST_CHECKS

    def note_decided(self, check: T, now: float) -> None:
        """Note that the node has finished with a check."""
        admitted_at = self._admitted_at.pop(check, None)
        if admitted_at is None:
            return
        if now - admitted_at > self._timely_seconds:
            self._limit = max(LEAST_CHECKS, self._limit - 1)
        elif self.waiting:
            self._limit += 1
