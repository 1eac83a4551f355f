"""Clusters of real `raftcluster serve` processes on the loopback, as an init system would run them."""

import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import psutil

import raftcluster
from raftcluster.assembly.client import Client
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Refusal, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.host import PRODUCT
from tests.released import releases
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.clusters import join_with_retries
from tests.support.fork_server import ForkedChild
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports
from tests.support.leaders import agreed_leader

SECONDS = 60.0
NEAR_ENTRIES = 50
PREPARED = (
    "import sys, raftcluster.cli.serve, raftcluster.server.service, raftcluster.cli.main as cli; "
    "print('ready', flush=True); sys.stdin.readline(); cli.main(prog_name='raftcluster')"
)
"""Imports everything, and runs the command after a line of input. This keeps the imports out of measurements."""


def program(script: Path | None = None, **other_limits: float) -> list[str]:
    """The first four words of a command line that runs `script`, or `raftcluster`.

    Calls without a deadline wait as long there as in this process: see `real_nodes.long_call_deadlines`. `other_limits`
    replace further values in `raftcluster.internal.limits`.
    """
    run = f"run_path({str(script)!r}" if script else "run_module('raftcluster.cli'"
    prelude = f"import runpy; from raftcluster.internal import limits; limits.CALL_SECONDS = {limits.CALL_SECONDS}"
    prelude += "".join(f"; limits.{name} = {value}" for name, value in other_limits.items())
    return [sys.executable, "-P", "-c", f"{prelude}; runpy.{run}, run_name='__main__')"]


def started(name: str, words: list[str], log: Path, *, pipes: bool = False, **variables: str) -> Child:
    """Start a command line.

    A plain `raftcluster` in a test of real nodes is forked instead, which is much cheaper.
    """
    if words[:4] == program() and limits.CALL_SECONDS == PATIENCE_SECONDS and "PYTHONPATH" not in variables:
        arguments = ["tests.support.patient_command", *words[4:]]
        return ForkedChild(name, arguments, log, env={**os.environ, **variables}, pipes=pipes)
    return Child(name, words, log, env={**os.environ, "PYTHONPATH": str(ROOT), **variables}, pipes=pipes)


class Served:
    """One node, whose directory and log (`NAME.log`) are in `folder`.

    It is not thread-safe, except for `client` and `policy`.
    """

    deadline: float = limits.CALL_SECONDS
    """The deadline of the node's policy server, in seconds."""

    def __init__(self, name: str, folder: Path, port: int, policy_port: int) -> None:
        self.name, self.directory = name, folder / name
        self.place = ("127.0.0.1", port)
        self.policy = f"inet:127.0.0.1:{policy_port}"
        self.code: Path = ROOT
        """The source tree that the node runs from its next start on."""
        self.client = Client(self.directory / "control.sock", timeout=SECONDS)
        self._child: Child | None = None
        self._prepared: Child | None = None

    def init(self, **options: Any) -> None:
        raftcluster.init(self.directory, cluster="test", node=self.name, listen=self.place, product=PRODUCT, **options)

    def join(self, member: Served) -> None:
        """Join the cluster through `member`, without starting the node."""
        token = retried(lambda: str(member.client.members.invite(self.name)), "an invitation")
        how = {"address": member.place, "token": token, "node": self.name, "listen": self.place, "product": PRODUCT}
        join_with_retries(self.directory, **how)

    def command(self) -> list[str]:
        """Return the command line that `launch` runs."""
        options = ["--policy", self.policy, "--deadline", f"{self.deadline:g}s"]
        return [*program(), "-C", str(self.directory), "serve", *options]

    def prepare(self) -> None:
        """Start a process that imports everything and then waits for `launch`. Return once it is waiting."""
        arguments = [sys.executable, "-P", "-c", PREPARED, *self.command()[4:]]
        log = self.directory.with_suffix(".log")
        self._prepared = Child(self.name, arguments, log, env={**os.environ, "PYTHONPATH": str(self.code)}, pipes=True)
        assert self._prepared.line(SECONDS) == "ready"

    def launch(self) -> None:
        if self._prepared is not None:
            self._child, self._prepared = self._prepared, None
            self._child.tell("go")
            return
        log = self.directory.with_suffix(".log")
        other_version = {} if self.code == ROOT else {"PYTHONPATH": str(self.code)}
        self._child = started(self.name, self.command(), log, pipes=False, **other_version)

    def start(self) -> None:
        """Launch the node, and wait for its policy server, which itself waits briefly for a leader."""
        self.launch()
        eventually(self._serves, SECONDS, f"{self.name} serves")

    def _serves(self) -> bool:
        assert self._child is not None
        assert self._child.alive()
        with suppress(RaftclusterError):
            return bool(self.client.status()["policy"])
        return False

    @property
    def child(self) -> Child:
        assert self._child is not None, f"{self.name} was never started"
        return self._child

    @property
    def pid(self) -> int:
        return self.child.process.pid

    def pause(self) -> None:
        """Send SIGSTOP, and wait until the process has stopped."""
        self._signal(signal.SIGSTOP, True)

    def resume(self) -> None:
        self._signal(signal.SIGCONT, False)

    def _signal(self, number: signal.Signals, stopped: bool) -> None:
        process = psutil.Process(self.pid)
        process.send_signal(number)
        eventually(lambda: (process.status() == psutil.STATUS_STOPPED) is stopped, SECONDS, number.name)

    def kill(self) -> None:
        self.child.kill()

    def stop(self) -> int:
        """Send SIGTERM, and return the exit status."""
        return self.child.stop(SECONDS)

    def log(self) -> str:
        """Return the node's whole log."""
        return self.directory.with_suffix(".log").read_text()


