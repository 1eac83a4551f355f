"""One simulation run: a fault phase, a healing phase, and the final checks."""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from raftcluster.consensus import pysyncobj_adapter
from raftcluster.node.leader_view import match_indexes
from raftcluster.node.planned_stop import STOP_RULES
from raftcluster.notifications import machine as notifications_machine
from tests.checkers import catching_up, health
from tests.simulation import clones, damage, observers, rollbacks
from tests.simulation.checker import Checker
from tests.simulation.faults import Faults
from tests.simulation.health import HealthWatch
from tests.simulation.membership import Membership
from tests.simulation.network import Network
from tests.simulation.objects import ObjectWorkload
from tests.simulation.process import Process, machines
from tests.simulation.profiles import Options, options_of
from tests.simulation.progress import Progress
from tests.simulation.reconciler import DATE_CHECKS
from tests.simulation.scheduler import Scheduler
from tests.simulation.stops import Stops
from tests.simulation.workload import BatchWorkload, Workload

LIGHT: Final = {profile: kind.run for kind in (rollbacks, clones, damage) for profile in kind.PROFILES}
"""Profiles with checks of their own, on the cluster of `light_cluster`."""

NOTIFICATIONS: Final = 12
"""The number of retained notifications. It is small enough that a short run drops the oldest."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run."""

    profile: str
    seed: int
    violations: list[str]
    counts: Counter[str] = field(default_factory=Counter)
    fingerprint: int = 0
    healed_seconds: float = 0.0
    """How long the healing took."""


