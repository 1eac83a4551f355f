"""Nodes with a worker socket on the loopback, and pre-forked gateways beside them."""

import json
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from raftcluster import Mail, Worker
from tests.released.releases import environment
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import SEED, eventually
from tests.support.served import SECONDS, Served, ServedCluster

PROGRAMS = Path(__file__).with_name("programs")
DEFERRED = "defer new"
LIST_SIZE = 500


def socket_of(node: Served) -> Path:
    return node.directory.with_suffix(".sock")


class WithWorkers(Served):
    """A node that has a worker socket, and looks up no names."""

    def command(self) -> list[str]:
        return [*super().command(), "--nameserver", "none", "--workers", str(socket_of(self))]

    def start(self) -> None:
        super().start()
        eventually(lambda: self.client.status().get("workers"), SECONDS, f"{self.name} serves workers")


class Gateway:
    """Runs `programs/gateway.py` under the version in the folder `code`, and follows its checks."""

    def __init__(
        self, node: Served, *, processes: int, threads: int = 1, code: Path = ROOT, deadline: float = SECONDS
    ) -> None:
        name = f"gateway-{node.name}-{processes}-{threads}"
        arguments = [PROGRAMS / "gateway.py", socket_of(node), processes, threads, deadline, f"{SEED}/{name}"]
        log = node.directory.with_name(f"{name}.log")
        self._child = Child(name, [sys.executable, *map(str, arguments)], log, env=environment(code), pipes=True)
        self._callers = processes * threads
        self._waiting: set[str] = set()
        self._checks: list[dict[str, Any]] = []
        self._last_began: dict[str, float] = {}
        assert json.loads(self._child.line(SECONDS)) == str(code / "raftcluster/__init__.py")

    def _read_until(self, is_done: Callable[[], bool]) -> None:
        end = time.monotonic() + SECONDS
        while not is_done():
            assert time.monotonic() < end, f"{len(self._waiting)} callers wait: {self.outcomes()}\n{self._child.tail()}"
            check = json.loads(self._child.line(SECONDS))
            if "outcome" in check:
                self._waiting.remove(check["caller"])
                self._last_began[check["caller"]] = check["began"]
                self._checks.append(check)
            else:
                self._waiting.add(check["caller"])

    def wait_for_checks(self, since: float | None = None) -> None:
        """Wait until each caller has ended a check that began after this time, which by default is now."""
        since = since or time.monotonic()
        self._read_until(lambda: sum(began > since for began in self._last_began.values()) == self._callers)

    def outcomes(self, since: float = 0) -> Counter[str]:
        """Count the outcomes of the checks that were waited for, and that began after this time."""
        return Counter(check["outcome"] for check in self._checks if check["began"] > since)

    def assert_remembered_by(self, node: Served) -> None:
        """Assert that this node knows each mail that the cluster has deferred for the gateway."""
        mails = [Mail(**check["mail"]) for check in self._checks if check["outcome"] == DEFERRED]
        with Worker(socket_of(node)) as worker:
            for first in range(0, len(mails), LIST_SIZE):
                verdicts = worker.greylist.check_many(mails[first : first + LIST_SIZE], deadline=SECONDS)
                assert {verdict.reason for verdict in verdicts} == {"early"}

    def close(self) -> None:
        assert self._child.process.stdin is not None
        self._child.process.stdin.close()
        self._child.process.wait(2 * SECONDS)  # The last checks may take their whole deadline.
        self._child.stop()


def wait_for_checks(*gateways: Gateway) -> None:
    """Wait until each caller of these gateways has begun and ended a further check."""
    now = time.monotonic()
    for gateway in gateways:
        gateway.wait_for_checks(now)


def greylist_across_killed_leaders(folder: Path, *, kills: int, deadline: float, processes: list[int]) -> None:
    """Run a gateway beside each of three nodes, while the leader is killed and started again so many times.

    `processes` has the sizes of the gateways. The last one is that beside the first leader.
    """
    with ServedCluster(folder, 3, WithWorkers) as cluster, ExitStack() as running:
        cluster.grow()
        cluster.grow()
        eventually(cluster.settled, SECONDS, "the cluster is settled")
        first_leader = cluster.leader()
        nodes = sorted(cluster.nodes, key=lambda node: node is first_leader)
        gateways = {
            node: running.enter_context(closing(Gateway(node, processes=size, deadline=deadline)))
            for node, size in zip(nodes, processes, strict=True)
        }
        up_since = dict.fromkeys(cluster.nodes, 0.0)

        def assert_decided(nodes: list[Served]) -> None:
            wait_for_checks(*(gateways[node] for node in nodes))
            for node in nodes:
                outcomes = gateways[node].outcomes(up_since[node])
                assert outcomes.keys() == {DEFERRED}, f"{node.name}: {outcomes}"

        assert_decided(cluster.nodes)
        for _ in range(kills):
            leader = cluster.leader()
            leader.kill()
            assert_decided([node for node in cluster.nodes if node is not leader])
            leader.start()
            eventually(cluster.settled_but_for_load, SECONDS, f"{leader.name} has caught up")
            up_since[leader] = time.monotonic()
            assert_decided(cluster.nodes)
        running.close()
        for place, gateway in enumerate(gateways.values()):
            print(f"{nodes[place].name}: {dict(gateway.outcomes())}")
            gateway.assert_remembered_by(nodes[place - 1])
