"""Keeps the searches of the help desk to a share of the time, so that checks of mail go first."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_LONGEST_REST_SECONDS: Final = 1.0


class Turns:
    """Lets one step of a search run at a time, with a rest behind it. Any thread but the tick thread may use it."""

    def __init__(self, share: float, clock: Callable[[], float]) -> None:
        """All steps together may take this `share` of the time. `clock` measures what a step costs."""
        self._share = share
        self._clock = clock
        self._lock = threading.Lock()
        self._rest_until = 0.0

    @contextmanager
    def take(self) -> Iterator[None]:
        """Run the block when the rest that the step before has earned is over."""
        with self._lock:
            time.sleep(max(0.0, self._rest_until - time.monotonic()))
            begun = self._clock()
            yield
            rest = (self._clock() - begun) * (1 / self._share - 1)
            self._rest_until = time.monotonic() + min(rest, _LONGEST_REST_SECONDS)

    def skip_rest(self) -> None:
        """Let the next step begin at once."""
        self._rest_until = 0.0
