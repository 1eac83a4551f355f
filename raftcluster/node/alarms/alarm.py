"""An alarm as operators see it. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from raftcluster.status import AlarmRow

CRITICAL: Final = frozenset(
    "no-quorum no-leader degraded alone storage certificate-expired forked tables-differ recovered".split()
)
"""Codes that mean that a node cannot decide with the cluster, or decides by other data. All others are warnings."""

Key = tuple[str, str]
"""(code, subject)"""


class ClusterAlarm(NamedTuple):
    """A condition that needs an operator. Its text may change while it lasts, its key does not."""

    code: str
    subject: str
    """The name of the member, the names at the ends of a link, or "" for the whole cluster."""
    text: str
    remedy: str = ""
    """Empty if the text has it."""

    @property
    def key(self) -> Key:
        """The identity of the alarm on all nodes."""
        return self.code, self.subject

    @property
    def level(self) -> str:
        """`warning` or `critical`."""
        return "critical" if self.code in CRITICAL else "warning"

    @property
    def title(self) -> str:
        """As in "member-down mx2"."""
        return f"{self.code} {self.subject}".strip()

    @property
    def urgency(self) -> tuple[bool, ClusterAlarm]:
        """The key that sorts the critical ones first."""
        return self.level != "critical", self

    def __str__(self) -> str:
        return f"{self.text} ({self.remedy})" if self.remedy else self.text

    def to_value(self) -> AlarmRow:
        """A row of `cluster_alarms` in the status."""
        return AlarmRow(code=self.code, subject=self.subject, text=self.text, remedy=self.remedy, level=self.level)
