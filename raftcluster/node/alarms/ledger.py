"""The ledger of announced alarms.

Members merge their ledgers by gossip over their links, so the ledger needs neither a quorum nor disk space. This module
does no I/O.
"""

import zlib
from collections.abc import Iterable
from typing import NamedTuple

from raftcluster.codec import pack
from raftcluster.consensus.messages import LedgerRow
from raftcluster.internal import limits
from raftcluster.node.alarms.alarm import ClusterAlarm, Key


class AlarmChange(NamedTuple):
    """A record that an alarm was raised or cleared. Changes to the same alarm sort in chronological order."""

    number: int
    """Lamport timestamp: greater than that of every change, to any alarm, that the announcing node had seen."""
    is_raised: bool
    """True if the alarm was raised, False if it was cleared."""
    is_published: bool
    """Whether the notification about this change has been committed."""
    alarm: ClusterAlarm

    @property
    def message(self) -> str:
        """The line that tells the operator about this change."""
        if self.is_raised:
            return str(self.alarm)
        return f"{self.alarm.title} has ended; it was: {self.alarm.text}"

    def to_value(self) -> LedgerRow:
        """Return the change as a row of a message or of the file."""
        return self.number, self.is_raised, self.is_published, self.alarm

    @classmethod
    def from_value(cls, row: LedgerRow) -> AlarmChange:
        """Create a change from the result of `to_value`."""
        number, is_raised, is_published, alarm = row
        return cls(number, is_raised, is_published, ClusterAlarm(*alarm))


class AlarmLedger:
    """The latest change of each alarm. Ledgers that have merged the same changes, in any order, are equal."""

    def __init__(self) -> None:
        self.changes: dict[Key, AlarmChange] = {}
        """The latest change of each alarm by key, oldest first."""
        self.digest = 0
        """A checksum of all changes, which members use to compare their ledgers."""

    def merge(self, changes: Iterable[AlarmChange]) -> None:
        """Merge `changes` into the ledger, keeping the latest change of each alarm.

        If there are more than `limits.ALARMS` alarms, the excess is dropped, starting with the oldest cleared ones.
        """
        oldest_first = sorted([*self.changes.values(), *changes])
        latest = {each.alarm.key: each for each in oldest_first}
        ended_first = sorted(latest.values(), key=lambda each: (each.is_raised, each))
        kept = ended_first[-limits.ALARMS :]
        self.changes = {each.alarm.key: each for each in sorted(kept)}
        self.digest = zlib.crc32(pack(self.to_value())) if kept else 0

    def add(self, alarm: ClusterAlarm, *, is_raised: bool) -> AlarmChange:
        """Record that an alarm was raised or cleared, and return the change."""
        number = 1 + max((each.number for each in self.changes.values()), default=0)
        change = AlarmChange(number, is_raised, is_published=False, alarm=alarm)
        self.merge([change])
        return change

    def raised(self) -> dict[Key, ClusterAlarm]:
        """Return the alarms that were announced as raised and not yet as cleared."""
        return {key: each.alarm for key, each in self.changes.items() if each.is_raised}

    def to_value(self) -> list[LedgerRow]:
        """Return the changes as rows, for messages and for the file."""
        return [each.to_value() for each in self.changes.values()]
