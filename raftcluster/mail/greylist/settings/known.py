"""The node's cached copy of the settings, which its checks use.

A check must not wait for a read of the settings, so the node keeps them in memory. Each command carries their revision,
and the state machine answers a command with an older revision by returning the current settings. Exempt mail sends no
command, so the settings are also reread if no answer has confirmed them for a second.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.internal.waiting import steps
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.brief_reads import BriefReads
from raftcluster.mail.greylist.machine import aliases
from raftcluster.mail.greylist.machine.machine import NAME, read_former_widths, read_settings
from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE

FRESH_SECONDS: Final = 1.0
"""How long settings stay fresh after being read or confirmed. Stale settings are reread before the next check."""
UNKNOWN: Final = SettingsRevision(0, {})
"""Sentinel returned until the cluster's settings have been read. No verdict may be based on it."""


class KnownSettings:
    """Cache of the newest settings that this node has seen. May be called from any thread."""

    def __init__(self, host: Host, gate: FeatureGate, brief_reads: BriefReads, has_data: Callable[[], bool]) -> None:
        self.has_data = has_data
        """Returns whether the node has received the cluster's data."""
        self._host = host
        self._gate = gate
        self._brief_reads = brief_reads
        # By `time.monotonic()`.
        self._stale_at = 0.0
        self.known: SettingsRevision | None = None
        """The newest settings, or None until they are first read."""
        host.on_apply("cluster", self._on_cluster_changed)

    def fresh(self) -> SettingsRevision:
        """Return the settings for a check, rereading them if they are stale.

        A reread waits only briefly for the tick thread. The very first read waits for the normal call timeout.
        """
        if self.known is None:
            return self.refresh()
        return self.refresh(is_brief=True) if time.monotonic() > self._stale_at else self.known

    @property
    def due(self) -> bool:
        """Whether `fresh` would have to read the tables."""
        return self.known is None or time.monotonic() > self._stale_at

    @steps.stepwise
    async def read(self, consistency: Consistency, deadline: float = limits.CALL_SECONDS) -> SettingsRevision:
        """Read the settings from the tables. Raises one of `CANNOT_DECIDE` on failure."""
        return await steps.query(
            self._host,
            NAME,
            lambda tables, _: self._complete(read_settings(tables), tables),
            consistency=consistency,
            deadline=deadline,
        )

    def refresh(self, *, is_brief: bool = False) -> SettingsRevision:
        """Read the settings from this node's tables. If that fails, return the last known ones, or `UNKNOWN`."""
        if not self.has_data():
            return UNKNOWN
        self._stale_at = time.monotonic() + FRESH_SECONDS
        try:
            return self._brief_reads.run(partial(self.read, "local")) if is_brief else self.read("local")
        except CANNOT_DECIDE:
            return self.known or UNKNOWN

    @steps.stepwise
    async def reread(self) -> None:
        """Make sure that the next check has the settings that this node has just committed."""
        self._stale_at = 0.0
        with suppress(*CANNOT_DECIDE):  # The change is committed regardless.
            self.confirm(await steps.call(self.read, "local"))

    def confirm(self, current: SettingsRevision) -> None:
        """Record that the cluster just decided a check under these settings, which shows that they are current."""
        if current is self.known:
            self._stale_at = time.monotonic() + FRESH_SECONDS

    def adopt(self, revision: int, changes: Mapping[str, Value]) -> SettingsRevision:
        """Adopt the settings that the state machine returned for a check with an outdated revision, and return them."""
        if (known := self.known) is not None and known.revision == revision:
            return known
        current = SettingsRevision(revision, changes)
        try:
            return self._host.query(NAME, lambda tables, _: self._complete(current, tables))
        except CANNOT_DECIDE:
            return current

    def _complete(self, current: SettingsRevision, tables: ReadTables) -> SettingsRevision:
        """Return a copy of the settings with `has_aliases` and `former_widths` filled in. Runs on the tick thread.

        The copy becomes `known`, unless the known settings are newer, or the node has no data yet.
        """
        known = self.known
        has_aliases = self._gate.is_enabled(aliases.FEATURE)
        if known is not None and (known.revision, known.has_aliases) == (current.revision, has_aliases):
            return known
        current = SettingsRevision(current.revision, current.changes)
        current.has_aliases = has_aliases
        current.former_widths = read_former_widths(tables, current.settings)
        if self.has_data() and (known is None or known.revision <= current.revision):
            self.known = current
        return current

    def _on_cluster_changed(self, index: int) -> None:
        if self.known is not None and not self.known.has_aliases:
            self.refresh()  # This runs on the tick thread, so the read does not wait.
