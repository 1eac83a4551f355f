"""Runs which check that each event is counted exactly once, although the leader is killed again and again.

At the end the counters must equal the number of distinct events, in the cluster's totals and in every triplet's record.

An event is a check under an id. Its client repeats it under the same id at the same node until it has an answer, also
after that node was killed and is back. Now and then it asks once more after the answer.

    python -m tests.simulation --kills 200
"""

from collections import Counter
from typing import Any, Final, NamedTuple

from raftcluster.consensus.operations import Operation
from raftcluster.mail.greylist.machine.check import DEFERRED, CheckOutcome, command
from raftcluster.mail.greylist.machine.machine import NAME, read_record, read_totals
from raftcluster.mail.greylist.machine.record import node_label
from tests.simulation.process import Process
from tests.simulation.profiles import Options
from tests.simulation.simulation import Simulation

TRIPLETS: Final = 40
EVENTS_PER_SECOND: Final = 40.0
SETTLED_SECONDS: Final = 3.0
PATIENCE_SECONDS: Final = 60.0


class CountingResult(NamedTuple):
    """The figures of a run."""

    kills: int
    events: int
    asked: int
    """The number of requests, including retries."""
    counted: int
    """The sum of all nodes' counters."""
    wrong: list[str]


class Event:
    """One check, and the client that waits for its answer."""

    def __init__(self, run: CountingRun, number: int, triplet: int, at: Process) -> None:
        self._run, self._at, self.triplet = run, at, triplet
        self._request_id = b"event%011d" % number
        self._command = command(run.revision, triplet.to_bytes(16, "big"), node_label(at.name), False, b"")
        self.deferred: bool | None = None
        self._first_result: bytes | None = None
        self.ask()

    def ask(self) -> None:
        """Submit the check, and retry until it is answered."""
        scheduler, replica = self._run.scheduler, self._at.replica
        if replica is not None:
            self._run.asked += 1
            operation = Operation(NAME, self._request_id, replica.engine.applied, [self._command])
            self._at.run(lambda: replica.submit(operation, self._answer))
            self._at.wake()
        if self.deferred is None:
            scheduler.after(
                scheduler.random.uniform(0.1, 0.6), lambda: None if self.deferred is not None else self.ask()
            )
        elif scheduler.chance(0.05):
            scheduler.after(scheduler.random.uniform(0.1, 3.0), self.ask)

    def _answer(self, results: list[Any] | None, error: object) -> None:
        if results is None:
            return
        if results[0][0] != 0 or type(results[0][1]) is not bytes:
            self._run.wrong.append(f"{self._request_id!r} was told {results}")
        elif self.deferred is None:
            self._first_result = results[0][1]
            self.deferred = CheckOutcome.unpack(results[0][1]).passes == DEFERRED
            if self._run.scheduler.chance(0.1):
                self._run.scheduler.after(self._run.scheduler.random.uniform(0.1, 3.0), self.ask)
        elif results[0][1] != self._first_result:
            self._run.wrong.append(f"{self._request_id!r} was told one thing, then another")


class CountingRun:
    """A run that submits checks while the leader is killed repeatedly."""

    def __init__(self, kills: int, seed: int) -> None:
        options = Options(
            voters=3, disks=("fast", "mixed"), operations_per_second=1.0, waits=(4, 10_000, 20_000), compare=5.0
        )
        self.simulation = run = Simulation("counting", seed, options=options)
        self.scheduler, self.kills, self.revision = run.scheduler, kills, 1
        self.asked = 0
        self.wrong: list[str] = []
        self.events: list[Event] = []
        self._killed = 0

    def run(self) -> CountingResult:
        """Kill leaders under load, wait for all answers, and compare the counters with the events."""
        run, scheduler = self.simulation, self.scheduler
        run.begin()
        run.workload.begin()
        self._advance(SETTLED_SECONDS)
        while run.workload.clients[0].results is None:  # The first operation configures the greylist.
            self._advance(SETTLED_SECONDS)
        run.workload.is_healed = True  # its own checks would be counted, too
        while run.workload.open:  # Pending operations would be counted as well.
            self._advance(1.0)
        before = self._totals()
        self._next()
        self._kill()
        while self._killed < self.kills:
            self._advance(1.0)
        end = scheduler.time + PATIENCE_SECONDS
        while scheduler.time < end and any(event.deferred is None for event in self.events):
            self._advance(1.0)
        self._advance(5.0)
        counted = self._totals() - before
        self._compare(counted)
        return CountingResult(self._killed, len(self.events), self.asked, counted.total(), self.wrong)

    def _advance(self, seconds: float) -> None:
        self.scheduler.run(self.scheduler.time + seconds, lambda: bool(self.simulation.checker.violations))
        if self.simulation.checker.violations:
            raise AssertionError(f"counting/{self.simulation.seed}: {self.simulation.checker.violations[0]}")

    def _next(self) -> None:
        if self._killed >= self.kills:
            return
        up = [process for process in self.simulation.processes.values() if process.up]
        if up:
            random = self.scheduler.random
            self.events.append(Event(self, len(self.events), 10_000 + random.randrange(TRIPLETS), random.choice(up)))
        self.scheduler.after(self.scheduler.random.expovariate(EVENTS_PER_SECOND), self._next)

    def _kill(self) -> None:
        """Crash the leader if all nodes are up, and schedule the next attempt."""
        processes = list(self.simulation.processes.values())
        leaders = [p for p in processes if p.replica is not None and p.replica.engine.is_leader]
        if leaders and all(p.up for p in processes):
            self._killed += 1
            leaders[0].crash(self.scheduler.random.uniform(0.1, 1.0))
        if self._killed < self.kills:
            self.scheduler.after(self.scheduler.random.uniform(0.3, 2.0), self._kill)

    def _tables(self) -> Any:
        (leader,) = (
            p.replica
            for p in self.simulation.processes.values()
            if p.replica is not None and p.replica.engine.is_leader
        )
        return leader.applier.tables(NAME)

    def _totals(self) -> Counter[str]:
        totals: Counter[str] = Counter()
        for deferred, passed, _, _ in read_totals(self._tables()).values():
            totals += Counter(deferred=deferred, passed=passed)
        return totals

    def _compare(self, counted: Counter[str]) -> None:
        answered = Counter(
            "deferred" if event.deferred else "passed" for event in self.events if event.deferred is not None
        )
        unanswered = sum(event.deferred is None for event in self.events)
        if unanswered:
            self.wrong.append(f"{unanswered} events were never answered")
        if counted != answered:
            self.wrong.append(f"the totals say {dict(counted)}, the events were told {dict(answered)}")
        by_triplet: dict[int, Counter[str]] = {}
        for event in self.events:
            by_triplet.setdefault(event.triplet, Counter())["deferred" if event.deferred else "passed"] += 1
        for triplet, wanted in by_triplet.items():
            record = read_record(self._tables(), triplet.to_bytes(16, "big"))
            found: Counter[str] = Counter()
            if record:
                for _, deferred, passed in record.counters:
                    found += Counter(deferred=deferred, passed=passed)
            if found != wanted:
                self.wrong.append(f"triplet {triplet} counts {dict(found)}, its events were {dict(wanted)}")


def report(kills: int, seed: int) -> int:
    """Run the simulation and print its result. Return 1 if a counter is wrong."""
    found = CountingRun(kills, seed).run()
    print(
        f"counting/{seed}: the leader was killed {found.kills} times; {found.events} distinct events, "
        f"asked {found.asked} times; "
        f"the counters say {found.counted}"
    )
    for line in found.wrong:
        print(line)
    return int(bool(found.wrong) or found.counted != found.events)
