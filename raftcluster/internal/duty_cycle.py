"""Keeps long work to a share of the time, so that the node's calls, such as checks of mail, go first.

The work is done in steps, and each step earns a rest. With a share of 1/4, a step of 10 ms is followed by a rest of
30 ms. So the work slows down by itself on a slow or busy host.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_LONGEST_REST_SECONDS: Final = 1.0
"""No rest of a `DutyCycle` is longer than this, because callers wait for its steps."""


def rest_after(step_seconds: float, share: float, longest: float = math.inf) -> float:
    """Return the seconds of rest that keep a step to this share of the time, but at most `longest`."""
    return min(step_seconds / share - step_seconds, longest)


class DutyCycle:
    """Gives the steps of several threads one share together. Any thread but the tick thread may use it."""

    def __init__(self, share: float, clock: Callable[[], float]) -> None:
        """All steps together may take this `share` of the time. `clock` measures what a step costs."""
        self._share = share
        self._clock = clock
        self._lock = threading.Lock()
        self._rest_until = 0.0

    @contextmanager
    def step(self) -> Iterator[None]:
        """Run the block when the previous step and its rest are over."""
        with self._lock:
            time.sleep(max(0.0, self._rest_until - time.monotonic()))
            begun = self._clock()
            yield
            rest = rest_after(self._clock() - begun, self._share, _LONGEST_REST_SECONDS)
            self._rest_until = time.monotonic() + rest

    def skip_rest(self) -> None:
        """Let the next step begin at once."""
        self._rest_until = 0.0
