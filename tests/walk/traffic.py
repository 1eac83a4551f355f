"""The threads that run the product on a host, and report its errors to the model."""

import random
import threading
import time
from collections import Counter, deque
from collections.abc import Generator, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count

from raftcluster import RaftclusterError
from tests.walk.hosts import note
from tests.walk.model import Rule
from tests.walk.product import USES, Product, Use

PAUSE_SECONDS = 0.2
"""The pause between two uses, which only limits the load."""
LETTERS = str.maketrans("0123456789", "ghijklmnop")
"""The greylist ignores the digits in a sender."""


class Run:
    """One use of the product, which runs from one `yield` to the next."""

    def __init__(self, product: Product, use: Use, name: str, membership: str | None) -> None:
        self.use = use
        self.membership = membership
        self._product = product
        self._name = name
        self._parts = self._run()
        self._has_name = False

    def _run(self) -> Iterator[None]:
        if isinstance(result := self.use.run(self._product, self._name), Generator):
            yield from result

    def advance(self) -> bool:
        """Make the next calls. Return True if more of them are to come."""
        began = time.monotonic()
        try:
            next(self._parts)
        except StopIteration:
            return False
        except RaftclusterError as error:
            what = f"{self.use} of {self._name}"
            if self.use.rule is not Rule.REFUSED:
                note(f"{what}, after {time.monotonic() - began:.1f} s: {error!r}")
            has_stayed = self.membership is not None and self._product.membership() == self.membership
            has_old_name = self._has_name and not has_stayed
            self._product.model.note_error(what, self.use.rule, error, began, has_old_name)
            return False
        self._has_name = True
        return True

    def finish(self) -> None:
        while self.advance():
            pass


class Traffic:
    """Runs random uses on one host. Some of them keep their names until the host is in another cluster."""

    def __init__(self, host: str, product: Product, seed: int) -> None:
        self._host = host
        self._product = product
        self._random = random.Random(f"{seed} {host}")
        self._numbers = count()
        self._membership = product.membership()
        self._waiting = deque[Run]()
        self._is_ending = threading.Event()
        self._threads = ThreadPoolExecutor(len(USES) + 1)
        self._running: list[Future[None]] = [self._threads.submit(self._run_at_random)]

    def _new_run(self, use: Use) -> Run:
        return Run(self._product, use, f"{self._host}-{next(self._numbers)}".translate(LETTERS), self._membership)

    def _run_at_random(self) -> None:
        weights = [each.weight for each in USES]
        while not self._is_ending.wait(PAUSE_SECONDS):
            self._membership = self._product.membership()
            while self._membership and self._waiting and self._waiting[0].membership != self._membership:
                self._waiting.popleft().finish()
            (use,) = self._random.choices(USES, weights)
            run = self._new_run(use)
            if run.advance():
                if Counter(each.use for each in self._waiting)[use] < 2 and self._random.random() < 0.6:
                    self._waiting.append(run)
                else:
                    run.finish()

    def start_every_use(self) -> list[Future[None]]:
        """Start each use once, on a thread of its own."""
        runs = [self._new_run(use) for use in USES]
        started = [self._threads.submit(each.finish) for each in runs]
        self._running += started
        return started

    def stop(self) -> None:
        self._is_ending.set()

    def finish(self) -> None:
        """Wait for the running uses, and complete those that are waiting for another cluster."""
        self.stop()
        for each in self._running:
            each.result()
        while self._waiting:
            self._waiting.popleft().finish()
        self._threads.shutdown()
