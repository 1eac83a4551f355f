"""Finds what only a series of samples shows. This module does no input or output.

That is members that stay behind the log, and checks that keep being answered without the cluster.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final, NamedTuple

from raftcluster.extension import CheckCounts
from raftcluster.internal import limits
from raftcluster.node.alarms.conditions import NodeSample
from raftcluster.node.alarms.fitness import BEHIND_SECONDS

DEGRADED_SECONDS: Final = 5.0
"""A node is degraded when it has answered checks without the cluster for this long, which outlasts
a change of leader."""
DEGRADED_CHECKS: Final = 3
"""A node is degraded only after this many such checks in a row, since at a quiet site each may have met an election."""
LATE_CHECKS_SECONDS: Final = 60.0
"""The share of late checks is judged over this time."""
RECOVERY_SECONDS: Final = 2.5
"""A node stays degraded for this long after its last such step, because under overload late answers come in waves."""
OVERLOAD_SECONDS: Final = 16.0
"""The share is also judged over this shorter time, so that a steady overload shows soon."""
DEGRADED_QUIET_SECONDS: Final = 30.0
"""After this long without a failed check a node is no longer degraded, so that a load balancer tries it again.

While a fault lasts, the greylist's probes keep failing in place of the checks that no longer come.
"""


class _Commit(NamedTuple):
    """The commit index at one step."""

    at: float
    commit_index: int


class _Position(NamedTuple):
    """The position in the log of a member that is behind."""

    last_index: int
    advanced_at: float
    """This is the time at which the index last rose while the member was behind."""


class LogHistory:
    """Remembers the recent commit indexes, to find the members that stay behind."""

    def __init__(self) -> None:
        self._commits: deque[_Commit] = deque()
        """The first of these is the newest one that is `BEHIND_SECONDS` old, once there is such a one."""
        self._behind: dict[str, _Position] = {}

    def step(self, now: float, sample: NodeSample) -> dict[str, bool]:
        """Return the members that lack what was committed `BEHIND_SECONDS` ago.

        The value for each member is True if it has advanced lately.
        """
        commits = self._commits
        commits.append(_Commit(now, sample.commit_index))
        while len(commits) > 1 and now - commits[1].at >= BEHIND_SECONDS:
            commits.popleft()
        expected_index = commits[0].commit_index

        before = self._behind
        self._behind = {}
        for member, index in sample.indexes.items():
            if index < expected_index:
                last = before.get(member, _Position(index, advanced_at=-math.inf))
                advanced_at = now if index > last.last_index else last.advanced_at
                self._behind[member] = _Position(index, advanced_at)
        return {member: now - each.advanced_at < limits.ALARM_SLOW_SECONDS for member, each in self._behind.items()}


class DegradedSeries(NamedTuple):
    """A series of steps in each of which at least half of the checks were answered without the cluster.

    A step without any check does not end the series, nor does a short recovery once the series is an alarm.
    """

    began: float
    ended: float
    checks: int
    """This many checks were answered without the cluster in these steps."""

    @property
    def seconds(self) -> float:
        """The time from the first step to the last one."""
        return self.ended - self.began


class _CheckStep(NamedTuple):
    """The checks between one sample and the next."""

    at: float
    decided: int
    degraded: int


class CheckHistory:
    """Remembers how many of the recent checks were answered without the cluster."""

    def __init__(self) -> None:
        self._counts = CheckCounts()
        self._series: DegradedSeries | None = None
        self._is_recovering = False
        """True if the cluster has decided most checks of the last step that had any."""
        self._steps: deque[_CheckStep] = deque()
        """These are the steps of the last `LATE_CHECKS_SECONDS`, oldest first."""

    def step(self, now: float, counts: CheckCounts) -> DegradedSeries | None:
        """Take the counts of a new sample. Return the current series if it is long and recent enough for an alarm."""
        decided = counts.decided - self._counts.decided
        degraded = counts.degraded - self._counts.degraded
        self._counts = counts
        self._steps.append(_CheckStep(now, decided, degraded))
        while now - self._steps[0].at > LATE_CHECKS_SECONDS:
            self._steps.popleft()

        if decided > degraded:
            self._is_recovering = True
        elif degraded:
            self._is_recovering = False
            so_far = self._series or DegradedSeries(began=now, ended=now, checks=0)
            self._series = DegradedSeries(so_far.began, now, so_far.checks + degraded)

        series = self._series
        if series is None:
            return None
        is_long = series.seconds >= DEGRADED_SECONDS and series.checks >= DEGRADED_CHECKS
        if self._is_recovering and (not is_long or now - series.ended >= RECOVERY_SECONDS):
            self._series = None
            return None
        is_recent = now - series.ended < DEGRADED_QUIET_SECONDS
        return series if is_long and is_recent else None

    def late_share(self) -> float:
        """Return the share of the recent checks that were answered without the cluster."""
        return max(self._late_share_of(OVERLOAD_SECONDS), self._late_share_of(LATE_CHECKS_SECONDS))

    def _late_share_of(self, seconds: float) -> float:
        """Return that share for the last `seconds`, or 0 unless each quarter has some, since a hiccup is no alarm."""
        now = self._steps[-1].at
        steps = [step for step in self._steps if now - step.at <= seconds]
        late_quarters = set()
        for step in steps:
            if step.degraded:
                quarter = int(4 * (now - step.at) / seconds)
                late_quarters.add(min(3, quarter))
        if len(late_quarters) < 4:
            return 0.0
        degraded = sum(step.degraded for step in steps)
        decided = sum(step.decided for step in steps)
        return degraded / (decided + degraded)

    def forget_share(self) -> None:
        """Have `late_share` forget all steps but the last, because the alarm about a series explains them."""
        self._steps = deque([self._steps[-1]])

    def clear(self) -> None:
        """Forget the checks so far, because another alarm explains them."""
        self._series = None
        self.forget_share()
