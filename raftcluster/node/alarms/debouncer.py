"""Keeps conditions that come and go from becoming a flood of alarms. This module does no input or output."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from raftcluster.internal import limits
from raftcluster.node.alarms.alarm import ClusterAlarm, Key
from raftcluster.node.alarms.conditions import AlarmCondition


class _Raised(NamedTuple):
    alarm: ClusterAlarm
    until: float
    """The alarm ends at this time, unless its condition is found again."""


class Debouncer:
    """Raises an alarm once its condition has lasted, and ends it once the condition has been absent for a while."""

    def __init__(self, raised: Iterable[ClusterAlarm] = (), until: float = 0.0) -> None:
        """Begin with the alarms `raised`, which last until the time `until` even without their conditions."""
        self._since: dict[Key, float] = {}
        """Maps each present condition to the time at which it began."""
        self._raised = {each.key: _Raised(each, until) for each in raised}

    def step(
        self, now: float, found: Iterable[AlarmCondition], known: Mapping[Key, ClusterAlarm]
    ) -> list[ClusterAlarm]:
        """Take the present conditions, and return the alarms. Those that are `known` continue without a wait."""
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
        """Return True if the last step has found this condition, whether or not it is an alarm yet."""
        return key in self._since

    def restart_waits(self) -> None:
        """Forget for how long the conditions have been present."""
        self._since = {}


def to_line(text: str) -> str:
    """Return the text as one printable line that is short enough for a message."""
    return "".join(sign if sign.isprintable() else " " for sign in text[: limits.ALARM_TEXT_LENGTH])
