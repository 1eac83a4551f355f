"""The log's files under repeated faults.

The process crashes in the middle of any call, the power fails, or the disk is full or broken.

However often that happens, an opened log is the result of some prefix of what was submitted. Nothing is missing that
was once durable, which means that it was reported so or was read by an earlier opening. `RAFTCLUSTER_LOG_LIVES` sets
how many directories are tried, each in about ten processes.
"""

import os
import tempfile
import threading
from collections.abc import Callable, Sequence
from copy import deepcopy
from pathlib import Path
from random import Random

import pytest

from raftcluster.errors import StorageFailed, StorageFull
from raftcluster.internal import limits
from raftcluster.storage import log
from raftcluster.storage.log import LogStore
from raftcluster.storage.ports import LogImage, Record
from tests.storage.disk import Disk, ProcessCrashed
from tests.storage.models import LogModel
from tests.support.helpers import SEED, memory

pytestmark = pytest.mark.slow

LIVES = int(os.environ.get("RAFTCLUSTER_LOG_LIVES", "100"))
PROCESSES = 10
SEGMENTS = ((1_024, 4_096), (2_048, 2_048), (6_000, 20_000))
SIZES = (0, 10, 100, 500, 3_000)


class FakeThreading:
    """A stand-in for the log's threads.

    The test calls the writer itself, and runs the work that fills the next segment at some moment at which it could
    run.
    """

    Condition, Event, Lock = threading.Condition, threading.Event, threading.Lock
    get_ident = threading.get_ident

    def __init__(self) -> None:
        self.ahead: list[Thread] = []

    def Thread(self, target: Callable[[], None], name: str, daemon: bool) -> Thread:  # noqa: N802 - as in threading
        made = Thread(target)
        if name.endswith("ahead"):
            self.ahead.append(made)
        return made


class Thread:
    def __init__(self, target: Callable[[], None]) -> None:
        self._target: Callable[[], None] | None = target

    def start(self) -> None:
        """Do nothing. The target runs in `join`."""

    def join(self) -> None:
        target, self._target = self._target, None
        if target is not None:
            target()


class CrashScenario:
    """A series of simulated processes that open, write and crash on the same log directory."""

    def __init__(self, folder: Path, seed: int, patch: pytest.MonkeyPatch, tear_sizes: tuple[int, ...]) -> None:
        self._rng = Random(seed)
        self.disk = Disk(folder, self._rng)
        self.disk.tear_sizes = tear_sizes
        self._threads = FakeThreading()
        patch.setattr(log, "threading", self._threads)
        self.disk.install(patch)
        self._durable = LogModel()
        """The state that must survive."""
        self._submitted: list[Sequence[Record]] = []
        """The later batches, of which any prefix may survive."""
        self.opened = 0

    def run(self) -> None:
        for _ in range(PROCESSES):
            self.disk.calls_until_crash = self._rng.choice((-1, self._rng.randint(1, 8), self._rng.randint(1, 60)))
            if self._rng.random() < 0.3:
                self.disk.state = self._rng.choice(("full", "full", "broken", "no descriptors"))
            try:
                self._run_process()
            except ProcessCrashed:
                pass
            self._threads.ahead.clear()
            self.disk.restart(power_loss=self._rng.random() < 0.5)
        self._run_process(busy=False)

    def _run_process(self, *, busy: bool = True) -> None:
        state, self.disk.state = self.disk.state, self._rng.choice(("healthy", self.disk.state))
        try:
            store = LogStore(self.disk.folder)
        except (StorageFull, StorageFailed) as error:
            if self.disk.state == "healthy" or "corrupt" in str(error):
                raise
            return
        self.opened += 1
        self.disk.state = state
        self._check_recovered(store.load())
        if busy:
            self._write_records(store)
        store.close()

    def _check_recovered(self, image: LogImage) -> None:
        # The recovered log must equal the durable state plus some prefix of the later batches.
        model = self._durable
        while model.image() != image:
            assert self._submitted, f"{describe(image)} is no state behind {describe(self._durable.image())}"
            if model is self._durable:
                model = deepcopy(model)
            model.apply(self._submitted.pop(0))
        self._durable, self._submitted = model, []

    def _write_records(self, store: LogStore) -> None:
        rng = self._rng
        waiting: list[tuple[int, Sequence[Record]]] = []
        newest, ticket = deepcopy(self._durable), 0
        for _ in range(rng.randint(1, 25)):
            # Queue some batches.
            for _ in range(rng.choice((1, 1, 2, 5))):
                records = random_records(rng, newest)
                newest.apply(records)
                ticket += 1
                self._submitted.append(records)
                waiting.append((ticket, records))

            # Attempt the write, sometimes after the next segment has been preallocated.
            if self._threads.ahead and rng.random() < 0.5:
                self._threads.ahead.pop().join()
            store._attempt(waiting)
            if store.health == "failed":
                assert self.disk.state == "broken", store._refused
                break
            if not waiting:
                self._durable, self._submitted = deepcopy(newest), []

            # Occasionally read the log back, or let a transient fault end.
            if rng.random() < 0.1:
                assert store._read() == self._durable.image()
            if rng.random() < 0.1:
                self.disk.state = "broken" if self.disk.state == "broken" else "healthy"


