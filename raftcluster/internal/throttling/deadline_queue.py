"""Admission control for work with deadlines, such as the checks of a node or a worker. This module reads no clock.

1. Only a limited amount of work is in flight. The rest waits here, where it costs nothing once it has expired.
2. Of the work that still has ample time, the most urgent starts first. With equal timeouts, that is the oldest.
3. Work that is running out of time gets only the room that is left, newest first. A plain FIFO queue would start
   everything just before its deadline under sustained overload, and finish nothing in time.
4. The limit follows the amount of work that finishes in time, by Little's law. It falls only while work is waiting.
"""

from bisect import bisect_left, insort
from operator import attrgetter
from typing import Final

MAX_IN_FLIGHT: Final = 4_096
"""Initial and maximum limit on the size of the work in flight. The last ticket to start may exceed the limit."""
MIN_IN_FLIGHT: Final = 256
"""Minimum limit on the size of the work in flight."""
MAX_WAITING: Final = 262_144
"""Maximum total size of the waiting work."""
AMPLE_SECONDS: Final = 1.0
"""Work has ample time while this much is left, or half of its timeout."""
TARGET_SHARE: Final = 0.6
"""Latency target, as a share of the time that work has left when it starts, or of its ample time if that is more."""
LAST_START_SECONDS: Final = 0.25
"""Work with less time left than this starts only if recent work was fast enough."""

_AMPLE_UNTIL: Final = attrgetter("ample_until")


def is_worth_starting(seconds_left: float, latency: float) -> bool:
    """Return True if work that has waited may still finish in time, given the latency of the work before it."""
    return seconds_left > min(2 * latency, LAST_START_SECONDS)


class Ticket[T]:
    """A piece of work that is due by the time `end`. `size` is the unfinished part, such as a number of checks."""

    __slots__ = ("ample_until", "end", "position", "size", "started_at", "work")

    def __init__(self, work: T, size: int, end: float) -> None:
        self.work = work
        self.size = size
        self.end = end
        self.ample_until = end
        self.started_at = 0.0
        self.position = 0
        """The size of the work in flight when this ticket started, including itself."""


class DeadlineQueue[T]:
    """The waiting tickets, and the count of the work in flight. Not thread-safe."""

    def __init__(self) -> None:
        self.in_flight = 0
        self.waiting = 0
        """The total size of the waiting tickets."""
        self._limit: float = MAX_IN_FLIGHT
        self._latency = 0.0
        # Sorted by `ample_until`, and then by arrival.
        self._tickets: list[Ticket[T]] = []

    def try_start(self, ticket: Ticket[T], now: float) -> bool:
        """Count a new ticket as in flight and return True, unless it has to wait."""
        if self._tickets or self.in_flight >= self._limit:
            return False
        self._start(ticket, now)
        return True

    def enqueue(self, ticket: Ticket[T], now: float) -> bool:
        """Let a ticket wait. Return False if the queue is full."""
        if self.waiting + ticket.size > MAX_WAITING:
            return False
        # Rounded, so that floating-point errors do not reorder tickets with the same deadline.
        ticket.ample_until = round(ticket.end - min(AMPLE_SECONDS, (ticket.end - now) / 2), 3)
        insort(self._tickets, ticket, key=_AMPLE_UNTIL)
        self.waiting += ticket.size
        return True

    def admit(self, now: float) -> list[Ticket[T]]:
        """Dequeue and return the tickets for which there is room. They now count as in flight."""
        tickets = self._tickets
        first = stop = bisect_left(tickets, now, key=_AMPLE_UNTIL)
        while self.in_flight < self._limit:
            if stop < len(tickets):
                self._start(tickets[stop], now)
                stop += 1
            elif first and is_worth_starting(tickets[first - 1].end - now, self._latency):
                first -= 1
                self._start(tickets[first], now)
            else:
                break
        admitted = tickets[first:stop]
        del tickets[first:stop]
        self.waiting -= sum(ticket.size for ticket in admitted)
        return admitted

    def admit_all(self, now: float) -> list[Ticket[T]]:
        """Like `admit`, but regardless of the limit."""
        admitted, self._tickets = self._tickets, []
        self.waiting = 0
        for ticket in admitted:
            self._start(ticket, now)
        return admitted

    def release(self, ticket: Ticket[T], size: int, now: float) -> None:
        """Record that this much of a started ticket has finished, successfully or not."""
        size = min(size, ticket.size)
        ticket.size -= size
        self.in_flight -= size
        self._latency = now - ticket.started_at
        target = (ticket.end - min(ticket.started_at, ticket.ample_until)) * TARGET_SHARE
        fitting = ticket.position * target / self._latency if self._latency > 0 else MAX_IN_FLIGHT
        if self._latency <= target:
            self._limit = min(MAX_IN_FLIGHT, max(self._limit, fitting))
        elif self._tickets:
            self._limit = max(MIN_IN_FLIGHT, min(self._limit, fitting))

    def expire(self, now: float) -> list[Ticket[T]]:
        """Dequeue and return the waiting tickets whose time is up."""
        pressed = self._tickets[: bisect_left(self._tickets, now, key=_AMPLE_UNTIL)]
        expired = [ticket for ticket in pressed if ticket.end <= now]
        self._tickets[: len(pressed)] = [ticket for ticket in pressed if ticket.end > now]
        self.waiting -= sum(ticket.size for ticket in expired)
        return expired

    def _start(self, ticket: Ticket[T], now: float) -> None:
        ticket.started_at = now
        self.in_flight += ticket.size
        ticket.position = self.in_flight
