"""A random walk through the steps of the wizard, on real processes that receive mail all the time.

The administrator and the senders use only `Client` and `Worker`. The checks compare what the senders were told with
what the hosts have in the end, so they need no model of the steps. A seed fixes the choices, but not the timing.
"""

import random
import signal
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from functools import cache, partial
from itertools import count, permutations
from pathlib import Path
from typing import NamedTuple, Self

from raftcluster import Client, Envelope, Incomplete, RaftclusterError, Rejected, Worker, write_bundle
from tests.examples import standalone_host
from tests.examples.standalone_host import CLUSTER
from tests.lifecycle.crash_points import LEAVING, MERGED, MOVE, STEPS
from tests.support.fork_server import ForkedChild
from tests.support.helpers import eventually, free_ports

SECONDS = 120.0
"""How long the wizard may refuse a step that has to succeed."""
PATIENCE_SECONDS = 4.0
"""How long the administrator waits for a step under faults. The next one then overlaps with it."""
FAULT_SECONDS = 2.0
"""The longest time between the beginning of a step and a fault."""
PAUSE_SECONDS = 0.25
"""The pause between two requests of a sender, which only limits the load."""
WEIGHTS = {"invite": 1, "join": 8, "import": 2, "remove": 3, "leave": 3, "dismantle": 3}
RENAMES = [f"file.rename.{side}:{number}" for side in ("before", "after") for number in range(1, 15)]
JOINING = [MERGED, *(f"{MOVE}:{number}" for number in range(1, 16)), *RENAMES]
ENDING = [*STEPS, *LEAVING, *RENAMES[::4]]


def note(text: str) -> None:
    """Print a line that sorts among those of the hosts' logs."""
    print(f"{datetime.now(UTC).astimezone():%F %T,%f}"[:-3] + f" walk: {text}\n", end="", flush=True)


class Host:
    """A service in its own process, and the administrator's client for it."""

    def __init__(self, folder: Path, number: int) -> None:
        self.name = f"mx{number}"
        self.path = folder / self.name
        self.ip = f"127.0.0.{10 + number}"
        (self._port,) = free_ports(1)
        self.client = Client(self.path)
        self.is_up = False
        self._is_armed = False

    def __str__(self) -> str:
        return self.name

    def start(self) -> None:
        note(f"start {self}")
        words = [standalone_host.__name__, str(self.path), self.name, f"{self.ip}:{self._port}"]
        self._child = ForkedChild(self.name, words, self.path.with_suffix(".log"), pipes=True)
        self.is_up = True
        self._is_armed = False

    def arm(self, failpoint: str) -> None:
        note(f"arm {failpoint} on {self}")
        self._is_armed = True
        with suppress(BrokenPipeError):  # An earlier failpoint has just killed it.
            self._child.tell(failpoint)

    def kill(self) -> None:
        if self.is_up:
            note(f"kill {self}")
            self.is_up = False
            self._child.kill()

    def stop(self) -> None:
        note(f"stop {self}")
        self.is_up = False
        status = self._child.stop(SECONDS)
        # SIGTERM ends a process that has not installed its handler yet.
        assert status in (0, -signal.SIGTERM) or self._is_crash(status), f"{self}: {status}\n{self._child.tail()}"

    def has_crashed(self) -> bool:
        """Return True if a failpoint has killed the process since the last call. Fail if it has ended by itself."""
        if not self.is_up or (status := self._child.process.poll()) is None:
            return False
        assert self._is_crash(status), f"{self} has ended with {status}:\n{self._child.tail()}"
        note(f"{self} has died at its failpoint")
        self.is_up = False
        self._child.kill()
        return True

    def _is_crash(self, status: int) -> bool:
        return self._is_armed and status == -signal.SIGKILL

    def answers(self) -> bool:
        with suppress(RaftclusterError):
            return bool(self.client.cluster_id)
        return False

    def state(self) -> str:
        with suppress(RaftclusterError):
            return self.client.cluster.state()
        return "down"

    def members(self) -> set[str]:
        """Return the names that the host lists, or none if it does not answer or has no state yet."""
        with suppress(RaftclusterError):
            return {each.name for each in self.client.members.list()}
        return set()

    def read_messages(self) -> list[bytes]:
        """Return the held messages that can be read."""
        messages = []
        after = ""
        with suppress(RaftclusterError):
            while True:
                page = self.client.quarantine.list(after)
                for each in page.messages:
                    with suppress(RaftclusterError):
                        messages.append(self.client.quarantine.export(each.id))
                if not (after := page.next):
                    break
        return messages


