"""Draws the steps and the faults of a walk, and checks after each round which clusters the hosts have formed."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from raftcluster import Incomplete, InProgress, OutcomeUnknown, RaftclusterError
from raftcluster.storage.unmerged import is_merging
from tests.lifecycle.crash_points import LEAVING, MERGED, MOVE, STEPS
from tests.support.helpers import eventually
from tests.support.smtp_server import SmtpServer
from tests.walk import inventory, steps
from tests.walk.clusters import (
    Clusters,
    Outcome,
    Step,
    after,
    after_any_order,
    cluster_of,
    describe,
    possible_steps,
    standalone,
)
from tests.walk.hosts import SECONDS, Host, View, note
from tests.walk.model import DEADLINE_SECONDS, Model
from tests.walk.product import Product
from tests.walk.traffic import Traffic

PATIENCE_SECONDS = 10.0
"""How long the administrator waits for a step under faults, and for the hosts to recover by themselves."""
DELAY_SECONDS = 1.5
"""The longest time between the beginning of a step and a fault, or a second step."""
VIEW_SECONDS = 0.3
"""The pause before each look at the hosts, which only limits the load."""
WEIGHTS = {"join": 8, "import": 2, "remove": 3, "leave": 3, "dismantle": 3}
RENAMES = [f"file.rename.{side}:{number}" for side in ("before", "after") for number in range(1, 15)]
JOINING = [*[MERGED] * 8, *(f"{MOVE}:{number}" for number in range(1, 16)), *RENAMES]
ENDING = [*STEPS, *LEAVING, *RENAMES[::4]]


class Walk:
    """Standalone hosts under the product's traffic, and an administrator who takes random steps.

    Each round begins and ends with all hosts running, and in agreement about their clusters.
    """

    def __init__(self, folder: Path, seed: int, size: int) -> None:
        self.model = Model()
        self._seed = seed
        self._random = random.Random(seed)
        self._running = ExitStack()
        self._receiver = self._running.enter_context(SmtpServer())
        hosts = [Host(folder, number + 1, self._receiver.port) for number in range(size)]
        self._hosts = {each.name: each for each in hosts}
        self._clusters = standalone(self._hosts)
        self._traffic: dict[str, Traffic] = {}

    def __enter__(self) -> Self:
        with self._running as running:
            self._threads = running.enter_context(ThreadPoolExecutor(8))
            for host in self._hosts.values():
                running.enter_context(host.client)
                host.start()
                running.callback(host.kill)
            self._expect({self._clusters})
            for name, host in self._hosts.items():
                product = Product(host.path, self.model)
                running.enter_context(product.worker)
                self._traffic[name] = Traffic(name, product, self._seed)
                running.callback(self._traffic[name].stop)
            self._running = running.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for each in self.model.findings:
            note(f"finding: {each}")
        self._running.close()

    # ---- Rounds

    def run(self, rounds: list[Callable[[Walk], None]]) -> None:
        """Form a first cluster, and then play the rounds in a random order."""
        self.one_step()
        for play in self._random.sample(rounds, len(rounds)):
            play(self)

    def one_step(self) -> None:
        self._take(self._draw_step(self._clusters))

    def slow_step(self) -> None:
        """Take a step that outlasts the deadline of a call, while every call is waiting for it."""
        step = self._draw_step(self._clusters)
        host = self._hosts[step.other if step.kind == "remove" else step.host]
        moment = self._random.choice(["stop", "start"])
        host.pause_next_restart(moment)
        taken = self._threads.submit(self._take, step)
        host.wait_until_paused()
        note(f"every call waits for the {moment} of {host}")
        uses = self._traffic[host.name].start_every_use()
        wait(uses, DEADLINE_SECONDS + 1)
        host.resume()
        taken.result()

    def two_steps_at_once(self) -> None:
        """Take two steps at once. A join by files becomes a plain one, because it is itself a step on each host."""
        first = self._draw_step(self._clusters)
        second = self._draw_step(self._clusters, without=first.host)
        first, second = (each._replace(kind="join") if each.kind == "import" else each for each in (first, second))
        attempts = {first: self._start(first)}
        self._delay()
        attempts[second] = self._start(second)
        outcomes = {step: each.result(SECONDS) for step, each in attempts.items()}
        allowed = after_any_order(self._clusters, outcomes)
        assert allowed, f"no order of the steps explains {outcomes} in {describe(self._clusters)}"
        self._expect(allowed)

    def steps_with_a_fault(self) -> None:
        """Take up to three steps. A fault begins before or during the first, and lasts until the last has had time."""
        with self.model.fault():
            attempts = []
            clusters = self._clusters
            for number in range(self._random.choice([1, 1, 2, 3])):
                step = self._draw_step(clusters)
                fault = self._draw_fault(step) if number == 0 else None
                if fault and (fault.__name__ == "failpoint" or self._random.random() < 0.4):
                    fault()
                    fault = None
                attempts.append(attempt := self._start(step, may_split=True))
                if fault:
                    self._delay()
                    fault()
                wait([attempt], PATIENCE_SECONDS)
                if attempt.done() and attempt.result() == "done":
                    clusters = after(clusters, step) or clusters
            self._end_faults()
            for each in attempts:
                each.result(SECONDS)
            self._recover()

    # ---- Choices

    def _draw_step(self, clusters: Clusters, without: str = "") -> Step:
        possible = [each for each in possible_steps(clusters) if each.host != without]
        kinds = sorted({each.kind for each in possible})
        (kind,) = self._random.choices(kinds, [WEIGHTS[each] for each in kinds])
        possible = [each for each in possible if each.kind == kind]
        # Large clusters would otherwise be rare.
        sizes = [len(cluster_of(clusters, each.other or each.host)) ** 2 for each in possible]
        return self._random.choices(possible, sizes)[0]

    def _draw_fault(self, step: Step) -> Callable[[], None]:
        hosts = list(self._hosts.values())
        concerned = cluster_of(self._clusters, step.host) | cluster_of(self._clusters, step.other or step.host)
        victim = self._hosts[self._random.choice(sorted(concerned))]

        def failpoint() -> None:
            if step.kind in ("join", "import"):
                self._hosts[step.host].arm(self._random.choice(JOINING))
            else:
                host = {"remove": step.other, "leave": step.host, "dismantle": victim.name}[step.kind]
                self._hosts[host].arm(self._random.choice(ENDING))

        def power_failure() -> None:
            for host in hosts:
                host.kill()

        def partition() -> None:
            note(f"cut {victim} off")
            for host in hosts:
                host.cut_off([each for each in hosts if (each is victim) != (host is victim)])

        return self._random.choices([failpoint, victim.kill, victim.stop, power_failure, partition], [3, 3, 1, 1, 3])[0]

    def _delay(self) -> None:
        threading.Event().wait(DELAY_SECONDS * self._random.random() ** 3)

    # ---- Steps

    def _attempt(self, step: Step, take: Callable[[], object]) -> Outcome:
        note(str(step))
        began = time.monotonic()
        try:
            take()
        except Incomplete as error:
            note(f"{step} is done, but: {error.message}")
            self.model.note_copies(began)
        except RaftclusterError as error:
            note(f"{step} has failed: {error!r}")
            return "unknown" if isinstance(error, OutcomeUnknown | InProgress) else "refused"
        else:
            note(f"{step} is done")
        return "done"

    def _start(self, step: Step, *, may_split: bool = False) -> Future[Outcome]:
        return self._threads.submit(self._attempt, step, steps.prepare(step, self._hosts, may_split=may_split))

    def _take(self, step: Step) -> None:
        """Take a step until it succeeds, and check its result."""
        take = steps.prepare(step, self._hosts)
        eventually(lambda: self._attempt(step, take) == "done", SECONDS, f"{step} succeeds")
        self._expect(after_any_order(self._clusters, {step: "done"}))

    # ---- The hosts' clusters

    def _views(self) -> dict[str, View]:
        threading.Event().wait(VIEW_SECONDS)
        for host in self._hosts.values():
            assert not host.has_crashed()
        return {name: host.view() for name, host in self._hosts.items()}

    def _expect(self, allowed: set[Clusters]) -> None:
        def have_formed() -> bool:
            views = self._views()
            self._clusters = _agreed(views) or self._clusters
            return _agreed(views) in allowed

        eventually(have_formed, SECONDS, f"the hosts form {' or '.join(map(describe, allowed))}")
        note(describe(self._clusters))

    def _end_faults(self) -> None:
        note("the faults end")
        for host in self._hosts.values():
            host.has_crashed()
            host.disarm()
            host.cut_off([])
            if not host.is_up:
                host.start()

    def _recover(self) -> None:
        """Wait until the hosts agree. If they need the administrator, do what the manual says."""
        patience_ends = time.monotonic() + PATIENCE_SECONDS

        def agree() -> Clusters | None:
            views = self._views()
            if not _agreed(views) and (step := _remedy(views, time.monotonic() > patience_ends)):
                self._start(step, may_split=True).result(SECONDS)
            return _agreed(views)

        self._clusters = eventually(agree, SECONDS, "the hosts recover")  # type: ignore[assignment]
        note(describe(self._clusters))

    # ---- The end

    def finish(self) -> list[str]:
        """Release the mail in each cluster, bring all hosts together, and return what contradicts the model."""
        note("the traffic ends")
        for traffic in self._traffic.values():
            traffic.stop()
        for traffic in self._traffic.values():
            traffic.finish()
        self._wait_for_merges()
        note("release all mail")
        for cluster in self._clusters:
            inventory.release_without_confirmation(self._hosts[min(cluster)].client)
        for name, count in Counter(inventory.subject(each.data) for each in self._receiver.taken).items():
            self.model.expect(count == 1, f"message {name} was delivered {count} times without a confirmation")

        largest = max(sorted(map(sorted, self._clusters)), key=len)
        for name in sorted(self._hosts.keys() - largest):
            if len(cluster_of(self._clusters, name)) > 1:
                self._take(Step("dismantle", name))
            self._take(Step("join", name, largest[0]))
        self._wait_for_merges()
        self.model.findings += inventory.differences(self._hosts[largest[0]].client, self.model)
        return self.model.findings

    def _wait_for_merges(self) -> None:
        eventually(lambda: not any(is_merging(each.path) for each in self._hosts.values()), SECONDS, "the merges end")


def _agreed(views: dict[str, View]) -> Clusters | None:
    """Return the clusters, if each has a quorum, and lists exactly the hosts that count themselves as its members."""
    for view in views.values():
        if not view.has_quorum or view.members != {
            n for n, each in views.items() if each.cluster_id == view.cluster_id
        }:
            return None
    return frozenset(view.members for view in views.values())


def _remedy(views: dict[str, View], is_overdue: bool) -> Step | None:
    """Return the step for a cluster that lists a host which has gone on alone.

    A host whose cluster works and still lists it gets no help, because it has to find its way back by itself.
    """
    if any(each.state == "down" for each in views.values()):
        return None
    for name, view in views.items():
        gone = sorted(each for each in view.members if views[each].cluster_id != view.cluster_id)
        fellows = [each for each in views.values() if each.cluster_id == view.cluster_id]
        is_awaited = any(each.has_quorum and name in each.members for each in fellows)
        if gone and view.has_quorum:
            return Step("remove", name, gone[0])
        if is_overdue and not is_awaited and (gone or not view.members):
            return Step("leave", name)
    return None