class LongDeadlineServed(Served):
    """A node whose deadline outlasts any election.

    A slow machine therefore does not make it answer a check without the cluster.
    """

    deadline = 30.0


class Downgradable(Served):
    """A node that supports only the features of `release`, which can take its place as in the middle of an upgrade."""

    release = releases.PREDECESSOR

    def command(self) -> list[str]:
        words = super().command()
        if self.code == ROOT:
            hold_back = (
                "from raftcluster.lifecycle.machine_set import MachineSet; "
                f"MachineSet.supported_features = lambda *_: {releases.features(self.release)}"
            )
            words[3] = words[3].replace("; runpy.", f"; {hold_back}; runpy.")
        return words


class ServedCluster:
    """A cluster of `Served` nodes. Leaving the `with` block kills those that are still running."""

    def __init__(self, folder: Path, size: int, kind: type[Served] = Served, **options: Any) -> None:
        """Start one node, and reserve ports to `grow` to `size` nodes. `options` are passed to `raftcluster.init`."""
        ports = free_ports(2 * size)
        self._planned_nodes = [kind(f"mx{n + 1}", folder, ports[2 * n], ports[2 * n + 1]) for n in range(size)]
        self.nodes = [self._planned_nodes[0]]
        self.nodes[0].init(**options)
        self.nodes[0].start()

    def next_node(self) -> Served:
        """Return the node that `admit` will add next."""
        return self._planned_nodes[len(self.nodes)]

    def admit(self) -> Served:
        """Join and start the next node."""
        node = self.next_node()
        node.join(self.nodes[0])
        self.nodes.append(node)
        node.start()
        return node

    def forget(self, node: Served) -> None:
        """Kill a removed member. Neither it nor its directory is used again."""
        node.kill()
        self.nodes.remove(node)
        self._planned_nodes.remove(node)

    def grow(self) -> Served:
        """Join and start the next node, and wait until it is a voter."""
        node = self.admit()
        eventually(lambda: len(self.voters()) == len(self.nodes), SECONDS, f"{node.name} votes")
        return node

    def voters(self) -> list[str]:
        """Return the voters according to the first node."""
        return list(self.nodes[0].client.status()["voters"])

    def leader(self) -> Served:
        """Wait until all reachable nodes agree that one of them is the leader, and return it."""

        def statuses() -> dict[int, Any]:
            found = {}
            for number, node in enumerate(self.nodes):
                with suppress(RaftclusterError):
                    found[number] = node.client.status()
            return found

        return self.nodes[agreed_leader(statuses, SECONDS)]

    def settings_agree(self) -> bool:
        """Return whether all nodes have the same greylist settings."""
        with suppress(RaftclusterError):
            found = [node.client.greylist.settings() for node in self.nodes]
            return all(each == found[0] for each in found)
        return False

    def settled(self) -> bool:
        """Return whether all nodes agree on the leader and the log indexes, and no certificate rotation is pending."""
        try:
            states = [node.client.status() for node in self.nodes]
            pending = [node.client.certs.show().pending for node in self.nodes]
        except RaftclusterError:
            return False
        agreed = {(state["leader"], state["last_index"], state["applied_index"]) for state in states}
        return len(agreed) == 1 and states[0]["leader"] is not None and pending == [None] * len(pending)

    def settled_but_for_load(self) -> bool:
        """Return whether all nodes agree on the leader, and none lags by more than `NEAR_ENTRIES` entries."""
        try:
            states = [node.client.status() for node in self.nodes]
        except RaftclusterError:
            return False
        applied = [state["applied_index"] for state in states]
        leaders = {state["leader"] for state in states}
        return len(leaders) == 1 and states[0]["leader"] is not None and max(applied) - min(applied) <= NEAR_ENTRIES

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for node in self.nodes:
            if node._child is not None:
                node.kill()


def retried[T](act: Callable[[], T], what: str, seconds: float = SECONDS) -> T:
    """Call `act` until the cluster accepts the request, as an administrator would, and return its result."""
    end = time.monotonic() + seconds
    while True:
        try:
            return act()
        except (Unavailable, OutcomeUnknown, Rejected, Refusal) as error:
            last = f"{what}: {error}"
        assert time.monotonic() < end, last