class Change(NamedTuple):
    """An acknowledged change of a setting."""

    host: str
    revision: int
    began: float
    ended: float


class Traffic:
    """Sends mail and changes of a setting to each host, and records what was acknowledged."""

    def __init__(self, hosts: list[Host]) -> None:
        self.acknowledged: dict[bytes, str] = {}
        """Each message, with the name of the host that has accepted it."""
        self.deferrals: list[str] = []
        self._changes = defaultdict[str, list[Change]](list)
        self._is_ending = threading.Event()
        self._threads = ThreadPoolExecutor(2 * len(hosts))
        self._senders = [self._threads.submit(send, host) for host in hosts for send in (self._mail, self._change)]

    def end(self) -> None:
        self._is_ending.set()
        self._threads.shutdown()
        for sender in self._senders:
            sender.result()

    def _mail(self, host: Host) -> None:
        """Repeat each message until it is acknowledged, as a mail server does."""
        envelope = Envelope("anna@example.net")
        envelope.rcpt("ben@example.org")
        number = 0
        with Worker(host.path) as worker:
            while not self._is_ending.wait(PAUSE_SECONDS):
                subject = f"{host}-{number}"
                message = f"Subject: {subject}\r\n\r\n".encode() + f"{subject}\r\n".encode() * 10 ** (number % 4)
                try:
                    message_id = worker.quarantine.hold(envelope, message)
                except RaftclusterError as error:
                    self.deferrals.append(f"{subject}: {error!r}")
                else:
                    note(f"{subject} is held as {message_id}")
                    self.acknowledged[message] = host.name
                    number += 1

    def _change(self, host: Host) -> None:
        with Worker(host.path) as worker:
            for number in count():
                if self._is_ending.wait(2 * PAUSE_SECONDS):
                    return
                with suppress(RaftclusterError):
                    cluster_id = host.client.cluster_id
                    began = time.monotonic()
                    revision = worker.config.set("walk/last", f"{host}-{number}")
                    change = Change(host.name, revision, began, time.monotonic())
                    if host.client.cluster_id == cluster_id:
                        self._changes[cluster_id].append(change)

    def check_one_history_per_cluster(self) -> None:
        """Check that no cluster id had two halves, which would have counted their revisions separately."""
        assert self._changes
        for cluster_id, changes in self._changes.items():
            for one, other in permutations(changes, 2):
                assert one.revision != other.revision, f"{cluster_id} is split: {one}, {other}"
                assert one.ended > other.began or one.revision < other.revision, f"{cluster_id}: {one}, {other}"


class Step(NamedTuple):
    """A step of the wizard, the hosts that it concerns most, and the failpoints that the first of them may reach."""

    kind: str
    hosts: list[Host]
    failpoints: list[str]
    take: Callable[[], object]

    def __str__(self) -> str:
        return " ".join(map(str, [self.kind, *self.hosts]))


