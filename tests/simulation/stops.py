"""Planned stops, carried out by the product's own `PlannedStop`. A process ends when that says that it may.

These rules are checked here, beside those of every run:

* A node that has stopped without its vote does not count as a voter until it runs again.
* No vote is taken from one of three voters.
* A stop ends within its deadline.
* In a run without other faults, the partner of a stopped node never lacks a quorum, if it was linked at the stop.
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

from raftcluster.node.planned_stop import GIVE_UP_SECONDS, PlannedStop, StopOutcome
from tests.simulation.checker import Checker
from tests.simulation.process import Process
from tests.simulation.profiles import FROZEN_STOP, STOPS
from tests.simulation.scheduler import Scheduler

POLL_SECONDS: Final = 0.02
RETURN_SECONDS: Final = 3.0
"""A process that is to be stopped again at its return is waited for this long."""
LATE_SECONDS: Final = 8.0
"""A process that is slow or stands still may overrun the deadline of its stop by this long."""


class Stops:
    """Gives each process its `PlannedStop`, begins stops, and checks them."""

    def __init__(
        self, scheduler: Scheduler, processes: Mapping[str, Process], checker: Checker, disabled: Collection[str]
    ) -> None:
        self._scheduler = scheduler
        self._processes = processes
        self._checker = checker
        self._stopping: dict[str, tuple[int, float]] = {}
        """Maps each process that was told to stop to its incarnation then, and to the time."""
        self._away: dict[str, int] = {}
        """Maps each process that has stopped without its vote to its incarnation then."""
        for process in processes.values():
            process.make_planned_stop = lambda replica: PlannedStop(replica, disabled)
        self._poll()

    def begin(self, kind: str) -> None:
        """Carry out one of `STOPS`, or `FROZEN_STOP`."""
        random = self._scheduler.random
        running = [each for each in self._processes.values() if each.up]
        random.shuffle(running)
        if not running or (kind == FROZEN_STOP and self._stopping):
            return
        first, *others = running
        back_after = random.choice((0.05, random.uniform(0.05, 3.0)))
        self._stop(first, back_after)
        if kind == FROZEN_STOP:
            for other in others:
                other.paused_until = self._scheduler.time + 2 * GIVE_UP_SECONDS
        elif kind == "stop at the return":
            self._stop_at_return(first, first.incarnation, until=self._scheduler.time + RETURN_SECONDS)
        elif others and kind == "stop both":
            self._scheduler.after(
                random.choice((0.0, random.uniform(0, 0.3))), partial(self._stop, others[0], back_after)
            )
        elif others and kind == "stop in turn":
            self._scheduler.after(back_after + random.uniform(0.1, 1.0), partial(self._stop, others[0], back_after))

    def unfinished(self) -> list[str]:
        """Return the processes that were told to stop, and still run."""
        return [name for name, (incarnation, _) in self._stopping.items() if self._runs(name, incarnation)]

    def _runs(self, name: str, incarnation: int) -> bool:
        process = self._processes[name]
        return process.up and process.incarnation == incarnation

    def _stop(self, process: Process, back_after: float) -> None:
        if process.replica is None or process.planned_stop is None or process.name in self.unfinished():
            return
        self._scheduler.trace(process.name, "is told to stop")
        self._stopping[process.name] = (process.incarnation, self._scheduler.time)
        partners = {}
        for name in sorted(process.replica.guard.linked):
            peer = self._processes[name]
            if peer.replica is not None and process.name in peer.replica.guard.linked:
                partners[name] = peer.incarnation
        on_done = partial(self._on_done, process, partners, back_after)
        process.run(partial(process.planned_stop.begin, on_done))
        process.wake()

    def _stop_at_return(self, process: Process, incarnation: int, until: float) -> None:
        """Stop a restarted process again while the entry that gives its vote back is on its way to it."""
        if process.replica is not None and process.incarnation != incarnation:
            replicas = [each.replica for each in self._processes.values() if each.replica is not None]
            if any(each.engine.is_leader and process.name in each.journal.voters() for each in replicas):
                self._stop(process, back_after=1.0)
                return
        if self._scheduler.time < until:
            self._scheduler.after(0.001, partial(self._stop_at_return, process, incarnation, until))

    def _on_done(self, process: Process, partners: Mapping[str, int], back_after: float, outcome: StopOutcome) -> None:
        """End the process a moment later, since the product closes its servers first."""
        scheduler = self._scheduler
        scheduler.trace(process.name, f"may stop: {outcome}")
        scheduler.counts["votes given up" if outcome.is_given_up else "stops with a vote"] += 1
        incarnation = process.incarnation
        if outcome.is_given_up:
            self._away[process.name] = incarnation
            if len(self._checker.reference.voters[-1] - {process.name}) > 1 and self._is_calm(process):
                self._checker.violate("stops", f"{process.name} has given up one of three votes")
        elif self._is_calm(process) and len(self._processes) == 2:
            staying = [peer for peer, its in partners.items() if self._runs(peer, its)]
            if set(staying) - set(self.unfinished()):
                self._checker.violate("stops", f"{process.name} leaves {staying} without a quorum: {outcome.text}")

        def end() -> None:
            if self._runs(process.name, incarnation):
                process.crash(back_after)

        scheduler.after(scheduler.random.choice((0.001, scheduler.random.uniform(0.001, 0.5))), end)

    @staticmethod
    def _is_calm(process: Process) -> bool:
        return set(process.options.faults) <= set(STOPS)

    def _poll(self) -> None:
        for name in self.unfinished():
            _, since = self._stopping[name]
            if self._scheduler.time - since > GIVE_UP_SECONDS + LATE_SECONDS:
                self._checker.violate("stops", f"the stop of {name} hangs")
        self._away = {name: its for name, its in self._away.items() if self._processes[name].incarnation == its}
        for process in self._processes.values():
            replica = process.replica
            if replica is not None and replica.engine.has_committed_in_term():
                if counted := sorted(self._away.keys() & replica.journal.voters()):
                    self._checker.violate("stops", f"{process.name} needs {counted}, which has given up its vote")
        self._scheduler.after(POLL_SECONDS, self._poll)
