"""The deadline of a wait for members to catch up. With large tables or a slow line, that may rightly take hours."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

TRAILS: Final = 1_000
"""A member that has caught up may trail by this many log entries, because clients go on writing."""
REPORT_SECONDS: Final = 30.0
"""The operator is told at this interval what the wait is for."""


class CatchUpDeadline:
    """A deadline that restarts whenever a copy of the tables grows, or a member gains on the leader."""

    def __init__(self, seconds: float, say: Callable[[str, str], None]) -> None:
        """Allow `seconds` without progress. `say` is called with a member's name and a text about its progress."""
        self._seconds = seconds
        self._say = say
        self._advanced_at = time.monotonic()
        self._reported_at = time.monotonic()
        self._copied: dict[tuple[str, str], int] = {}
        """The bytes of each copy at the last look, by the name of its receiver and by its step."""
        self._least_lag: dict[str, int] = {}
        """The fewest entries by which each member has trailed since its last copy."""

    def has_passed(self, statuses: Iterable[Mapping[str, Any]]) -> bool:
        """Look at the newest status of some nodes, and return True if nothing has advanced for too long."""
        for status in statuses:
            self._follow_copies(status)
            self._follow_lags(status)
        return time.monotonic() - self._advanced_at > self._seconds

    def _follow_copies(self, status: Mapping[str, Any]) -> None:
        for copy in status.get("copies", ()):  # Releases before 0.4 do not report them.
            name = copy["member"] if copy["step"] == "sending" else status["name"]
            if copy["bytes"] > self._copied.get((name, copy["step"]), 0):
                self._least_lag.pop(name, None)
                self._note_progress(
                    name, f"gets a copy of the tables: {copy['step']}, {copy['bytes'] >> 20} MiB so far"
                )
            self._copied[name, copy["step"]] = copy["bytes"]

    def _follow_lags(self, status: Mapping[str, Any]) -> None:
        for row in status["members"]:
            lag = row["trails_by"] or 0
            if TRAILS < lag < self._least_lag.get(row["name"], lag + 1):
                self._least_lag[row["name"]] = lag
                self._note_progress(row["name"], f"catches up: it trails by {lag} entries")

    def _note_progress(self, name: str, text: str) -> None:
        self._advanced_at = time.monotonic()
        if self._advanced_at - self._reported_at >= REPORT_SECONDS:
            self._reported_at = self._advanced_at
            self._say(name, text)
