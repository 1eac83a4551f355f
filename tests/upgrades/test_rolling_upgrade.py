"""Generated rolling upgrades of a product, whose callers never pause.

A seed changes a class and a type of settings, and upgrades host by host, with workers of both releases. Every
acknowledged value must read right afterwards. Each host must start, or be refused with a way forward that works.

`SEED=100 SCALE=50 ./run test tests/upgrades/test_rolling_upgrade.py` runs the 200 seeds from 100 on. A seed fixes the
changes and the steps, but not how the threads interleave.
"""

import os
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from random import Random

import pytest

from raftcluster import DataVersion, Node, Rejected, Worker
from raftcluster.testing import Cluster
from tests.support.helpers import SEED, eventually
from tests.upgrades.classes import ClassScenario
from tests.upgrades.settings import SettingsScenario

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SEEDS = range(SEED, SEED + 4 * int(os.environ.get("SCALE", "1")))
HOSTS = 3
CALL_INTERVAL = 0.1
"""A thread calls at this pace to save processor time. Around the switch, the callers of the classes run flat out."""
MAX_CALL_INTERVAL = 0.6
"""On a busy machine the pace falls, so that the callers do not starve the upgrade."""


class CallingThread:
    """A thread that makes one call after the other, until it is told to stop."""

    def __init__(self, call: Callable[[], None], hurry: threading.Event) -> None:
        self.calls = 0
        self._hurry = hurry
        self.stopping = threading.Event()
        self._thread = ThreadPoolExecutor(1)
        self._work = self._thread.submit(self._run, call)

    def _run(self, call: Callable[[], None]) -> None:
        while not self.stopping.is_set():
            began = time.monotonic()
            call()
            self.calls += 1
            took = time.monotonic() - began
            self._hurry.wait(min(CALL_INTERVAL + 5 * took, MAX_CALL_INTERVAL))

    def wait_for_calls(self, calls: int) -> None:
        """Wait until the thread has made this many calls or has stopped. This raises what a call has raised."""
        eventually(lambda: self.calls >= calls or self._work.done())
        if self._work.done():
            self._work.result()

    def close(self) -> None:
        self.stopping.set()
        self._thread.shutdown()
        self._work.result()


def wait_for_progress(threads: Sequence[CallingThread], more_calls: int = 1) -> None:
    goals = {thread: thread.calls + more_calls for thread in threads}
    for thread, calls in goals.items():
        thread.wait_for_calls(calls)


def request_stop(threads: Sequence[CallingThread]) -> None:
    for thread in threads:
        thread.stopping.set()


def start_next_release(cluster: Cluster, number: int, classes: ClassScenario) -> Node:
    while True:
        try:
            return cluster.start(number, *classes.machines(2))
        except (Rejected, DataVersion) as refusal:
            classes.apply_remedy(refusal)


def upgrade_under_load(cluster: Cluster, classes: ClassScenario, settings: SettingsScenario, random: Random) -> None:
    order = random.sample(range(HOSTS), HOSTS)
    threads: list[CallingThread] = []
    hurry = {classes: threading.Event(), settings: threading.Event()}
    with ExitStack() as running:

        def launch(host: Node | Worker, release: int) -> list[CallingThread]:
            """Start the product at a host. Each scenario has a thread, so that one cannot block the other."""
            settings.start(host, release)
            started = []
            for scenario in (classes, settings):
                call = partial(scenario.work, host, release, Random(random.random()))
                started.append(running.enter_context(closing(CallingThread(call, hurry[scenario]))))
            threads.extend(started)
            return started

        def launch_worker(number: int, release: int) -> None:
            launch(running.enter_context(Worker(cluster.worker(number).path)), release)

        embedders = [launch(node, 1) for node in cluster]
        for number in (order[0], random.choice(order[1:])):
            launch_worker(number, 1)  # These workers outlive the switch.
        for number in order:
            wait_for_progress(threads)
            request_stop(embedders[number])  # Their last calls are still under way when the node ends.
            if random.random() < 0.2:
                cluster.kill(number)
            else:
                cluster.stop(number)
            if number == order[-1]:
                classes.served_release = None
                if random.random() < 0.7:
                    cluster.partition([order[0]])  # The switch then overtakes all calls that this node has taken.
                hurry[classes].set()
            node = start_next_release(cluster, number, classes)
            hurry[classes].clear()
            cluster.heal()
            launch(node, 2)
            if number == order[0]:
                launch_worker(random.choice(order), 2)  # Its node may still run release 1.
        eventually(lambda: all(map(classes.has_switched, cluster)))
        classes.served_release = 2
        for event in hurry.values():
            event.set()
        wait_for_progress(threads, more_calls=3)
        request_stop(threads)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_rolling_upgrade_under_load_preserves_every_acknowledged_value(seed: int) -> None:
    print(f"SEED={seed}")
    random = Random(seed)
    classes = ClassScenario(random)
    settings = SettingsScenario(random)
    with Cluster(HOSTS, *classes.machines(1), mail=False, replay=False) as cluster:
        upgrade_under_load(cluster, classes, settings, random)
        settings.finish(list(cluster))
        cluster.stop(0)
        cluster.start(0, *classes.machines(3))
        classes.finish(list(cluster))
    print(classes, settings)
