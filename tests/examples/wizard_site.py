"""Hosts that run the product of examples/wizard under continuous traffic, and a model of where their data belongs."""

import os
import re
import smtplib
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple, Self

from raftcluster import AlreadyDelivered, Client, Incomplete, RaftclusterError, Worker
from raftcluster.storage.unmerged import is_merging
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer

SCRIPT = ROOT / "examples/wizard/gateway.py"
SECONDS = 120.0
PAUSE_SECONDS = 0.2
"""The pause between two requests of a sender, which only limits the load."""
LETTERS = str.maketrans("0123456789", "ghijklmnop")
"""The greylist ignores the digits in a sender."""
ARMABLE = """
import os, pathlib, sys, threading

def arm(file):
    while not threading.Event().wait(0.02):
        if file.exists():
            from raftcluster.internal import failpoints

            name, _, count = file.read_text().partition(":")
            failpoints.arm(name, int(count or 1))
            file.unlink()

if "serve_child" in " ".join(sys.orig_argv):
    threading.Thread(target=arm, args=[pathlib.Path(os.environ["ARMING"])], daemon=True).start()
"""
"""A `sitecustomize` that arms the failpoint in a file, in the process of a product's node."""


class Product:
    """One host. Like a service manager, it restarts a product that was killed at a failpoint."""

    def __init__(self, folder: Path, number: int, release_port: int) -> None:
        self.name = f"mx{number}"
        self.folder = folder / self.name
        self._arming = self.folder.with_suffix(".arm")
        self.log = self.folder.with_suffix(".log")
        self.ip = f"127.0.0.{10 + number}"
        self.port, self.smtp_port = free_ports(2)
        self.failpoint = ""
        """The failpoint that is armed, and has not killed a process yet."""
        self._release_port = release_port

    def start(self) -> None:
        path = os.pathsep.join([str(self.folder.parent), str(ROOT)])
        environment = {**os.environ, "PYTHONPATH": path, "RAFTCLUSTER_NAMESERVERS": "none", "ARMING": str(self._arming)}
        words = [self.name, "--directory", str(self.folder), "--listen", f"{self.ip}:{self.port}"]
        words += ["--smtp", str(self.smtp_port), "--release", f"127.0.0.1:{self._release_port}"]
        self.child = Child(self.name, [sys.executable, str(SCRIPT), *words], self.log, env=environment)
        self.failpoint = ""

    def arm(self, failpoint: str) -> None:
        """Arm a failpoint in the running node."""
        self.folder.with_suffix(".new").write_text(failpoint)
        self.folder.with_suffix(".new").rename(self._arming)
        eventually(lambda: not self._arming.exists(), SECONDS)
        self.failpoint = failpoint

    def kill(self) -> None:
        """Kill the product and its node, as a power failure would."""
        if self.child.process.poll() is None:
            for process in self.child.counters.children():
                process.kill()
        self.child.kill()

    def supervise(self) -> None:
        if self.child.process.poll() is not None:
            assert self.failpoint, f"{self.name} has ended:\n{self.child.tail()}"
            self.child.stop()
            self.start()


class Fact(NamedTuple):
    """An acknowledged setting or triplet, and the phases in which its request began and ended."""

    kind: str
    key: str
    host: str
    began: int
    ended: int


class Layout(NamedTuple):
    """The clusters after a step."""

    clusters: dict[str, frozenset[str]]
    """For each host, the hosts that get its writes."""
    joiner: str = ""