class Walk:
    """Standalone hosts under traffic, and an administrator who takes random steps."""

    def __init__(self, folder: Path, seed: int, size: int) -> None:
        self._random = random.Random(seed)
        self._hosts = [Host(folder, number + 1) for number in range(size)]
        self._steps: list[Future[bool]] = []
        self._failed: Step | None = None
        self.counts = Counter[str]()

    def __enter__(self) -> Self:
        with ExitStack() as running:
            self._threads = running.enter_context(ThreadPoolExecutor(32))
            for host in self._hosts:
                running.enter_context(host.client)
                host.start()
                running.callback(host.kill)
            self._wait(lambda: all(each.state() == "standalone" for each in self._hosts), "the hosts have started")
            self.traffic = Traffic(self._hosts)
            running.callback(self.traffic.end)
            self._wait_for_mail()
            self._running = running.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def _wait[T](self, condition: Callable[[], T], what: str) -> T:
        """Wait for `condition`. Like a service manager, restart the hosts that die at a failpoint meanwhile."""

        def supervised() -> T:
            for host in self._note_crashes():
                host.start()
            return condition()

        return eventually(supervised, SECONDS, what)

    def _note_crashes(self) -> list[Host]:
        crashed = [each for each in self._hosts if each.has_crashed()]
        self.counts["failpoints"] += len(crashed)
        return crashed

    def _wait_for_mail(self) -> None:
        known = len(self.traffic.acknowledged)
        names = {each.name for each in self._hosts}
        self._wait(lambda: names == set(list(self.traffic.acknowledged.values())[known:]), "each host accepts mail")

    # ---- The steps

    def _choose_step(self) -> Step | None:
        """Choose among the steps that the wizard offers on the hosts that answer."""
        views = {host: host.members() for host in self._hosts if host.is_up and host.answers()}
        offers = defaultdict[str, list[Step]](list)

        def offer(kind: str, hosts: list[Host], failpoints: list[str], take: Callable[[], object]) -> None:
            offers[kind].append(Step(kind, hosts, failpoints, take))

        for host, names in views.items():
            others = [each for each in self._hosts if each is not host and each.name in names]
            for joiner in self._hosts:
                if joiner is not host and views.get(joiner) == {joiner.name} and joiner.name not in names:
                    offer("invite", [host], RENAMES, partial(_invite, joiner, host))
                    for _ in range(len(names) ** 2):  # Large clusters would otherwise be rare.
                        offer("join", [joiner, host], JOINING, _joining(joiner, host))
                        offer("import", [joiner, host], JOINING, partial(_import, joiner, host))
            for other in others:
                offer("remove", [other, host], ENDING, partial(host.client.members.remove, other.name))
            if names != {host.name}:
                offer("leave", [host], ENDING, partial(_leave, host))
                offer("dismantle", [self._random.choice([host, *others]), host], ENDING, partial(_dismantle, host))
        kinds = [each for each in WEIGHTS if offers[each]]
        if not kinds:
            return None
        (kind,) = self._random.choices(kinds, [WEIGHTS[each] for each in kinds])
        return self._random.choice(offers[kind])

    def _attempt(self, step: Step) -> bool:
        note(str(step))
        try:
            step.take()
        except RaftclusterError as error:
            note(f"{step} has failed: {type(error).__name__}: {error}")
            return False
        note(f"{step} is done")
        return True

    def step_without_faults(self) -> None:
        step = self._choose_step()
        assert step is not None
        self._take(step)

    def _take(self, step: Step) -> None:
        """Take a step, which has to succeed, and wait until the hosts agree on their clusters."""
        self.counts[step.kind] += 1
        self._wait(partial(self._attempt, step), f"{step} succeeds")

        def have_settled() -> bool:
            views = {each.name: each.members() for each in self._hosts}
            agree = all(views[other] == names for names in views.values() for other in names)
            return agree and all(each.state() in ("standalone", "member") for each in self._hosts)

        self._wait(have_settled, "the hosts agree on their clusters")

    def form_cluster(self, size: int) -> None:
        """Join hosts until a cluster has `size` members. All hosts must be standalone."""
        first, *joiners = self._random.sample(self._hosts, size)
        for joiner in joiners:
            self._take(Step("join", [joiner, first], [], _joining(joiner, first)))

    def step_with_faults(self) -> None:
        """Start some of the hosts that are down, and take a step, before or during which a host may go down."""
        self._note_crashes()
        for host in self._hosts:
            if not host.is_up and self._random.random() < 0.5:
                host.start()
                if self._random.random() < 0.8:
                    self._wait(host.answers, f"{host} answers")
        # After an error, the manual advises taking the same step again.
        repeats = self._failed is not None and self._random.random() < 0.4
        step = self._failed if repeats else self._choose_step()
        if step is None:
            return
        self.counts[step.kind] += 1
        fault = self._random.choice(["none", "none", "failpoint", "failpoint", "kill", "kill", "kill", "stop"])
        if fault == "failpoint" and step.hosts[0].is_up:
            step.hosts[0].arm(self._random.choice(step.failpoints))
        self._steps.append(running := self._threads.submit(self._attempt, step))
        if fault in ("kill", "stop"):
            # The other hosts go on working after the step has returned, so the fault may come later.
            threading.Event().wait(FAULT_SECONDS * self._random.random() ** 2)
            victim = self._random.choice([*step.hosts, *self._hosts])
            is_power_failure = fault == "kill" and self._random.random() < 0.15
            for host in self._hosts if is_power_failure else [victim]:
                if host.is_up:
                    self.counts[fault] += 1
                    host.kill() if fault == "kill" else host.stop()
        wait([running], PATIENCE_SECONDS)
        self._failed = step if running.done() and not running.result() else None

    # ---- The way back

    def return_to_standalone(self) -> None:
        """Let each host leave. Those that are down start either beforehand, or only when it is their turn."""
        self._note_crashes()
        hosts = self._random.sample(self._hosts, len(self._hosts))
        if self._random.random() < 0.5:
            for host in hosts:
                if not host.is_up:
                    host.start()
        # A join that is still under way may undo a host's leaving, so all of them leave again once it has ended.
        for _ in range(2):
            for host in hosts:
                if not host.is_up:
                    host.start()
                self._wait(host.answers, f"{host} answers")
                self._wait(partial(self._attempt, Step("leave", [host], [], partial(_leave, host))), f"{host} leaves")
            self._wait(lambda: all(each.done() for each in self._steps), "all steps have returned")
        self.counts["succeeded under faults"] = sum(each.result() for each in self._steps)

        def are_standalone() -> bool:
            return all(each.state() == "standalone" and each.members() == {each.name} for each in hosts)

        self._wait(are_standalone, "all hosts are standalone")
        self._wait_for_mail()

    def check_nothing_is_lost(self) -> Counter[bytes]:
        """End the traffic, and read all held mail. Return how often each message is held."""
        self.traffic.end()
        self.traffic.check_one_history_per_cluster()
        self.counts["messages"] = len(self.traffic.acknowledged)
        held = Counter[bytes]()

        def lost_subjects() -> list[bytes]:
            held.clear()
            held.update(message for host in self._hosts for message in host.read_messages())
            return sorted(each.split()[1] for each in self.traffic.acknowledged if each not in held)

        self._wait(lambda: not lost_subjects(), "each acknowledged message can be read")
        return held


def _invite(joiner: Host, member: Host) -> str:
    return member.client.cluster.invite(joiner.name, [joiner.ip])


def _joining(joiner: Host, member: Host) -> Callable[[], object]:
    """Return a join that keeps its invitation when it is repeated."""
    invitation = cache(partial(_invite, joiner, member))
    return lambda: joiner.client.cluster.join(invitation())


def _import(joiner: Host, member: Host) -> None:
    request, bundle = joiner.path.with_suffix(".request"), joiner.path.with_suffix(".bundle")
    joiner.client.cluster.request_certificate(request)
    write_bundle(bundle, member.client.certs.export(request.read_bytes()))
    joiner.client.cluster.import_bundle(bundle)


def _leave(host: Host) -> None:
    """Leave as the tutorial does, with an administrator who confirms when asked."""
    try:
        host.client.cluster.leave()
    except Rejected as error:
        if error.code != "not-confirmed":
            raise
        note(f"{host} asks: {error.message}")
        host.client.cluster.leave(CLUSTER)


def _dismantle(host: Host) -> None:
    try:
        host.client.cluster.dismantle(CLUSTER)
    except Incomplete as error:
        note(f"{host} says: {error.message}")
