"""Throttling for background work, so that it leaves time for the node's calls, such as greylist checks.

The work runs in steps, with a pause after each in proportion to its cost: with a share of 1/4, a 10 ms step is followed
by a 30 ms pause. It therefore backs off automatically on a slow or busy host.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_MAX_PAUSE_SECONDS: Final = 1.0
"""Cap on a `DutyCycle`'s pause, because callers block on `DutyCycle.step`."""


def rest_after(step_seconds: float, share: float, longest: float = math.inf) -> float:
    """Return how long to pause after a step so that it uses only `share` of the time, capped at `longest`."""
    return min(step_seconds / share - step_seconds, longest)


class DutyCycle:
    """A time budget shared by several threads. Thread-safe, but it sleeps, so never use it on the tick thread."""

    def __init__(self, share: float, clock: Callable[[], float]) -> None:
        """Create a budget that aims to limit all steps together to `share` of the time. `clock` measures their cost."""
        self._share = share
        self._clock = clock
        self._lock = threading.Lock()
        self._paused_until = 0.0

    @contextmanager
    def step(self) -> Iterator[None]:
        """Run the block once the previous step and its pause are over."""
        with self._lock:
            time.sleep(max(0.0, self._paused_until - time.monotonic()))
            started = self._clock()
            yield
            pause = rest_after(self._clock() - started, self._share, _MAX_PAUSE_SECONDS)
            self._paused_until = time.monotonic() + pause

    def skip_rest(self) -> None:
        """Let the next step start immediately."""
        self._paused_until = 0.0
