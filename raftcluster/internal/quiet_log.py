"""Logs a trouble that may come again with every request or attempt, such as a full disk, without flooding the log."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

QUIET_SECONDS: Final = 60.0
"""After a line about a trouble, the next one is logged this much later at the earliest."""


class QuietLog:
    """Logs each kind of trouble at most once in `QUIET_SECONDS`, and counts the rest. Any thread may use it."""

    def __init__(self, log: logging.Logger, clock: Callable[[], float] = time.monotonic) -> None:
        self._log = log
        self._clock = clock
        self._lock = threading.RLock()  # A signal's handler may log, too.
        self._logged_at: dict[str, float] = {}
        self._left_out: Counter[str] = Counter()

    def warning(self, text: str, kind: str = "") -> None:
        """Log `text` with the number of lines that were left out before it, unless the last of its kind is too recent.

        Each `kind` is remembered for good, so it must be one of a fixed set.
        """
        with self._lock:
            now = self._clock()
            if kind in self._logged_at and now - self._logged_at[kind] < QUIET_SECONDS:
                self._left_out[kind] += 1
                return
            self._logged_at[kind] = now
            left_out = self._left_out.pop(kind, 0)
        self._log.warning("%s", f"{text} ({left_out} more like this)" if left_out else text)