class Simulation:
    """The run of one seed. Only one can run at a time, because the engine's clock is global."""

    def __init__(
        self,
        profile: str,
        seed: int,
        *,
        disabled: Collection[str] = (),
        options: Options | None = None,
        story: Callable[[str], None] | None = None,
    ) -> None:
        self.profile, self.seed = profile, seed
        self.options = options or options_of(profile, seed)
        self.scheduler = Scheduler(f"{profile}/{seed}", story)
        founders = [f"n{i}" for i in range(1, self.options.voters + 1)]
        names = founders + [f"s{i}" for i in range(1, self.options.spares + 1)]
        self.processes: dict[str, Process] = {}
        ring, compare = self.options.bounds.ring, self.options.compare
        self.checker = Checker(
            self.scheduler, self.processes, founders, machines(self.options), ring, compare, NOTIFICATIONS
        )
        guards = [each for each in disabled if each not in {*DATE_CHECKS, *STOP_RULES, *observers.MECHANISMS}]
        for name in names:
            self.processes[name] = Process(name, founders, self.scheduler, self.options, self.checker, guards)
        self.network = Network(self.scheduler, self.options, self.processes)
        for process in self.processes.values():
            process.network, process.peers = self.network, self.processes
        kind = ObjectWorkload if self.options.objects else BatchWorkload if self.options.batches else Workload
        self.workload = kind(self.scheduler, self.options, self.processes, self.checker)
        self.health = HealthWatch(self.scheduler, self.processes)
        self.workload.on_answer = self.health.on_answer
        self.membership: Membership | None = None
        if self.options.reconcilers:
            self.membership = membership = Membership(
                self.scheduler, self.processes, founders[0], self.checker, disabled
            )
            self.network.admits, self.checker.on_cluster_command = membership.admits, membership.committed
        self.faults = Faults(
            self.scheduler, self.options, self.processes, self.network, self.workload.burst, self.membership
        )
        if self.options.stops:
            self.faults.stops = Stops(self.scheduler, self.processes, self.checker, disabled)
        self._founders = founders

    def begin(self) -> None:
        """Install the virtual clock, lower the notification limit, and start the founders."""
        logging.getLogger("raftcluster").setLevel(logging.CRITICAL + 1)
        logging.getLogger("raftcluster.consensus.pysyncobj").setLevel(logging.CRITICAL + 1)
        pysyncobj_adapter.use_clock(self.scheduler.monotonic)
        notifications_machine.NOTIFICATIONS = NOTIFICATIONS  # type: ignore[misc]
        scheduler = self.scheduler
        scheduler.trace("", f"-- {self.profile}/{self.seed}: {self.options}")
        for name in self._founders:
            scheduler.after(scheduler.random.uniform(0, 0.1), self.processes[name].start)
        self._sweep()

    def run(self) -> Outcome:
        """Run all phases, and stop at the first violation."""
        scheduler = self.scheduler
        self.begin()
        if self.membership is not None:
            self.membership.begin()
            if self.options.dated:
                for _ in range(self.options.spares):
                    self.membership.admit()
                self._until_healthy(list(self.processes))
            if self.options.observers:
                for _ in range(self.options.spares - scheduler.random.randint(0, 1)):
                    self.membership.admit()
                scheduler.run(scheduler.time + 3.0, self._failed)
        self.health.begin()
        self.workload.begin()
        self.faults.begin()
        if self.options.lasting:
            Progress(scheduler, self.processes, self.faults.faulty, self.workload, self.checker).begin()
        scheduler.run(scheduler.time + self.options.seconds, self._failed)
        # Half of the runs heal without load, because new entries would hide a member that needs them to get going.
        healed = self.heal(under_load=self.options.heals_under_load or self.seed % 2 == 1)
        for text in health.violations(self.health.signs):
            self.checker.violate("health", text)
        if self.membership is not None and self.options.observers and not self.options.destroyed and not self._failed():
            observers.renew_without_observers(
                scheduler, self.membership, lambda: self._until_healthy(list(self.processes))
            )
        if not self._failed():
            self.workload.finish()
        if not self._failed():
            self.checker.check_periodic()
            self.checker.finish()
        counts = scheduler.counts
        counts["passed"] = self.checker.greylist.passed
        counts["timelines"] = self.checker.time.timelines
        counts["leases"] = self.checker.leases.granted
        counts["published"] = self.checker.notifications.published
        counts["released"] = self.checker.quarantine.delivered
        return Outcome(self.profile, self.seed, self.checker.violations, counts, scheduler.fingerprint, healed)

    def _failed(self) -> bool:
        return bool(self.checker.violations)

    def _sweep(self) -> None:
        self.checker.check_periodic()
        self.checker.check_tables(self.scheduler.random.choice(list(self.processes.values())))
        self.scheduler.after(self.options.sweep, self._sweep)

    def heal(self, *, under_load: bool = False) -> float:
        """End the faults, check that the cluster recovers, and return how long that took."""
        began = self.scheduler.time
        self.workload.is_healed = True
        if self.membership is not None:
            self.membership.healed = True
        if self.options.part:
            self._until_healthy(self.faults.heal_majority(self._founders))
        self.faults.heal()
        if under_load and not self.options.part and not self.options.destroyed:
            self._catch_up_under_load()
        self._until_healthy(list(self.processes))
        return self.scheduler.time - began

    def _catch_up_under_load(self) -> None:
        self.workload.is_steady = True
        for text in catching_up.violations(self._positions(), self.options.healed):
            self.checker.violate("catching up", text)
        self.workload.is_steady = False

    def _positions(self) -> Iterator[catching_up.Positions]:
        """Let time pass, and yield how far the leader, its voters and its learners have got.

        This ends if there is no leader for too long, which `_until_healthy` then finds.
        """
        scheduler = self.scheduler
        led_at = scheduler.time
        while not self._failed() and scheduler.time < led_at + self.options.healed:
            scheduler.run(scheduler.time + 0.25, self._failed)
            up = {name: each.replica for name, each in self.processes.items() if each.replica is not None}
            leaders = [each for each in up.values() if each.engine.is_leader]
            if leaders:
                led_at = scheduler.time
                leader = max(leaders, key=lambda each: each.engine.term)
                members = up.keys() & {leader.me, *match_indexes(leader)}
                yield catching_up.Positions(scheduler.time, {name: up[name].engine.applied for name in members})

    def _until_healthy(self, healthy: list[str]) -> None:
        """Run until the `healthy` nodes have converged under a leader, and all clients have their results."""
        scheduler = self.scheduler
        began = scheduler.time
        for _ in range(3):
            self.workload.operation()
        while not self._failed():
            scheduler.run(scheduler.time + 0.5, self._failed)
            unmet_condition = self._unmet_condition(healthy)
            if not unmet_condition:
                scheduler.run(scheduler.time + 0.5, self._failed)
                if not self._unmet_condition(healthy):
                    break
            elif scheduler.time > began + self.options.healed:
                self.checker.violate("liveness", f"{unmet_condition} {self.options.healed} s after the last fault")

    def _unmet_condition(self, healthy: list[str]) -> str:
        """Return why the `healthy` nodes have not converged yet, or an empty string if they have."""
        if self.faults.stops is not None and (unfinished := self.faults.stops.unfinished()):
            return f"{unfinished} have not stopped"
        if self.membership is not None and (
            unmet_condition := self.membership.unmet_condition() or self.membership.destroying
        ):
            return "" if unmet_condition is True else str(unmet_condition)
        up = [p.replica for p in self.processes.values() if p.replica is not None and p.name in healthy]
        leaders = [r for r in up if r.engine.is_leader]
        if not leaders:
            return "no leader " + str([(r.me, r.engine.term, sorted(r.journal.voters())) for r in up])
        leader = max(leaders, key=lambda r: r.engine.term)
        last = leader.journal.last[1]
        for replica in up:
            if replica.me in leader.journal.voters() and (
                not replica.engine.applied == replica.engine.commit_index == replica.journal.last[1] == last
                or replica.engine.leader != leader.me
                or replica.journal.durable_index < last
            ):
                engine = replica.engine
                return (
                    f"{replica.me} has applied {engine.applied}, committed {engine.commit_index}, written "
                    f"{replica.journal.last[1]}, follows {engine.leader}; the leader {leader.me} is at {last}"
                )
        missing = leader.journal.voters() - {r.me for r in up}
        if missing and len(healthy) == len(self.processes):
            return f"{sorted(missing)} are not up"
        if self.faults.replacing:
            return f"{self.faults.replacing} are not replaced"
        if self.workload.open:
            return f"operations {sorted(self.workload.open)[:5]} have no result"
        return ""


def simulate(
    profile: str, seed: int, disabled: Collection[str] = (), story: Callable[[str], None] | None = None
) -> Outcome:
    """Run one seed of a profile."""
    if profile in LIGHT:
        scheduler = Scheduler(f"{profile}/{seed}", story)
        return Outcome(
            profile, seed, LIGHT[profile](profile, scheduler, disabled), scheduler.counts, scheduler.fingerprint
        )
    with observers.without(disabled):
        return Simulation(profile, seed, disabled=disabled, story=story).run()
