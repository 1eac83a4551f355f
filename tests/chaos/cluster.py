"""The cluster under test: its hosts, volumes and nodes, and queries for its leader and its health."""

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any

from tests.chaos.clients import epoch
from tests.chaos.network import Network
from tests.chaos.nodes import PORT, DriverTimeout, NodeProcess, Refused
from tests.chaos.volumes import FaultyVolume, Volume
from tests.checkers import catching_up
from tests.checkers.gaps import Loss
from tests.checkers.greylisting import Rules
from tests.support.helpers import eventually

SMALL_MIB = 192
START_SECONDS = 180.0
SETTLE_SECONDS = 180.0
"""Far more than it takes: a busy machine decides no run."""
STATUS_SECONDS = 5.0
SNAPSHOT_SENT = " rows as of entry "
"""What a node logs when it has sent one."""
RULES = Rules(delay=4)
SETTINGS = {"delay": RULES.delay, "window": 6 * 3600, "life": 7 * 24 * 3600}


class ChaosCluster:
    """A cluster of `size` members, with a spare host and a host for copies of a member.

    Use it as a context manager: entering starts everything, and leaving ends everything. It needs root.

    Not thread-safe.
    """

    def __init__(
        self,
        size: int,
        directory: Path,
        seed: int,
        *,
        faulty_disks: bool = True,
        load: bool = True,
        settings: Mapping[str, Any] = SETTINGS,
    ) -> None:
        """`load`: whether the recorded clients work on all nodes. `settings` are the greylist's."""
        self.seed = seed
        self.first_epoch = epoch()
        self._load, self._settings = load, settings
        self.random = Random(f"faults {seed}")
        self.losses: list[Loss] = []
        """Leaders that a fault has taken away."""
        self.violations: list[str] = []
        """These were found during the run, and not in its histories."""
        self.writes_lost = 0
        """Writes that were not synced and went with the power."""
        self._directory = directory
        self._never = threading.Event()
        self._running = ExitStack()
        self.network = Network(size + 2, directory, seed)
        self.nodes: list[NodeProcess] = []
        """The members."""
        self.spare: NodeProcess | None = None
        self.copy_host: NodeProcess
        """Never a member: it runs copies of members' data directories."""
        self._volumes: Callable[[int], Volume] = lambda number: self._volume(number, size if faulty_disks else 0)

    def _volume(self, number: int, faulty: int) -> Volume:
        root = self._directory / f"mx{number}"
        if number > faulty:
            return Volume(root)
        return FaultyVolume(root, self.seed + number, SMALL_MIB if number == 2 else None)

    def __enter__(self) -> ChaosCluster:
        with ExitStack() as starting:
            starting.enter_context(self.network)
            for number in self.network.numbers:
                node = NodeProcess(self.network, number, self._volumes(number), self._directory)
                starting.callback(node.close)
                self.nodes.append(node)
            self.copy_host = self.nodes.pop()
            self.spare = self.nodes.pop()
            self._start()
            self._running = starting.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._running.close()

    def _start(self) -> None:
        first, *others = self.nodes
        first.launch()
        first.ask("init", first.address, PORT)
        first.open()
        self.retried(lambda: first.ask("configure", self._settings), "the settings")
        for node in others:
            self.admit(node)
        eventually(self.settled, START_SECONDS, "the cluster is complete")
        if self._load:
            for node in self.nodes:
                node.ask("load", self.seed)

    def admit(self, node: NodeProcess) -> None:
        """Join a node to the cluster, open it, and wait until it votes."""
        token = self.retried(lambda: self.leader().ask("invite", node.name), "an invitation")
        node.launch()
        self.retried(lambda: node.ask("join", self.leader().address, token, node.address, PORT), f"{node.name} joins")
        node.open()
        eventually(lambda: node.id in self.voters(), START_SECONDS, f"{node.name} votes")

    def retried[T](self, act: Callable[[], T], what: str, seconds: float = START_SECONDS) -> T:
        """Retry a command while the cluster cannot carry it out, as an administrator would."""
        end = time.monotonic() + seconds
        while True:
            try:
                return act()
            except Refused as refused:
                if time.monotonic() > end:
                    raise AssertionError(f"{what}: not within {seconds} s, {refused}") from refused
                self.wait(0.05)

    def wait(self, seconds: float) -> None:
        """Let some time pass."""
        self._never.wait(seconds)

    # ---- what the nodes say

    def active_nodes(self) -> list[NodeProcess]:
        """Return the members that are running and not paused."""
        return [node for node in self.nodes if node.running and not node.paused]

    def ask(self, node: NodeProcess, command: str) -> Any:
        """The result of a command that only reads, also when an election or a slow moment comes between."""
        return self.retried(partial(node.ask, command), f"{node.name} answers {command}")

    def states(self) -> dict[int, dict[str, Any]]:
        """Return the status of each node that answers, by its number."""
        found = {}
        for node in self.active_nodes():
            try:
                found[node.number] = node.ask("status", timeout=STATUS_SECONDS)
            except Refused, DriverTimeout:
                continue
        return found

    def leader(self) -> NodeProcess:
        """The leader of the newest term, once there is one."""

        def found() -> NodeProcess | None:
            states = self.states()
            leading = [(state["term"], number) for number, state in states.items() if state["role"] == "leader"]
            return next(node for node in self.nodes if node.number == max(leading)[1]) if leading else None

        node = eventually(found, SETTLE_SECONDS, "a leader")
        assert node is not None
        return node

    def voters(self) -> set[str]:
        """The ids of the voters, as the leader has them; empty when there is none now."""
        return {voter for state in self.states().values() if state["role"] == "leader" for voter in state["voters"]}

    def settled(self) -> bool:
        """Return True if all members run, agree on a leader, have applied everything and rotate no certificates."""
        if len(self.active_nodes()) < len(self.nodes):
            return False
        try:
            states = [node.ask("settled", timeout=STATUS_SECONDS) for node in self.nodes]
        except Refused, DriverTimeout:
            return False
        leader, last, applied, stable = states[0]
        return leader is not None and last == applied and stable and all(state == states[0] for state in states)

    def recover(self) -> float:
        """Wait until every running member has caught up and is ready, and return the time that this took."""
        began = time.monotonic()
        behind = catching_up.violations(self._positions(), SETTLE_SECONDS)
        self.violations += [f"catching up: {text}" for text in behind]
        assert not behind, "a member does not catch up"
        for node in self.active_nodes():
            self.retried(partial(node.ask, "ready"), f"{node.name} answers again", SETTLE_SECONDS)
        return time.monotonic() - began

    def _positions(self) -> Iterator[catching_up.Positions]:
        """Yield again and again how far the members that run have got. One that does not answer counts as behind."""
        while True:
            states = self.states()
            applied = {node.name: states.get(node.number, {}).get("applied_index", 0) for node in self.active_nodes()}
            yield catching_up.Positions(time.monotonic(), applied)
            self.wait(0.05)

    def snapshots_sent(self) -> int:
        """How many snapshots the nodes say that they have sent, since the beginning."""
        return sum(path.read_text().count(SNAPSHOT_SENT) for path in self._directory.glob("mx*.log"))

    # ---- what faults need

    def target(self) -> NodeProcess:
        """Choose the victim of a fault. It is the leader until one has been lost, because each run must cover that."""
        return self.leader() if self.random.random() < 0.6 or not self.losses else self.random.choice(self.nodes)

    def disk(self, small: bool = False) -> tuple[NodeProcess, FaultyVolume]:
        """A member whose disk can have faults, made the leader half of the time."""
        found = [(node, node.volume) for node in self.nodes if isinstance(node.volume, FaultyVolume)]
        node, volume = self.random.choice([(node, volume) for node, volume in found if volume.small or not small])
        if self.random.random() < 0.5:
            self.lead(node)
        return node, volume

    def lead(self, node: NodeProcess) -> None:
        """Make it the leader."""
        if self.leader() is not node:
            self.retried(lambda: self.leader().ask("transfer", node.id), f"{node.name} leads")

    def losing(self, node: NodeProcess, what: str) -> None:
        """Note that a fault is about to take this node away from the others."""
        if self.leader() is node:
            self.losses.append(Loss(time.monotonic(), f"{what} of {node.name}"))
