"""Samples each process's health, using the product's own alarm tracker and health rules.

This only watches: it draws no random number, sends nothing and takes no time, so a seed's run is the same without it.
"""

import math
from collections import Counter
from collections.abc import Mapping
from typing import Final, cast

from raftcluster import NodeHealth
from raftcluster.consensus.replica import Replica
from raftcluster.extension import CheckCounts
from raftcluster.node.alarms.conditions import NodeSample
from raftcluster.node.alarms.monitor import STEP_SECONDS
from raftcluster.node.alarms.sampler import StateAge
from raftcluster.node.alarms.tracker import AlarmTracker
from raftcluster.node.leader_view import match_indexes
from raftcluster.status import NodeStatus
from tests.checkers.health import HealthSample
from tests.simulation.process import Process
from tests.simulation.scheduler import Scheduler

ROUND_TRIP_SECONDS: Final = 0.001


class _Monitor:
    """Stands for the alarm monitor of one incarnation. A process that is no voter counts as a joining host."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.answers: Counter[str] = Counter()
        self._state_age = StateAge()
        self._tracker = AlarmTracker(replica.me, replica.me, replica.ports.now(), has_command=False)

    def health(self) -> NodeHealth:
        sample = self._sample()
        # The peers' reports are only signs of life, so each process must find its own faults.
        for peer in sample.links:
            silent = AlarmTracker(peer, peer, self.replica.ports.now(), has_command=False)
            self._tracker.receive(self.replica.ports.now(), silent.message(sample.name))
        self._tracker.step(self.replica.ports.now(), sample)
        linked = {sample.name, *sample.links}
        status = {
            "name": sample.name,
            "leader": self.replica.engine.leader,
            "members": [{"id": each, "name": each, "linked": each in linked} for each in sample.voters],
            "commit_index": sample.commit_index,
            "applied_index": self.replica.engine.applied,
            "storage": self.replica.health,
            "failure": None,
            "state_age": None if math.isinf(sample.state_age) else sample.state_age,
            "alarms_age": 0.0,
            "cluster_alarms": [each.to_value() for each in self._tracker.shown.values()],
        }
        return NodeHealth.from_status(cast(NodeStatus, status))

    def _sample(self) -> NodeSample:
        replica = self.replica
        voters = replica.journal.voters()
        linked = replica.guard.linked
        return NodeSample(
            name=replica.me,
            names={each: each for each in voters} if replica.me in voters else {},
            voters=voters,
            leader=replica.engine.leader if replica.has_leader else None,
            links=dict.fromkeys(linked, ROUND_TRIP_SECONDS),
            commit_index=replica.engine.commit_index,
            indexes={**match_indexes(replica), replica.me: replica.engine.applied},
            state_age=self._state_age.measure(replica),
            is_fetching=replica.is_fetching,
            checks=CheckCounts(self.answers["decided"], self.answers["degraded"]),
        )


class HealthWatch:
    """Collects samples for `tests.checkers.health`. Every client operation counts as a check."""

    def __init__(self, scheduler: Scheduler, processes: Mapping[str, Process]) -> None:
        self._scheduler = scheduler
        self._processes = processes
        self._monitors: dict[str, _Monitor] = {}
        self.signs: list[HealthSample] = []

    def begin(self) -> None:
        self._scheduler.after(STEP_SECONDS, self._poll)

    def on_answer(self, process: Process, is_decided: bool) -> None:
        """Note that a client of `process` has got its result, or has given up waiting for it."""
        if process.name in self._monitors:
            sign = HealthSample(self._scheduler.time, process.name, "decided" if is_decided else "degraded")
            self._monitors[process.name].answers[sign.kind] += 1
            self.signs.append(sign)

    def _poll(self) -> None:
        for name, process in self._processes.items():
            self.signs.append(HealthSample(self._scheduler.time, name, "ok" if self._reports_ok(process) else "not ok"))
        self._scheduler.after(STEP_SECONDS, self._poll)

    def _reports_ok(self, process: Process) -> bool:
        if process.replica is None or process.paused_until > self._scheduler.time:
            return False
        with process.using_clock():
            monitor = self._monitors.get(process.name)
            if monitor is None or monitor.replica is not process.replica:
                monitor = _Monitor(process.replica)
                self._monitors[process.name] = monitor
            return monitor.health().level == "ok"
