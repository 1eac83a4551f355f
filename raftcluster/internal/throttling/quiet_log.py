"""Rate-limited logging for problems that may recur with every request or attempt, such as a full disk."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

QUIET_SECONDS: Final = 60.0
"""Minimum interval between log lines about the same kind of problem."""


class QuietLog:
    """Logs each kind of problem at most once per `QUIET_SECONDS`, and counts the suppressed lines. Thread-safe."""

    def __init__(self, log: logging.Logger, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._lock = threading.RLock()  # Reentrant, because a signal handler may log too.
        self._logged_at: dict[str, float] = {}
        self._suppressed: Counter[str] = Counter()

    def warning(self, text: str, kind: str = "") -> None:
        """Log `text` with the count of lines suppressed before it, unless the same `kind` was logged too recently.

        Each `kind` is remembered forever, so it must come from a fixed set.
        """
        with self._lock:
            now = self._clock()
            if kind in self._logged_at and now - self._logged_at[kind] < QUIET_SECONDS:
                self._suppressed[kind] += 1
                return
            self._logged_at[kind] = now
            suppressed = self._suppressed.pop(kind, 0)
        self._log.warning("%s", f"{text} ({suppressed} more like this)" if suppressed else text)
