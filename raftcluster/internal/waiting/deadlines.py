"""The deadline of a call that consists of several requests and waits.

A node postpones requests while its host joins, leaves or is dismantled. That time does not count: a deadline is
suspended while one of its client's requests is postponed, and starts afresh when the next node has answered.
"""

import math
import time
from typing import Final
from weakref import WeakSet

_LEAST_SECONDS: Final = 0.001
"""The timeout of a request whose call has no time left, so that the node itself reports the cause."""


class Postponements:
    """The requests of one client that wait for a step of the node. Its connections keep this current. Thread-safe."""

    def __init__(self) -> None:
        self._waiting: WeakSet[object] = WeakSet()  # An interrupted caller abandons its request without notice.
        self._restart_seconds = 0.0
        self._answered_at = -math.inf

    def add(self, request: object, restart_seconds: float) -> None:
        """Record that a request waits for the next node, for up to `restart_seconds` beyond its own timeout."""
        self._restart_seconds = restart_seconds
        self._waiting.add(request)

    def note_answer(self, request: object) -> None:
        """Record that the next node has answered a postponed request, or that its greeting has settled the outcome."""
        self._answered_at = time.monotonic()
        self.discard(request)

    def discard(self, request: object) -> None:
        """Record that a request no longer waits."""
        self._waiting.discard(request)

    def clear(self) -> None:
        """Forget the waiting requests. In a forked child, they are those of the parent."""
        self._waiting.clear()

    def end_of(self, began: float, seconds: float) -> float:
        """Return the monotonic time at which a deadline of `seconds` ends, as far as is known now."""
        if self._waiting:
            return latest_end(began, seconds, self._restart_seconds)
        return max(began, self._answered_at) + seconds


NO_POSTPONEMENTS: Final = Postponements()
"""For calls in the node's own process, which are never postponed."""


def latest_end(began: float, seconds: float, restart_seconds: float) -> float:
    """Return the time at which a deadline ends if the call first waits for a step as long as it may."""
    return began + seconds + restart_seconds + seconds


class Deadline:
    """The time that a call has, from now on. Its end can move in both directions, so a waiter must ask again."""

    __slots__ = ("_began", "_postponements", "seconds")

    def __init__(self, seconds: float, postponements: Postponements = NO_POSTPONEMENTS) -> None:
        self.seconds = seconds
        self._postponements = postponements
        self._began = time.monotonic()

    @property
    def end(self) -> float:
        """The monotonic time at which the call is out of time."""
        return self._postponements.end_of(self._began, self.seconds)

    @property
    def has_passed(self) -> bool:
        """True if the call is out of time."""
        return time.monotonic() >= self.end

    def extension(self) -> float:
        """Return the seconds by which a step has moved the end."""
        return self.end - (self._began + self.seconds) if math.isfinite(self.seconds) else 0.0

    def left(self) -> float:
        """Return the timeout for the call's next request or wait. It is always positive."""
        return max(min(self.end - time.monotonic(), self.seconds), _LEAST_SECONDS)
