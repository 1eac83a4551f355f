"""A soak test over hours of virtual time, which checks that bounded data structures stop growing.

    python -m tests.simulation --soak 24

Three nodes get a moderate load of ever new triplets, and a fault every few minutes. All time-outs are twenty times the
product's, so that a day fits into minutes. Once a minute the size of every container that a replica holds is measured.
The containers are found by walking through the replica's objects, so unforeseen growth shows too.
"""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Set, Sized
from dataclasses import replace
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final

from raftcluster.config import machine as config_machine
from raftcluster.consensus.applier import FAILURE_TEXTS
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.consensus.replica import Replica
from raftcluster.internal import limits
from tests.simulation.process import Process
from tests.simulation.profiles import CRASHES, PARTITIONS, SLOWNESS, Options
from tests.simulation.simulation import Simulation

STRETCH: Final = 20.0
SAMPLE_SECONDS: Final = 60.0
OPTIONS: Final = Options(
    voters=3,
    operations_per_second=0.75,
    faults_per_second=1 / 150,
    faults=PARTITIONS + CRASHES + SLOWNESS + ("transfer", "full disk"),
    disks=("mixed",),
    stretch=STRETCH,
    sweep=600.0,
    compare=600.0,
    keys=1 << 64,
    waits=(60, 600, 3600),
    timing=Timing(
        heartbeat=1.0, election_min=6.0, election_max=12.0, check_quorum=12.0, checkpoint=10.0, resend=10.0,
        quiet_checkpoint=0.0,
    ),
    bounds=Bounds(
        entry_operations=100, in_flight=2, pending=200, queue=200, checkpoint_keys=200, overlay_keys=800, ring=500,
        keep_entries=64, keep_bytes=100_000,
    ),
)  # fmt: skip
OURS: Final = ("raftcluster.",)
HIGH_BOUNDS: Final = {
    "rows of config.history": 3 * limits.HISTORY_REVISIONS,
    "rows of config.changes": config_machine.CONFIG_CHANGES,
    "rows of lists.changes": limits.HISTORY_REVISIONS,
    "rows of quarantine.acts": limits.HISTORY_REVISIONS,
    "applier._failure_texts": FAILURE_TEXTS,
    # Each of two peers has a queue of at most 64 unanswered appends, which fills only during a fault.
    "retention._engine.guard._sent": 2 * (1 + 64),
    "disk: bytes of tables, in hundreds": 10_000,
}
"""The limits of the quantities that do not reach their limit within hours."""
PEAK_SHARE: Final = 1.25
PEAK_SLACK: Final = 40
"""The margin by which the last third's peak may exceed the second third's, since peaks vary at random."""


def container_sizes(replica: Replica) -> dict[str, int]:
    """Return the number of items in each container, including nested ones, by attribute path."""
    found: Counter[str] = Counter()
    seen: set[int] = set()
    waiting: list[tuple[str, object]] = [("", replica)]
    while waiting:
        path, thing = waiting.pop()
        if id(thing) in seen:
            continue
        seen.add(id(thing))
        for name, value in _attributes(thing):
            if name in ("store", "_store", "_log", "_disk", "ports", "observer", "timing", "bounds"):
                continue  # These belong to the simulator. The disk is measured separately.
            inner = f"{path}.{name}".lstrip(".")
            if (
                isinstance(value, Sized)
                and not isinstance(value, str | bytes)
                and type(value).__module__
                in (
                    "builtins",
                    "collections",
                )
            ):
                found[inner] += _items(value)
            if type(value).__module__.startswith(OURS):
                waiting.append((inner, value))
    return found


def _attributes(thing: object) -> Iterator[tuple[str, Any]]:
    yield from getattr(thing, "__dict__", {}).items()
    for kind in type(thing).__mro__:
        for name, field in vars(kind).items():  # slots, and fields in C
            if (
                isinstance(field, MemberDescriptorType | GetSetDescriptorType)
                and not name.startswith("__")
                and hasattr(thing, name)
            ):
                yield name, getattr(thing, name)


