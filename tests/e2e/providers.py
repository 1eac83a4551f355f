"""MX hosts at different providers: nodes on the lines of a `Network`, and new senders at their policy ports."""

import statistics
import string
import threading
import time
import zlib
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from raftcluster import Client, OutcomeUnknown, Unavailable
from raftcluster.errors import InProgress
from raftcluster.internal import limits
from tests.chaos.network import Line, Network
from tests.e2e.node import READY_SECONDS, RaftNode, settle
from tests.e2e.traffic import DECIDED
from tests.support.helpers import SEED, eventually
from tests.support.policy_client import PolicyClient

POLICY_PORT: Final = 10023
CONNECTIONS: Final = 100
"""At most this many checks wait at one host, which is Postfix's default number of SMTP servers."""
FAILOVER_CHECKS_PER_SECOND: Final = 20
TABLE_SECONDS: Final = 120.0
JITTER_SHARE: Final = 0.05
NEAR_SECONDS: Final = 0.002
"""This is the round trip between two hosts at one provider."""


def all_apart(round_trip: float) -> dict[int, Line]:
    """Return the lines of three hosts, of which any two are this many seconds apart."""
    return dict.fromkeys((1, 2, 3), Line(round_trip / 2, JITTER_SHARE * round_trip / 2))


def one_far(round_trip: float, loss: float = 0.0, mbit: float | None = None) -> dict[int, Line]:
    """Return the lines of two near hosts, and of mx3, which is this many seconds from both."""
    far = Line(round_trip - NEAR_SECONDS / 2, JITTER_SHARE * round_trip, loss, mbit)
    return {**all_apart(NEAR_SECONDS), 3: far}


class Check(NamedTuple):
    """A new sender's first attempt. The times are those of the monotonic clock."""

    host: int
    asked_at: float
    answered_at: float
    is_deferred: bool
    """If this is false, the mail has passed unchecked."""

    @property
    def seconds(self) -> float:
        return self.answered_at - self.asked_at


def unchecked(checks: Iterable[Check]) -> int:
    return sum(not check.is_deferred for check in checks)


def median_seconds(checks: Iterable[Check], host: int) -> float:
    return statistics.median(check.seconds for check in checks if check.host == host)


class Failover(NamedTuple):
    """Says what the loss of the leader's host has cost the other hosts."""

    pauses: dict[int, float]
    """Maps each of them to the seconds from the loss until it had deferred a sender who arrived after the loss."""
    unchecked: int