class Site:
    """Three standalone products. Each receives mail, settings and triplets until `release_all`.

    In the phase 2n the site has the layout n, and in the phase 2n + 1 a step leads to the next one.
    """

    def __init__(self, folder: Path, size: int = 3) -> None:
        (folder / "sitecustomize.py").write_text(ARMABLE)
        self._running = ExitStack()
        self._receiver = self._running.enter_context(SmtpServer())
        self.hosts = [Product(folder, number + 1, self._receiver.port) for number in range(size)]
        self._layouts = [Layout({each.name: frozenset([each.name]) for each in self.hosts})]
        self._phase = 0
        self._facts: list[Fact] = []
        self._mail: list[Fact] = []
        self.deferrals = 0
        """How many messages were not accepted at once, and how many checks the cluster has not decided."""
        self._is_ending = threading.Event()
        self._is_closed = threading.Event()
        self._senders = [
            threading.Thread(target=send, args=[host]) for host in self.hosts for send in (self._send_mail, self._write)
        ]

    def __enter__(self) -> Self:
        with self._running as running:
            for host in self.hosts:
                host.start()
                running.callback(host.kill)
            for host in self.hosts:
                self._wait(lambda host=host: _greets(host), f"{host.name} accepts mail")
            for sender in self._senders:
                sender.start()
                running.callback(sender.join)
            running.callback(self._is_ending.set)
            running.callback(self._is_closed.set)
            self._wait_for_traffic()
            self._running = running.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    # ---- Traffic

    def _send_mail(self, host: Product) -> None:
        """Send each message until it is acknowledged, as a mail server does."""
        for number in count():
            subject = f"{host.name}-{number}"
            began = self._phase
            while not self._is_accepted(host, subject):
                self.deferrals += 1
                if self._is_closed.wait(PAUSE_SECONDS):
                    return
            self._mail.append(Fact("mail", subject, host.name, began, self._phase))
            if self._is_ending.wait(PAUSE_SECONDS):
                return

    def _is_accepted(self, host: Product, subject: str) -> bool:
        with suppress(OSError), smtplib.SMTP("127.0.0.1", host.smtp_port, "client.test", SECONDS) as client:
            client.sendmail("anna@example.net", "postmaster@example.org", f"Subject: {subject}\r\n\r\nHello\r\n")
            return True
        return False

    def _write(self, host: Product) -> None:
        with Worker(host.folder) as worker:
            for number in count():
                key = f"{host.name}{number}".translate(LETTERS)
                began = self._phase
                with suppress(RaftclusterError):
                    worker.config.set(f"site/{key}", 1)
                    self._facts.append(Fact("setting", f"site/{key}", host.name, began, self._phase))
                began = self._phase
                sender = f"{key}@example.net"
                if not worker.greylist.check(client="192.0.2.1", sender=sender, recipient="ben@example.org").degraded:
                    self._facts.append(Fact("triplet", sender, host.name, began, self._phase))
                else:
                    self.deferrals += 1
                if self._is_ending.wait(PAUSE_SECONDS):
                    return

    def _wait_for_traffic(self) -> None:
        wanted = {(kind, each.name) for kind in ("mail", "setting", "triplet") for each in self.hosts}

        def missing() -> set[tuple[str, str]]:
            return wanted - {(each.kind, each.host) for each in self._facts + self._mail if each.began == self._phase}

        self._wait(lambda: not missing(), "every host accepts mail, settings and triplets")

    # ---- The administrator

    def _wait(self, condition, what: str) -> Any:
        def supervised() -> Any:
            for host in self.hosts:
                host.supervise()
            return condition()

        return eventually(supervised, SECONDS, what)

    def take[T](self, host: Product, step: Callable[[Client], T]) -> T:
        """Take a step of a wizard, and repeat it after an error."""
        errors: set[str] = set()

        def succeeded() -> list[T]:
            try:
                with Client(host.folder) as client:
                    return [step(client)]
            except RaftclusterError as error:
                if str(error) not in errors:
                    errors.add(str(error))
                    print(host.name, error)
                return []

        return self._wait(succeeded, f"the step succeeds on {host.name}")[0]

    def _has_settled(self, host: Product, cluster: frozenset[str]) -> bool:
        with suppress(RaftclusterError), Client(host.folder) as client:
            roles = {each.name: each.role for each in client.members.list()}
            return roles == dict.fromkeys(cluster, "voter") and not is_merging(host.folder)
        return False

    @contextmanager
    def _step(self, *clusters: set[str], joiner: str = "") -> Iterator[None]:
        """Run a step that forms `clusters`, wait until it is complete, and check all data."""
        self._phase += 1
        yield
        layout = self._layouts[-1].clusters | {name: frozenset(each) for each in clusters for name in each}
        for host in self.hosts:
            members = layout[host.name]
            self._wait(lambda host=host, members=members: self._has_settled(host, members), f"{host.name} settles")
        self._wait(lambda: not any(each.failpoint for each in self.hosts), "the failpoint is reached")
        self._layouts.append(Layout(layout, joiner))
        self._phase += 1
        self._wait_for_traffic()
        self._check_facts()

    def _cluster_of(self, host: Product) -> set[str]:
        return set(self._layouts[-1].clusters[host.name])

    def join(self, host: Product, member: Product, kill: str = "") -> None:
        with self._step({host.name, *self._cluster_of(member)}, joiner=host.name):
            if kill:
                host.arm(kill)
            invitation = self.take(member, lambda client: client.cluster.invite(host.name, [host.ip]))
            backup = self.take(host, lambda client: client.cluster.join(invitation)).backup
            assert Path(backup).is_file()

    def remove(self, host: Product, member: Product, kill: str = "") -> None:
        with self._step(self._cluster_of(member) - {host.name}, {host.name}):
            if kill:
                host.arm(kill)
            self.take(member, lambda client: client.members.remove(host.name))

    def dismantle(self, member: Product, victim: Product | None = None, kill: str = "") -> None:
        with self._step(*({each} for each in self._cluster_of(member))):
            if victim:
                victim.arm(kill)
            self.take(member, _dismantle)

    # ---- The rules

    def _holders(self, fact: Fact, layout: int) -> set[str]:
        """Return the hosts that have `fact` now, if it was written in the layout with this number."""
        holders = set(self._layouts[layout].clusters[fact.host])
        for clusters, joiner in self._layouts[layout + 1 :]:
            if joiner and fact.kind == "setting":  # The cluster's settings win, whereas triplets are merged.
                holders.discard(joiner)
            if joiner and holders & clusters[joiner]:
                holders |= clusters[joiner]
        return holders

    def _check_facts(self) -> None:
        """Check each setting and triplet on each host. One that was written during a step may follow either layout."""
        facts = list(self._facts)
        for host in self.hosts:
            present = self._wait(lambda host=host: _read_keys(host), f"{host.name} can be read")
            for fact in facts:
                layouts = range(fact.began // 2, (fact.ended + 1) // 2 + 1)
                allowed = {host.name in self._holders(fact, each) for each in layouts}
                assert (fact.key in present) in allowed, f"{host.name} is wrong about {fact} in phase {self._phase}"

    def release_all(self) -> Counter[str]:
        """End the traffic, and release all mail. Return how often each acknowledged message has been delivered."""
        self._is_ending.set()
        self._wait(lambda: not any(each.is_alive() for each in self._senders), "the last messages are accepted")
        released, doubtful = set(), {}
        for host in self.hosts:
            for message in self.take(host, _held):
                if self.take(host, partial(_release, message)):
                    released.add(message)
                else:
                    doubtful[message] = host
        for message in doubtful.keys() - released:
            self.take(doubtful[message], partial(_release, message, is_confirmed=True))
        received = Counter(re.findall(r"Subject: (\S+)", "".join(each.data.decode() for each in self._receiver.taken)))
        assert received.keys() == {each.key for each in self._mail}
        return received


def _dismantle(client: Client) -> None:
    with suppress(Incomplete):  # A killed member learns of the end when it returns.
        client.cluster.dismantle("mail")


def _held(client: Client) -> list[str]:
    page = client.quarantine.list()
    messages = list(page.messages)
    while page.next:
        page = client.quarantine.list(page.next)
        messages += page.messages
    return [each.id for each in messages]


def _release(message: str, client: Client, *, is_confirmed: bool = False) -> bool:
    """Deliver a held message to the recipients that lack it. Return False if a caution has to be confirmed first."""
    for recipient in client.quarantine.show(message).recipients:
        if recipient.caution and not is_confirmed:
            return False
        with suppress(AlreadyDelivered):
            client.quarantine.release(message, recipient.number, expect_claims=recipient.claims)
    return True


def _greets(host: Product) -> bool:
    with suppress(OSError), smtplib.SMTP("127.0.0.1", host.smtp_port, "client.test", SECONDS):
        return True
    return False


def _read_keys(host: Product) -> set[str]:
    with suppress(RaftclusterError), Worker(host.folder) as worker:
        keys = set(worker.config.keys("site/", consistency="linearizable"))
        with Client(host.folder) as client:
            after = ""
            while True:
                page = client.greylist.records.show(after=after, consistency="linearizable")
                keys.update(each["sender"] for each in page["records"])
                if not (after := page["next"]):
                    return keys
    return set()
