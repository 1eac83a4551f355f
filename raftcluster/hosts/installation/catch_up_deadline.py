"""A progress-based timeout for members to catch up, which can take hours with large tables or a slow link."""

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

TRAILS: Final = 1_000
"""Maximum lag, in log entries, at which a member counts as caught up. Nonzero because clients keep writing."""
REPORT_SECONDS: Final = 30.0
"""Minimum interval between progress reports to the operator."""


class CatchUpDeadline:
    """A deadline that resets whenever a snapshot transfer makes progress or a member's replication lag shrinks."""

    def __init__(self, seconds: float, say: Callable[[str, str], None]) -> None:
        """Create a deadline that passes after `seconds` without progress.

        `say` is called with a member's name and a progress message.
        """
        self._seconds = seconds
        self._say = say
        self._advanced_at = time.monotonic()
        self._reported_at = time.monotonic()
        # Bytes of each snapshot transfer at the last poll, by (receiver name, step).
        self._copied: dict[tuple[str, str], int] = {}
        # Each member's smallest lag, in entries, since its last snapshot transfer.
        self._min_lag: dict[str, int] = {}

    def has_passed(self, statuses: Iterable[Mapping[str, Any]]) -> bool:
        """Record any progress shown in the latest node `statuses`, and return whether the deadline has passed."""
        for status in statuses:
            self._track_transfers(status)
            self._track_lags(status)
        return time.monotonic() - self._advanced_at > self._seconds

    def _track_transfers(self, status: Mapping[str, Any]) -> None:
        for copy in status.get("copies", ()):
            name = copy["member"] if copy["step"] == "sending" else status["name"]
            if copy["bytes"] > self._copied.get((name, copy["step"]), 0):
                self._min_lag.pop(name, None)
                self._record_progress(
                    name, f"is receiving a copy of the tables: {copy['step']}, {copy['bytes'] >> 20} MiB so far"
                )
            self._copied[name, copy["step"]] = copy["bytes"]

    def _track_lags(self, status: Mapping[str, Any]) -> None:
        for row in status["members"]:
            lag = row["trails_by"] or 0
            if TRAILS < lag < self._min_lag.get(row["name"], lag + 1):
                self._min_lag[row["name"]] = lag
                self._record_progress(row["name"], f"is catching up: it trails by {lag} entries")

    def _record_progress(self, name: str, text: str) -> None:
        self._advanced_at = time.monotonic()
        if self._advanced_at - self._reported_at >= REPORT_SECONDS:
            self._reported_at = self._advanced_at
            self._say(name, text)
