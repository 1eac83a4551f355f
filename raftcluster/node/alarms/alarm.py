"""An alarm as operators see it."""

from typing import Final, NamedTuple

from raftcluster.node.alarms.catalogue import kind_of
from raftcluster.status import AlarmRow

Key = tuple[str, str]
"""The code and the subject, which together identify an alarm."""
BETWEEN_SIDES: Final = " and "
"""Joins the two sides in the subject of an alarm. Members exchange only the joined text, so it cannot change."""


class ClusterAlarm(NamedTuple):
    """A condition that needs an operator. Its text may change while the alarm is active, but its key does not."""

    code: str
    """The kind of condition, such as `member-down`."""
    subject: str
    """The name of a member, the names at the two ends of a link, or "" for the whole cluster."""
    text: str
    """A description of the problem."""
    remedy: str = ""
    """What to do about the problem. Empty if `text` or another alarm already includes the remedy."""

    @property
    def key(self) -> Key:
        """The code and the subject, which identify the alarm on all nodes."""
        return self.code, self.subject

    @property
    def level(self) -> str:
        """The alarm's level, which is `warning` or `critical`."""
        return kind_of(self.code).level

    @property
    def title(self) -> str:
        """The code and the subject as one string, such as "member-down mx2"."""
        return f"{self.code} {self.subject}".strip()

    @property
    def urgency(self) -> tuple[bool, ClusterAlarm]:
        """A sort key that puts critical alarms first."""
        return self.level != "critical", self

    def __str__(self) -> str:
        return f"{self.text} ({self.remedy})" if self.remedy else self.text

    def to_value(self) -> AlarmRow:
        """Return the alarm as a row of `cluster_alarms` in the status."""
        return AlarmRow(code=self.code, subject=self.subject, text=self.text, remedy=self.remedy, level=self.level)
