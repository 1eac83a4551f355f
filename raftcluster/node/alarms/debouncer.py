"""Debouncing, so that flapping conditions do not cause a flood of alarms. This module does no I/O."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from raftcluster.internal import limits
from raftcluster.node.alarms.alarm import ClusterAlarm, Key
from raftcluster.node.alarms.conditions import AlarmCondition


class _Raised(NamedTuple):
    alarm: ClusterAlarm
    until: float
    """Time at which the alarm is cleared, unless its condition is detected again."""


class Debouncer:
    """Raises an alarm once its condition has persisted, and clears it once the condition has been gone for a while."""

    def __init__(self, raised: Iterable[ClusterAlarm] = (), until: float = 0.0) -> None:
        """Create a debouncer in which the alarms `raised` are already active.

        They stay active until the time `until`, even if their conditions are absent.
        """
        # When each current condition was first detected.
        self._since: dict[Key, float] = {}
        self._raised = {each.key: _Raised(each, until) for each in raised}

    def step(
        self, now: float, found: Iterable[AlarmCondition], known: Mapping[Key, ClusterAlarm]
    ) -> list[ClusterAlarm]:
        """Return the active alarms, at most `limits.ALARMS`, given the conditions that were `found` at time `now`.

        If a condition's alarm is already in `known`, it is raised immediately, without waiting for its hold time.
        """
        present = {each.alarm.key: each for each in found}
        self._since = {key: self._since.get(key, now) for key in present}
        self._raised = {key: each for key, each in self._raised.items() if now < each.until}
        for key, condition in present.items():
            if key in known or now - self._since[key] >= condition.hold:
                printable = ClusterAlarm(*map(to_line, condition.alarm))
                self._raised[key] = _Raised(printable, until=now + condition.linger)
        alarms = [each.alarm for each in self._raised.values()]
        return alarms[: limits.ALARMS]

    def is_present(self, key: Key) -> bool:
        """Return True if the condition was present at the last step, whether or not it has become an alarm yet."""
        return key in self._since

    def restart_waits(self) -> None:
        """Restart the hold time of every condition."""
        self._since = {}


def to_line(text: str) -> str:
    """Return the text as one printable line that is short enough for a message."""
    return "".join(char if char.isprintable() else " " for char in text[: limits.ALARM_TEXT_LENGTH])
