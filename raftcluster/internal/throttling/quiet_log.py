"""Rate-limited logging for problems that may recur with every request or attempt, such as a full disk."""

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Hashable
from typing import Final

QUIET_SECONDS: Final = 60.0
"""Default for the minimum interval between log lines about the same kind of problem."""
_MAX_KINDS: Final = 1_024
"""Maximum number of kinds that a log tracks. If kinds name peers, unauthenticated ones could create any number."""


class QuietLog:
    """Logs each kind of problem at most once per interval, and counts the suppressed lines. Thread-safe."""

    def __init__(
        self, log: logging.Logger, clock: Callable[[], float] = time.monotonic, *, seconds: float = QUIET_SECONDS
    ) -> None:
        """`seconds` is the interval."""
        self._log = log
        self._clock = clock
        self._seconds = seconds
        self._lock = threading.RLock()  # Reentrant, because a signal handler may log too.
        # Ordered by the last occurrence of each kind, logged or not, so that the least recent one is forgotten first.
        self._logged_at: dict[Hashable, float] = {}
        self._suppressed: Counter[Hashable] = Counter()

    def warning(self, text: str, kind: Hashable = "") -> None:
        """Log `text` with the count of lines suppressed before it, unless the same `kind` was logged too recently."""
        suppressed = self.admit(kind)
        if suppressed is not None:
            self._log.warning("%s", f"{text} ({suppressed} more like this)" if suppressed else text)

    def admit(self, kind: Hashable) -> int | None:
        """Count a line that the caller wants to log.

        Returns None if the line must be suppressed, and otherwise the number of lines suppressed before it.
        """
        with self._lock:
            now = self._clock()
            logged_at = self._logged_at.pop(kind, None)
            if logged_at is not None and now - logged_at < self._seconds:
                self._logged_at[kind] = logged_at
                self._suppressed[kind] += 1
                return None
            self._logged_at[kind] = now
            if len(self._logged_at) > _MAX_KINDS:
                least_recent = next(iter(self._logged_at))
                del self._logged_at[least_recent]
                del self._suppressed[least_recent]
            return self._suppressed.pop(kind, 0)
