"""Drives expiry when mail produces too few log entries to do so, as at an idle site after a large import."""

from typing import Final

from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.host import Host
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.machine import expiry, pace
from raftcluster.mail.greylist.machine.machine import NAME

OVERDUE_MS: Final = 90 * expiry.MINUTE_MS
"""How long a key must be overdue before this task adds log entries to drive expiry.

A small site writes an entry every hour anyway, so it needs no additional ones.
"""
POLL_INTERVAL: Final = 60.0
"""Seconds between polls for overdue keys."""
ENTRY_INTERVAL_MS: Final = pace.LONGEST_STEP_MS // 2
"""While expiry is behind, how long it may go without progress before this task proposes a `sweep` command."""


class IdleExpiry(Occasional):
    """Background task on each node. Once expiry is overdue, it proposes commands until expiry has caught up."""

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
        """Return True if expiry is behind, and neither mail nor another node is advancing it.

        Also updates `_is_behind`.
        """
        if self._gate.is_hidden("greylist rule", "paced"):
            return False
        due_at = time if self._is_behind else max(0, time - OVERDUE_MS)
        self._is_behind = expiry.has_due(tables, due_at)
        return self._is_behind and pace.since_last_step(tables, pace.EXPIRED_AT, time) >= ENTRY_INTERVAL_MS
