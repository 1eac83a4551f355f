"""A simulated disk: a log writer and a checkpoint thread with random latency, and partial writes at a crash.

The writer takes all tickets that wait into one transaction, as the real one does; they become durable after the disk's
delay, and the process hears of it later still, through its own queue. A crash keeps any prefix of the records and units
that wait: a power loss in the middle of a write.

The mode says how long a write of the log takes. With `fast` it takes up to 5 ms. With `mixed` it mostly takes up to 0.2
s and rarely up to 2 s; `slow` is the same, but often takes up to 2 s. With `crawl` it always takes 0.05 to 0.4 s, and
with `second` always about a second.
"""

from collections.abc import Callable, Sequence

from raftcluster.storage.ports import Record
from tests.simulation.scheduler import Scheduler
from tests.support.memory_storage import MemoryDisk, MemoryLog, MemoryTables


class WatchedLog(MemoryLog):
    """A log that shows its records to an observer as they are submitted."""

    def __init__(self, disk: MemoryDisk, watch: Callable[[Sequence[Record]], None], wait: Callable[[], None]) -> None:
        super().__init__(disk)
        self._watch, self._wait = watch, wait

    def submit(self, records: Sequence[Record]) -> int:
        self._watch(records)
        return super().submit(records)

    def block(self) -> int:
        self._wait()
        return super().block()


class Disk:
    """Both stores of one process and their two threads."""

    def __init__(
        self,
        scheduler: Scheduler,
        image: MemoryDisk,
        mode: str,
        watch: Callable[[Sequence[Record]], None],
        unit: Callable[[], None],
    ) -> None:
        self._scheduler, self._image, self._mode, self._unit = scheduler, image, mode, unit
        self.log = WatchedLog(image, watch, self._block)
        self.tables = MemoryTables(image)
        self.healing = False
        self._logging = False
        self._saving = False
        self._hung: set[str] = set()

    def start_writes(self) -> None:
        """Start the pending writes."""
        log, tables = self.log, self.tables
        if not self._logging and log.ticket > log.durable and log.health == "ok" and "log" not in self._hung:
            self._logging = True
            ticket = log.ticket
            self._scheduler.after(self._log_seconds(), lambda: self._logged(ticket))
        if not self._saving and tables.units and tables.health == "ok" and "tables" not in self._hung:
            self._saving = True
            self._scheduler.after(self._unit_seconds(), self._saved)

    def _logged(self, ticket: int) -> None:
        self._logging = False
        if not self.log.closed and "log" not in self._hung:
            self.log.complete(ticket)
            self.start_writes()

    def _saved(self) -> None:
        self._saving = False
        if not self.tables.closed and self.tables.units and "tables" not in self._hung:
            self.tables.write(1)
            self._unit()
            self.tables.notify()
            self.start_writes()

    def _block(self) -> None:
        if self.log.health == "ok":
            self._scheduler.time += self._log_seconds()

    def crash(self) -> None:
        """Lose power: keep a random prefix of the pending writes."""
        random = self._scheduler.random
        records, units = self.log.records, self.tables.units
        kept = random.choice((0, random.randint(0, records), records))
        self._scheduler.counts["lost tails"] += kept < records
        self._scheduler.counts["torn writes"] += 0 < kept < records
        self._image.crash(kept, random.choice((0, random.randint(0, units), units)))

    def fail(self) -> None:
        """Make one of the stores fail permanently. Its pending writes may or may not be on disk."""
        if self._scheduler.chance(0.3):
            self.tables.fail()
        else:
            self.log.write(self._scheduler.random.randint(0, self.log.records))
            self.log.fail()

    def hang(self, *stores: str) -> None:
        """Writes of these stores (`log`, `tables`) neither end nor fail; those of the others go on."""
        self._hung = set(stores)
        self.start_writes()

    def fill(self) -> None:
        self.log.fill()
        self.tables.fill()

    def empty(self) -> None:
        self.log.empty()
        self.tables.empty()
        self.start_writes()

    def _log_seconds(self) -> float:
        seconds = self._seconds()
        self._scheduler.counts["slow writes"] += seconds > 0.5
        return seconds

    def _seconds(self) -> float:
        random = self._scheduler.random
        if self.healing:
            return random.uniform(0.0001, 0.01)
        if self._mode == "fast":
            return random.uniform(0.0001, 0.005)
        if self._mode == "second":
            return random.uniform(0.7, 1.3)
        if self._mode == "crawl":
            return random.uniform(0.05, 0.4)
        if random.random() < (0.15 if self._mode == "slow" else 0.01):
            return random.uniform(0.5, 2.0)
        return float(10 ** random.uniform(-4, -0.7))

    def _unit_seconds(self) -> float:
        random = self._scheduler.random
        if self.healing:
            return random.uniform(0.001, 0.05)
        return random.uniform(0.5, 2.0) if random.random() < 0.05 else float(10 ** random.uniform(-3, -0.3))