def random_records(rng: Random, model: LogModel) -> list[Record]:
    """Return a random batch of records that is valid after `model`, including edge cases."""
    model = deepcopy(model)
    records: list[Record] = []
    for _ in range(rng.randint(0, 4)):
        first, last = min(model.entries, default=0), max(model.entries, default=0)
        what = rng.random()
        record: Record
        if what < 0.60:
            index = last + 1 if last else rng.choice((1, model.commit + 1, rng.randint(1, 90)))
            record = ("append", rng.randbytes(rng.choice(SIZES)), index, rng.randint(1, 300))
        elif what < 0.72:
            record = ("vote", model.term + rng.randint(0, 1), rng.choice((None, "a", "node-b")))
        elif what < 0.80:
            record = (
                "truncate",
                rng.randint(first, last + 1) if rng.random() < 0.8 else rng.choice((0, last + 9)),
            )
        elif what < 0.90:
            record = ("cut", rng.randint(first, last) if rng.random() < 0.8 else rng.choice((0, last + 9)))
        elif what < 0.92:
            record = ("reset",)
        else:
            record = ("commit", rng.choice((last, 256 * last)))
        records.append(record)
        model.apply([record])
    return records


def describe(image: LogImage) -> str:
    return (
        f"{[(len(entry[0]), *entry[1:]) for entry in image.entries]} term {image.term} vote {image.vote} commit "
        f"{image.commit}"
    )


def run_scenarios(seeds: Sequence[int], tear_sizes: tuple[int, ...]) -> tuple[int, int]:
    """Run a scenario for each seed. Return the numbers of crashes during a call and of successful opens."""
    crashes = opened = 0
    for seed in seeds:
        first, most = SEGMENTS[seed % len(SEGMENTS)]
        with tempfile.TemporaryDirectory(dir=memory()) as folder, pytest.MonkeyPatch.context() as patch:
            patch.setattr(limits, "FIRST_SEGMENT_BYTES", first)
            patch.setattr(limits, "SEGMENT_BYTES", most)
            scenario = CrashScenario(Path(folder), seed, patch, tear_sizes)
            try:
                scenario.run()
            except BaseException as error:
                error.add_note(f"seed {seed}")
                raise
            finally:
                scenario.disk.restart(power_loss=False)
        crashes, opened = crashes + scenario.disk.crashes, opened + scenario.opened
    return crashes, opened


def test_durable_records_survive_random_crashes_and_disk_faults() -> None:
    start = SEED * LIVES
    crashes, opened = run_scenarios(range(start, start + LIVES), (512, 4096))
    print(f"{crashes} processes ended in the middle of a call, {opened} logs were opened")
    assert crashes > LIVES
    assert opened > LIVES
