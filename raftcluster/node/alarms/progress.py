"""Detects problems that show only in a series of samples. This module does no I/O.

There are two such problems: a member keeps lagging behind the log, or this node keeps answering checks without the
cluster.
"""

import math
from collections import deque
from typing import Final, NamedTuple

from raftcluster.extension import CheckCounts
from raftcluster.internal import limits
from raftcluster.node.alarms.conditions import NodeSample
from raftcluster.node.alarms.fitness import BEHIND_SECONDS

DEGRADED_SECONDS: Final = 5.0
"""How long the node must keep answering checks without the cluster before it counts as degraded.

This is longer than a leader change takes.
"""
DEGRADED_CHECKS: Final = 3
"""Minimum number of failed checks in a `DegradedSeries` for the `degraded` alarm.

At a quiet site, fewer failures can be a coincidence: each check may have arrived during an election.
"""
LATE_CHECKS_SECONDS: Final = 60.0
"""Time window over which the share of late checks is computed."""
RECOVERY_SECONDS: Final = 2.5
"""How long a recovering node still counts as degraded, measured from the last sample in which most checks failed.

Under overload, late answers come in waves.
"""
OVERLOAD_SECONDS: Final = 16.0
"""A second, shorter window for the share of late checks, so that a sustained overload is detected quickly."""
DEGRADED_QUIET_SECONDS: Final = 30.0
"""Time without a failed check after which the `degraded` alarm clears, so that load balancers try the node again.

If the fault persists while no checks arrive, the greylist's own probes keep failing, and the alarm stays active.
"""


class _Commit(NamedTuple):
    """The commit index at the time of one sample."""

    at: float
    commit_index: int


class _Position(NamedTuple):
    """The log position of a lagging member."""

    last_index: int
    advanced_at: float
    """When the index last advanced while the member was behind."""


class LogHistory:
    """A history of recent commit indexes, used to find members that keep lagging."""

    def __init__(self) -> None:
        # The first item is the newest one that is at least `BEHIND_SECONDS` old, once such an item exists.
        self._commits: deque[_Commit] = deque()
        self._behind: dict[str, _Position] = {}

    def step(self, now: float, sample: NodeSample) -> dict[str, bool]:
        """Return the members that lack entries committed `BEHIND_SECONDS` ago.

        Each member maps to True if its index has advanced recently.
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
    """A run of consecutive samples, in each of which at least half of the checks were answered without the cluster.

    A sample with no checks does not end the series. Once the series has raised an alarm, a brief recovery does not end
    it either.
    """

    began: float
    ended: float
    checks: int
    """Number of checks answered without the cluster during the series."""

    @property
    def seconds(self) -> float:
        """The duration of the series, from its first sample to its last."""
        return self.ended - self.began


class _CheckStep(NamedTuple):
    """Counts of the checks between two samples: those decided by the cluster, and those answered without it."""

    at: float
    decided: int
    degraded: int


class CheckHistory:
    """Remembers how many of the recent checks were answered without the cluster."""

    def __init__(self) -> None:
        self._counts = CheckCounts()
        self._series: DegradedSeries | None = None
        # Whether the cluster decided most checks in the last step that had any.
        self._is_recovering = False
        # The steps of the last `LATE_CHECKS_SECONDS`, oldest first.
        self._steps: deque[_CheckStep] = deque()

    def step(self, now: float, counts: CheckCounts) -> DegradedSeries | None:
        """Record the check counts of a new sample.

        Return the current `DegradedSeries` if it is long and recent enough for an alarm, or None otherwise.
        """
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
        """Return the share of recent checks that were answered without the cluster.

        The share is computed over both `OVERLOAD_SECONDS` and `LATE_CHECKS_SECONDS`, and the larger one is returned.
        """
        return max(self._late_share_of(OVERLOAD_SECONDS), self._late_share_of(LATE_CHECKS_SECONDS))

    def _late_share_of(self, seconds: float) -> float:
        """Return the share of checks in the last `seconds` that were answered without the cluster.

        The result is 0 unless every quarter of the window has such checks, so that a hiccup raises no alarm.
        """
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

    def discount_latest(self) -> None:
        """Leave the failed checks of the latest sample out of `late_share`, because `degraded` covers them.

        Those from before that alarm still count. They are too brief to matter after one outage, but reveal outages
        that keep returning.
        """
        self._steps[-1] = self._steps[-1]._replace(degraded=0)

    def clear(self) -> None:
        """Forget the failed checks so far. Called when another alarm already explains them."""
        self._series = None
        self._steps = deque([self._steps[-1]])
