"""A cluster of `writer` processes on loopback, which a test can crash, restart, query and check."""

import json
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any

import raftcluster
from raftcluster.errors import RaftclusterError
from raftcluster.internal import failpoints
from tests.support.children import Child
from tests.support.crashes import writer
from tests.support.crashes.account import Account
from tests.support.crashes.writer import TRIPLETS
from tests.support.fork_server import ForkedChild
from tests.support.helpers import eventually, free_ports
from tests.support.leaders import agreed_leader

ANSWER_SECONDS = 60.0
CRASH_SECONDS = 60.0
TRANSIENT_ERRORS = ("unavailable", "outcome-unknown", "generation-under-way")
"""The codes of errors after which a request is retried."""
REPEATED = 20
"""How many acknowledged checks each node resubmits after a round, to test deduplication."""
SMALL = {
    "bounds": {"keep_entries": 8, "absent_seconds": 0},
    "timing": {"checkpoint": 0.1, "quiet_checkpoint": 0.3},
    "limits": {"FIRST_SEGMENT_BYTES": 2_048, "SEGMENT_BYTES": 16_384},
}
"""Options that make a node compact its log constantly, so that even a short absence requires a snapshot."""


class Refused(Exception):
    """The node answered with an error of the library; `code` is its code."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(f"{code}: {text}")
        self.code = code


class CrashingCluster:
    """Node processes, numbered from 0. Leaving the `with` block kills them all. Not thread-safe.

    `places` has an existing directory for each node's data. `addresses` defaults to free ports, and must be given if
    the directories already hold nodes. With `histories`, the nodes record votes and leaders for `check_votes`.
    """

    def __init__(
        self,
        directory: Path,
        seed: int,
        *,
        places: Sequence[Path],
        options: Mapping[str, Any] | None = None,
        addresses: Sequence[tuple[str, int]] | None = None,
        histories: bool = False,
    ) -> None:
        self.size = len(places)
        self.account = Account(seed, self.size)
        self.random = Random(f"crashes {seed}")
        self.nodes: dict[int, Child] = {}
        """The processes that have not been reaped."""
        self.ids: dict[int, str] = {}
        self._replaced: set[int] = set()
        """The nodes that were replaced in this round. They have new ids, so a resubmitted check would count again."""
        self.writing: set[int] = set()
        """The running nodes that are writing in this round."""
        self._directory, self._places = directory, list(places)
        self.options, self._histories = dict(options or {}), histories
        self._names = [f"node{number}" for number in range(self.size)]
        self.addresses = list(addresses or [("127.0.0.1", port) for port in free_ports(self.size)])

    def __enter__(self) -> CrashingCluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for child in self.nodes.values():
            child.kill()
        self.nodes = {}

    # ---- processes

    def bootstrap(self) -> None:
        """Create the cluster, and wait until all nodes are voters."""
        raftcluster.init(self.path(0), cluster="crashes", node=self._names[0], listen=self.addresses[0])
        self.start([0])
        for number in range(1, self.size):
            self.admit(number)
        eventually(lambda: self.settled() and self.voters() == self.size, ANSWER_SECONDS, "the cluster is complete")

    def admit(self, number: int) -> None:
        """Join the node to the cluster, and start it. Its directory must be empty."""
        self.start_join(number, next(each for each in sorted(self.nodes) if each != number))()
        self.start([number])

    def start_join(self, number: int, member: int) -> Callable[[], None]:
        """Start a join through `member` on another thread. Return a function that waits for it to succeed."""
        self._replaced.add(number)
        token = self.ask_with_retries(member, "invite", self._names[number])
        failures: list[RaftclusterError] = []

        def join() -> None:
            try:
                raftcluster.join(
                    self.path(number),
                    address=self.addresses[member],
                    token=token,
                    node=self._names[number],
                    listen=self.addresses[number],
                )
            except RaftclusterError as error:
                failures.append(error)

        thread = threading.Thread(target=join, name=f"join of node{number}")
        thread.start()

        def joined() -> None:
            thread.join()
            assert failures == [], failures

        return joined

    def path(self, number: int) -> Path:
        """The node's data directory."""
        return self._places[number] / "data"

    def log(self, number: int) -> Path:
        return self._directory / f"node{number}.log"

    def launch(self, number: int, failpoint: str | None = None) -> Child:
        """Start the node's process, optionally with an armed failpoint. Its first answer will be "open"."""
        history = self._directory / f"node{number}.votes"
        options = {**self.options, **({"history": str(history)} if self._histories else {})}
        words = [writer.__name__, str(self.path(number)), json.dumps(options)]
        env = {**os.environ, **({failpoints.VARIABLE: failpoint} if failpoint else {})}
        child = self.nodes[number] = ForkedChild(f"node{number}", words, self.log(number), pipes=True, env=env)
        return child

    def start(self, numbers: Iterable[int]) -> None:
        """Start the nodes concurrently, and wait until each is ready."""
        numbers = list(numbers)
        for number in numbers:
            self.launch(number)
        for number in numbers:
            assert (answer := self.receive(number)) == "open", answer
            self.fetch_id(number)

    def fetch_id(self, number: int) -> None:
        """Query an open node for its id, and store that in `ids`."""
        self.ids[number] = self.ask(number, "status")["id"]

    def crash(self, numbers: Iterable[int]) -> None:
        """Send SIGKILL to the nodes in quick succession and in random order, and reap them."""
        numbers = [number for number in numbers if number in self.nodes]
        self.random.shuffle(numbers)
        for number in numbers:
            self.nodes[number].process.kill()
        for number in numbers:
            self.reap(number)

    def reap(self, number: int) -> int:
        """Wait for a dying process, record its remaining acknowledgements, and return its exit status."""
        child = self.nodes[number]
        self.writing.discard(number)
        child.process.wait(CRASH_SECONDS)
        status = child.kill()
        del self.nodes[number]
        for line in child.rest():
            message = json.loads(line)
            if type(message) is int:
                self.account.acknowledge(number, message)
        return status

    # ---- requests

    def receive(self, number: int) -> Any:
        """Return the node's next answer, and record the acknowledgements before it. Raises `Refused`."""
        while type(message := json.loads(self.nodes[number].line(ANSWER_SECONDS))) is int:
            self.account.acknowledge(number, message)
        if "error" in message:
            raise Refused(message["error"], message["text"])
        return message["answer"]

    def send(self, number: int, *request: object) -> None:
        self.nodes[number].tell(json.dumps(request))

    def ask(self, number: int, *request: object) -> Any:
        """Send a command, and return its answer. Raises `Refused`."""
        self.send(number, *request)
        return self.receive(number)

    def arm(self, number: int, failpoint: str, count: int = 1) -> None:
        """Return once the failpoint is armed, or the node has crashed at it before answering."""
        with suppress(AssertionError):
            self.ask(number, "arm", failpoint, count)

    @contextmanager
    def led_by(self, leader: int) -> Iterator[None]:
        """Keep `leader` in office until it crashes or transfers leadership, however slow the machine is."""
        for number in self.nodes.keys() - {leader}:
            self.ask(number, "defer_to", self.nodes[leader].process.pid)
        self.ask_with_retries(leader, "transfer", self.ids[leader])
        yield
        for number in self.nodes:
            self.ask(number, "defer_to", None)

    def discard_answer(self, number: int) -> None:
        """Read and ignore the node's outstanding answer, even if that is an error."""
        with suppress(Refused):
            self.receive(number)

    def ask_with_retries(self, number: int, *request: object, seconds: float = ANSWER_SECONDS) -> Any:
        """Like `ask`, but retry after transient errors, as an administrator would."""
        found: list[Any] = []

        def attempt() -> bool:
            try:
                found.append(self.ask(number, *request))
            except Refused as refused:
                if refused.code not in TRANSIENT_ERRORS:
                    raise
            return bool(found)

        eventually(attempt, seconds, f"node{number} does {request[0]!r}")
        return found[0]

    def settled(self) -> bool:
        """Return whether the running nodes agree on a leader, have applied everything, and have no pending rotation."""
        try:
            states = [self.ask(number, "settled") for number in self.nodes]
        except Refused:
            return False
        leader, last, applied, stable = states[0]
        return leader is not None and last == applied and stable and all(state == states[0] for state in states)

    def voters(self) -> int:
        """Return the number of voters, or 0 if the running nodes disagree about them."""
        found = {tuple(self.ask(number, "status")["voters"]) for number in self.nodes}
        return len(found.pop()) if len(found) == 1 else 0

    def leader(self) -> int:
        """Wait until the running nodes agree on a leader, and return its number."""
        return agreed_leader(lambda: {number: self.ask(number, "status") for number in self.nodes}, ANSWER_SECONDS)

    # ---- rounds of writing

    def start_writing(self, numbers: Iterable[int] | None = None) -> None:
        """Start a round of writes on the given nodes, by default on all running ones."""
        round_ = self.account.begin()
        self._replaced.clear()
        numbers = list(self.nodes if numbers is None else numbers)
        for number in set(range(self.size)) - set(numbers):
            self.account.stopped(number)
        for number in numbers:
            assert (answer := self.ask(number, "write", self.account.seed, round_, number)) == "writing", answer
        self.writing = set(numbers)

    def wait_for_acks(self, number: int, count: int) -> None:
        """Wait until the node has acknowledged `count` more checks."""
        end = time.monotonic() + ANSWER_SECONDS
        while count > 0:
            message = json.loads(self.nodes[number].line(max(0.0, end - time.monotonic())))
            assert type(message) is int, message
            self.account.acknowledge(number, message)
            count -= 1

    def stop_writing(self) -> None:
        """Stop the writers, and wait until all their checks are acknowledged."""
        for number in self.writing:
            self.send(number, "stop")
        for number in self.writing:
            assert (answer := self.receive(number)) == "stopped", answer
            self.account.stopped(number)
        self.writing = set()

    def read(self, number: int) -> list[int]:
        """Return the number of checks that this node has counted for each triplet, including all acknowledged ones."""
        counts: list[int] = self.ask_with_retries(number, "read", list(range(TRIPLETS)))
        return counts

    def check(self, reader: int | None = None) -> list[str]:
        """Complete the round, and return the violations found. All nodes must be running, and none may be writing.

        Only `reader`, by default a random node, reads the records. The others are compared with it by table hashes.
        """
        account = self.account
        reader = self.random.choice(sorted(self.nodes)) if reader is None else reader
        problems = account.compare(self.read(reader))

        # Resubmit all checks with an unknown outcome, and some acknowledged ones. Each must then count exactly once.
        for number in self.nodes:
            kept = [] if number in self._replaced else account.acknowledged(number)
            again = self.random.sample(kept, min(REPEATED, len(kept)))
            self.send(number, "repeat", account.seed, account.round, number, [*account.unknown(number), *again])
        for number in self.nodes:
            assert (answer := self.receive(number)) == "repeated", answer
            account.stopped(number)
        account.settle()
        problems += [f"after repetition: {text}" for text in account.compare(self.read(reader))]
        return problems + self.compare_tables()

    def compare_tables(self) -> list[str]:
        """Compare the tables of all nodes at the same log index, and return the differences."""
        found: dict[int, Any] = {}

        def equal_indices() -> bool:
            found.update((number, self.ask(number, "hashes")) for number in self.nodes)
            return len({hashes and hashes[0] for hashes in found.values()}) == 1

        eventually(equal_indices, ANSWER_SECONDS, "all checkpoints are at the same entry")
        first = min(found)
        return [
            f"at entry {hashes[0]} node{number} and node{first} have different tables"
            for number, hashes in found.items()
            if hashes != found[first]
        ]

    def check_votes(self) -> list[str]:
        """Return the recorded violations of election safety: a double vote, or two leaders in one term."""
        votes: dict[tuple[int, str], str] = {}
        leaders: dict[int, str] = {}
        problems = set()
        for path in sorted(self._directory.glob("node*.votes")):
            *lines, _torn = path.read_text().split("\n")
            for event, term, *names in map(json.loads, lines):
                if event == "vote" and votes.setdefault((term, names[0]), names[1]) != names[1]:
                    problems.add(f"{names[0]} has voted twice in term {term}")
                elif event == "leader" and leaders.setdefault(term, names[0]) != names[0]:
                    problems.add(f"term {term} has two leaders")
        assert votes, "nothing was noted"
        assert leaders, "nothing was noted"
        return sorted(problems)

    def votes_seen(self) -> int:
        """Return the number of recorded votes. A vote counts once for each node that saw it."""
        return sum(path.read_text().count('"vote"') for path in self._directory.glob("node*.votes"))


def places(directory: Path, count: int) -> list[Path]:
    """Create and return `count` directories in `directory`."""
    made = [directory / f"place{number}" for number in range(count)]
    for place in made:
        place.mkdir()
    return made
