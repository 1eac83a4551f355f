"""The discrete-event scheduler: virtual time, the event queue, and the seeded random generator."""

import zlib
from collections import Counter
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Final

READ_SECONDS: Final = 1e-6  # a reading of the clock takes a moment, so that two readings are never equal

Event = Callable[[], None]


class Scheduler:
    """The only source of time and randomness. Two runs of one seed are identical, in any process.

    Invariant: `time` never decreases. Simultaneous events run in the order in which they were scheduled.
    """

    def __init__(self, seed: str, story: Callable[[str], None] | None = None) -> None:
        self.random = Random(seed)
        self.time = 100.0
        self.read_seconds = READ_SECONDS
        """The time that reading the clock takes. A larger value simulates a slow processor."""
        self.rate, self.offset = 1.0, 0.0
        """The rate and offset of the running process's clock, relative to true time."""
        self.counts: Counter[str] = Counter()
        self.fingerprint = 0
        """A checksum of all delivered messages. Identical runs have the same fingerprint."""
        self._story = story
        self._events: list[tuple[float, int, Event]] = []
        self._scheduled = 0

    def monotonic(self) -> float:
        """The monotonic clock of the running process, in seconds."""
        self.time += self.read_seconds
        return self.time * self.rate + self.offset

    def at(self, time: float, event: Event) -> None:
        """Schedule `event` at `time`."""
        self._scheduled += 1
        heappush(self._events, (time, self._scheduled, event))

    def after(self, seconds: float, event: Event) -> None:
        """Schedule `event` for `seconds` from now."""
        self.at(self.time + seconds, event)

    def run(self, until: float, stop: Callable[[], bool]) -> None:
        """Run events up to the time `until`, or until `stop` returns True."""
        events = self._events
        while events and events[0][0] <= until and not stop():
            time, _, event = heappop(events)
            self.time = max(self.time, time)
            event()
        if not stop():
            self.time = max(self.time, until)

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < probability

    def record_delivery(self, payload: bytes) -> None:
        """Add a delivered message to the fingerprint."""
        self.fingerprint = zlib.crc32(payload, self.fingerprint)

    def trace(self, who: str, text: str) -> None:
        """Write one line of the trace that `--story` prints."""
        if self._story is not None:
            self._story(f"{self.time - 100:8.3f} {who:>4} {text}")