class Providers:
    """Runs `serve` on each host of a network, with the default deadline and without DNS."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network = network
        self.nodes = {each: RaftNode(network, each, directory, f"{limits.CALL_SECONDS:g}s") for each in network.numbers}
        self._directory = directory
        self._random = Random(SEED)

    def form(self) -> None:
        """Found the cluster at mx1, and let the other hosts join it."""
        for number, node in self.nodes.items():
            if number == 1:
                node.init()
            else:
                node.join(self.nodes[1])
            self.start(number)
        self.settle()

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.nodes[number].launch("--nameserver", "none", "--files", str(self.tables(number)))
        eventually(
            lambda: all(self.network.listens(number, POLICY_PORT, at="127.0.0.1") for number in numbers),
            READY_SECONDS,
            "the nodes serve Postfix",
        )

    def move(self, lines: Mapping[int, Line], leader: int = 1) -> None:
        """Restart all nodes on these lines, so that no connection remembers an earlier distance."""
        self.close()
        self.network.set_lines(lines)
        self.start(*self.nodes)
        self.settle(leader)

    def settle(self, leader: int = 1) -> None:
        """Wait until all nodes are linked, and this host leads."""
        directories = [node.directory for node in self.nodes.values()]
        settle(directories)

        def has_taken_lead() -> bool:
            with suppress(Unavailable, OutcomeUnknown, InProgress):  # A transfer may time out on a busy machine.
                self.client(leader).transfer(self.nodes[leader].name)
                return True
            return False

        eventually(has_taken_lead, READY_SECONDS, f"mx{leader} leads")
        settle(directories)

    def close(self) -> None:
        for node in self.nodes.values():
            if node.running:
                node.kill()

    def client(self, number: int) -> Client:
        return Client(self.nodes[number].directory / "control.sock", timeout=READY_SECONDS)

    def tables(self, number: int) -> Path:
        """Return the folder into which the host's node writes the shared tables."""
        return self._directory / f"tables{number}"

    def term(self, number: int) -> int:
        return int(self.client(number).status()["term"])

    @contextmanager
    def new_senders(self, hosts: Iterable[int], per_second: float) -> Iterator[list[Check]]:
        """Let new senders arrive at each of the hosts, at random times. The list grows with each answer."""
        checks: list[Check] = []
        ending = threading.Event()

        def arrive(host: int, random: Random) -> None:
            asked: list[Future[None]] = []
            with ThreadPoolExecutor(CONNECTIONS) as connections:
                while not ending.wait(random.expovariate(per_second)):
                    word = "".join(random.choices(string.ascii_lowercase, k=12))
                    asked.append(connections.submit(ask, host, word))
            for each in asked:
                each.result()

        def ask(host: int, word: str) -> None:
            with self.network.inside(host), PolicyClient(f"inet:127.0.0.1:{POLICY_PORT}") as policy:
                asked_at = time.monotonic()
                action = policy.ask(sender=f"a@{word}.example", recipient=f"{word}@example.org", instance=word)
                checks.append(Check(host, asked_at, time.monotonic(), action.startswith(DECIDED)))

        with ThreadPoolExecutor(len(self.nodes)) as pool, ExitStack() as running:
            for host in hosts:
                running.callback(pool.submit(arrive, host, Random(self._random.random())).result)
            running.callback(ending.set)
            yield checks

    def check(self, hosts: Iterable[int], per_second: float, count: int) -> list[Check]:
        """Let new senders arrive until at least `count` of them have an answer."""
        with self.new_senders(hosts, per_second) as checks:
            eventually(lambda: len(checks) >= count, READY_SECONDS + count / per_second, "the checks are answered")
        return checks

    def fail_over(self, *, is_host_lost: bool = True) -> Failover:
        """Kill the leading mx1. Afterwards it returns, and leads again. A lost host does not close its connections."""
        others = set(self.nodes) - {1}
        with self.new_senders(others, FAILOVER_CHECKS_PER_SECOND) as checks:
            eventually(lambda: len(checks) >= 2 * FAILOVER_CHECKS_PER_SECOND, what="mail flows")
            status = self.client(1).status()
            assert status["leader"] == status["id"], "mx1 has lost the leadership too early"
            if is_host_lost:
                self.network.plug(1, "down")
            lost_at = time.monotonic()
            self.nodes[1].kill()

            def deferrals(host: int) -> list[float]:
                later = (check for check in checks if check.host == host and check.asked_at > lost_at)
                return [check.answered_at for check in later if check.is_deferred]

            eventually(lambda: all(map(deferrals, others)), what="the other hosts check mail again")
        self.network.plug(1, "up")
        self.start(1)
        self.settle()
        return Failover({host: min(deferrals(host)) - lost_at for host in others}, unchecked(checks))

    def put_table(self, number: int, lines: int) -> int:
        """Put a table of random addresses at a host, and wait until all hosts have it. Return its compressed size."""
        text = "".join(f"{self._random.randbytes(5).hex()}@example.org OK\n" for _ in range(lines))
        source = self._directory / "recipients.txt"
        source.write_text(text)
        done = self.nodes[number].command("files", "put", source.name, str(source), timeout=TABLE_SECONDS)
        assert done.returncode == 0, done.stderr
        copies = [self.tables(each) / source.name for each in self.nodes]
        eventually(lambda: all(map(Path.exists, copies)), TABLE_SECONDS, "all hosts have the table")
        assert all(copy.read_text() == text for copy in copies)
        return len(zlib.compress(text.encode()))