def _items(container: Sized) -> int:
    values = container.values() if isinstance(container, Mapping) else () if isinstance(container, Set) else container
    inner = [v for v in values if isinstance(v, list | dict | set) or type(v).__module__ == "collections"]  # type: ignore[attr-defined]
    return len(container) + sum(len(v) for v in inner)


def disk_usage(process: Process) -> dict[str, int]:
    """Rows and bytes that the in-memory stores hold, without the ledger's lines, which grow by design."""
    image, found = process.image, {}
    kept = {name: rows for name, rows in image.tables.items() if name != "ledger.lines"}
    for name, rows in kept.items():
        found[f"rows of {name}"] = len(rows)
    found["disk: entries"] = len(image.entries)
    found["disk: bytes of tables, in hundreds"] = (
        sum(len(k) + len(v) for rows in kept.values() for k, v in rows.items()) // 100
    )
    if process.disk is not None:
        found["disk: records waiting"] = process.disk.log.records
        found["disk: units waiting"] = process.disk.tables.units
    return found


class Soak:
    """One soak run. It records each quantity's peak in every virtual hour."""

    def __init__(self, hours: float, seed: int, waits: tuple[int, int, int] = OPTIONS.waits) -> None:
        self.hours = hours
        self.simulation = Simulation("soak", seed, options=replace(OPTIONS, waits=waits))
        self.peaks: dict[str, list[int]] = {}
        self._began = 0.0
        self._slots = max(3, round(hours))

    def run(self) -> list[str]:
        """Run the soak, and return the checker's violations, or else those about growth."""
        run = self.simulation
        run.begin()
        run.workload.begin()
        run.faults.begin()
        self._began = run.scheduler.time
        self._sample()
        end = self._began + self.hours * 3600
        run.scheduler.run(end, lambda: bool(run.checker.violations))
        run.heal()
        if not run.checker.violations:
            run.checker.check_periodic()
            run.checker.finish()
        return run.checker.violations or self.growth_violations()

    def _sample(self) -> None:
        scheduler = self.simulation.scheduler
        slot = int((scheduler.time - self._began) / (self.hours * 3600) * self._slots)
        for process in self.simulation.processes.values():
            if process.replica is not None and slot < self._slots:
                for name, size in (container_sizes(process.replica) | disk_usage(process)).items():
                    peaks = self.peaks.setdefault(name, [0] * self._slots)
                    peaks[slot] = max(peaks[slot], size)
        scheduler.after(SAMPLE_SECONDS, self._sample)

    def growth_violations(self) -> list[str]:
        """Describe each quantity whose peak in the last third is too far above that in the second."""
        third = self._slots // 3
        found = []
        for name, peaks in sorted(self.peaks.items()):
            before, last = max(peaks[third:-third]), max(peaks[-third:])
            if last > max(before * PEAK_SHARE + PEAK_SLACK, HIGH_BOUNDS.get(name, 0)):
                found.append(f"growth: {name} peaks at {last} in the last third, at {before} in the one before")
        return found

    def figures(self) -> str:
        """Return a table of the peaks in each third, for the quantities that exceeded five."""
        third = self._slots // 3
        lines = [f"{'peak of':52} {'first':>8} {'second':>8} {'last':>8}  third of the time"]
        for name, peaks in sorted(self.peaks.items(), key=lambda each: -max(each[1])):
            if max(peaks) > 5:
                thirds = max(peaks[:third]), max(peaks[third:-third]), max(peaks[-third:])
                lines.append(f"{name:52} " + " ".join(f"{value:8}" for value in thirds))
        return "\n".join(lines)


def report(hours: float, seed: int) -> int:
    """Run the soak and print its figures. Return 1 on a violation or on growth."""
    began = time.process_time()
    soak = Soak(hours, seed)
    wrong = soak.run()
    counts = soak.simulation.scheduler.counts
    print(soak.figures())
    print(
        f"{len(soak.peaks)} quantities, {hours:g} h of virtual time, seed {seed}, "
        f"{time.process_time() - began:.0f} s of CPU"
    )
    print(", ".join(f"{counts[name]} {name}" for name in sorted(counts)))
    for each in wrong:
        print(each)
    return int(bool(wrong))
