"""The rule of progress: each change at a connected majority with working disks succeeds within `SECONDS`.

A follower's link to the leader may stall, in that direction alone, while the leader hears a majority. Nothing replaces
that leader, so there the rule is met by a later change through another process.
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

from tests.simulation.checker import Checker
from tests.simulation.process import Process
from tests.simulation.scheduler import Scheduler
from tests.simulation.workload import Workload

SECONDS: Final = 5.0
PROBE_SECONDS: Final = 0.4


class Progress:
    """Sends changes through the processes that are not `faulty`, which must be a majority, until the healing."""

    def __init__(
        self,
        scheduler: Scheduler,
        processes: Mapping[str, Process],
        faulty: Collection[str],
        workload: Workload,
        checker: Checker,
    ) -> None:
        self._scheduler, self._processes, self._faulty = scheduler, processes, faulty
        self._workload, self._checker = workload, checker
        self._newest = 0.0
        """When the newest change that has succeeded was sent."""
        self._unheard: set[str] = set()
        """Processes whose large packets have been lost."""
        self._open: set[tuple[str, float]] = set()

    def begin(self) -> None:
        self._scheduler.after(1.0, self._probe)

    def _probe(self) -> None:
        scheduler = self._scheduler
        if not self._workload.is_healed:
            probe = (
                scheduler.random.choice([name for name in self._processes if name not in self._faulty]),
                scheduler.time,
            )
            self._open.add(probe)
            self._unheard |= {source for source, _ in self._processes[probe[0]].network.narrow}
            self._workload.probe(self._processes[probe[0]], partial(self._on_result, probe))
            scheduler.after(SECONDS, partial(self._judge, probe))
            scheduler.after(PROBE_SECONDS, self._probe)

    def _on_result(self, probe: tuple[str, float]) -> None:
        self._open.discard(probe)
        self._newest = max(self._newest, probe[1])

    def _judge(self, probe: tuple[str, float]) -> None:
        name, sent = probe
        self._scheduler.counts["probes"] += 1
        if probe in self._open and name not in self._faulty and not (name in self._unheard and self._newest > sent):
            self._checker.violate(
                "progress", f"a change at {name}, sent at {sent:.1f}, has no result after {SECONDS} s"
            )
