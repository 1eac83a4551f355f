"""Keeps expiry going where mail brings too few log entries for it, as at an idle site after a large import."""

from __future__ import annotations

from typing import Final

from raftcluster.internal.background import Background
from raftcluster.internal.feature_gate import FeatureGate
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.machine import expiry, pace
from raftcluster.mail.greylist.machine.machine import NAME

OVERDUE_MS: Final = 90 * expiry.MINUTE_MS
"""Entries are added once a key has been due for this long. A small site needs none, since it has one every hour."""
POLL_INTERVAL: Final = 60.0
"""The node looks for such a key at this interval, in seconds."""
ENTRY_INTERVAL_MS: Final = pace.LONGEST_STEP_MS // 2
"""An entry is added if expiry has made no step for this long."""


class IdleExpiry(Background):
    """Proposes commands from when expiry is overdue until it has caught up. Each node has one."""

    def __init__(self, host: Host, gate: FeatureGate) -> None:
        super().__init__("expiry", first_pause=POLL_INTERVAL, postpone_seconds=POLL_INTERVAL)
        self._host = host
        self._gate = gate
        self._is_behind = False

    def _step(self) -> float:
        if self._host.query(NAME, self._needs_entry):
            self._host.propose(NAME, ["sweep"])
        return ENTRY_INTERVAL_MS / 1000 if self._is_behind else POLL_INTERVAL

    def _needs_entry(self, tables: ReadTables, time: int) -> bool:
        """Note whether expiry is behind. Return True if it is, and neither mail nor another node moves it on."""
        if self._gate.is_hidden("greylist rule", "paced"):
            return False
        due_at = time if self._is_behind else max(0, time - OVERDUE_MS)
        self._is_behind = expiry.has_due(tables, due_at)
        return self._is_behind and pace.since_last_step(tables, pace.EXPIRED_AT, time) >= ENTRY_INTERVAL_MS
