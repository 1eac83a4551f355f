"""The log's files under repeated faults.

The process ends in the middle of any call, the power fails, or the disk is full or broken.

However often that happens, an opened log is the result of some prefix of what was submitted. Nothing is missing that
was once durable, which means that it was reported so or was read by an earlier opening. `RAFTCLUSTER_LOG_LIVES` sets
how many directories are tried, each in about ten processes.
"""

from __future__ import annotations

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
from tests.storage.disk import Disk, Ended
from tests.storage.models import LogModel
from tests.support.helpers import SEED, memory

pytestmark = pytest.mark.slow

LIVES = int(os.environ.get("RAFTCLUSTER_LOG_LIVES", "100"))
PROCESSES = 10
SEGMENTS = ((1_024, 4_096), (2_048, 2_048), (6_000, 20_000))
SIZES = (0, 10, 100, 500, 3_000)


class Threads:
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
        """It has not got its turn yet."""

    def join(self) -> None:
        target, self._target = self._target, None
        if target is not None:
            target()


class Life:
    """One directory, through several processes."""

    def __init__(self, folder: Path, seed: int, patch: pytest.MonkeyPatch, grains: tuple[int, ...]) -> None:
        self._chance = Random(seed)
        self.disk = Disk(folder, self._chance)
        self.disk.grains = grains
        self._threads = Threads()
        patch.setattr(log, "threading", self._threads)
        self.disk.install(patch)
        self._durable = LogModel()
        """What must be there."""
        self._submitted: list[Sequence[Record]] = []
        """What may be there, a ticket each, behind that."""
        self.opened = 0

    def live(self) -> None:
        for _ in range(PROCESSES):
            self.disk.left = self._chance.choice((-1, self._chance.randint(1, 8), self._chance.randint(1, 60)))
            if self._chance.random() < 0.3:
                self.disk.mood = self._chance.choice(("full", "full", "broken", "crowded"))
            try:
                self._process()
            except Ended:
                pass
            self._threads.ahead.clear()
            self.disk.end(power=self._chance.random() < 0.5)
        self._process(busy=False)

    def _process(self, *, busy: bool = True) -> None:
        mood, self.disk.mood = self.disk.mood, self._chance.choice(("well", self.disk.mood))
        try:
            store = LogStore(self.disk.folder)
        except (StorageFull, StorageFailed) as error:
            if self.disk.mood == "well" or "corrupt" in str(error):
                raise
            return
        self.opened += 1
        self.disk.mood = mood
        self._found(store.load())
        if busy:
            self._work(store)
        store.close()

    def _found(self, image: LogImage) -> None:
        model = self._durable
        while model.image() != image:
            assert self._submitted, f"{told(image)} is no state behind {told(self._durable.image())}"
            if model is self._durable:
                model = deepcopy(model)
            model.apply(self._submitted.pop(0))
        self._durable, self._submitted = model, []

    def _work(self, store: LogStore) -> None:
        chance = self._chance
        waiting: list[tuple[int, Sequence[Record]]] = []
        newest, ticket = deepcopy(self._durable), 0
        for _ in range(chance.randint(1, 25)):
            for _ in range(chance.choice((1, 1, 2, 5))):
                records = some(chance, newest)
                newest.apply(records)
                ticket += 1
                self._submitted.append(records)
                waiting.append((ticket, records))
            if self._threads.ahead and chance.random() < 0.5:
                self._threads.ahead.pop().join()
            store._attempt(waiting)
            if store.health == "failed":
                assert self.disk.mood == "broken", store._refused
                break
            if not waiting:
                self._durable, self._submitted = deepcopy(newest), []
            if chance.random() < 0.1:
                assert store._read() == self._durable.image()
            if chance.random() < 0.1:
                self.disk.mood = "broken" if self.disk.mood == "broken" else "well"


def some(chance: Random, model: LogModel) -> list[Record]:
    """A ticket's records, odd ones among them, which follow those of `model`."""
    model = deepcopy(model)
    records: list[Record] = []
    for _ in range(chance.randint(0, 4)):
        first, last = min(model.entries, default=0), max(model.entries, default=0)
        what = chance.random()
        record: Record
        if what < 0.60:
            index = last + 1 if last else chance.choice((1, model.commit + 1, chance.randint(1, 90)))
            record = ("append", chance.randbytes(chance.choice(SIZES)), index, chance.randint(1, 300))
        elif what < 0.72:
            record = ("vote", model.term + chance.randint(0, 1), chance.choice((None, "a", "node-b")))
        elif what < 0.80:
            record = (
                "truncate",
                chance.randint(first, last + 1) if chance.random() < 0.8 else chance.choice((0, last + 9)),
            )
        elif what < 0.90:
            record = ("cut", chance.randint(first, last) if chance.random() < 0.8 else chance.choice((0, last + 9)))
        elif what < 0.92:
            record = ("reset",)
        else:
            record = ("commit", chance.choice((last, 256 * last)))
        records.append(record)
        model.apply([record])
    return records


def told(image: LogImage) -> str:
    return (
        f"{[(len(entry[0]), *entry[1:]) for entry in image.entries]} term {image.term} vote {image.vote} commit "
        f"{image.commit}"
    )


def lives(seeds: Sequence[int], grains: tuple[int, ...]) -> tuple[int, int]:
    """How often a process ended in the middle of a call, and how often the log was opened."""
    ends = opened = 0
    for seed in seeds:
        first, most = SEGMENTS[seed % len(SEGMENTS)]
        with tempfile.TemporaryDirectory(dir=memory()) as folder, pytest.MonkeyPatch.context() as patch:
            patch.setattr(limits, "FIRST_SEGMENT_BYTES", first)
            patch.setattr(limits, "SEGMENT_BYTES", most)
            life = Life(Path(folder), seed, patch, grains)
            try:
                life.live()
            except BaseException as error:
                error.add_note(f"seed {seed}")
                raise
            finally:
                life.disk.end(power=False)
        ends, opened = ends + life.disk.ends, opened + life.opened
    return ends, opened


def test_durable_records_survive_random_crashes_and_disk_faults() -> None:
    start = SEED * LIVES
    ends, opened = lives(range(start, start + LIVES), (512, 4096))
    print(f"{ends} processes ended in the middle of a call, {opened} logs were opened")
    assert ends > LIVES
    assert opened > LIVES
