"""hashicorp/raft, embedded: three node processes on loopback, mutual TLS between them, with the callers inside.

The node is `benchmarks/raftnode`. It reads the same commands as `caller`, so the same code measures both libraries.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks import targets
from benchmarks.load import IN_FLIGHT, Row, Sample, Window
from benchmarks.peers import client
from benchmarks.peers.ours import NODES, START_SECONDS, Ours
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports

AT_LEADER = "hashicorp/raft, callers at the leader"


class Hashicorp(Ours):
    """A `Peer` (benchmarks/load.py). Not thread-safe."""

    name = "hashicorp"

    def __init__(self, directory: Path, *, at_leader: bool = False) -> None:
        super().__init__(directory)
        self._is_at_leader = at_leader

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        program = str(client.build("raftnode"))
        ca, certificate, key = map(str, vars(client.Certificates.make(self.directory)).values())
        ports = free_ports(2 * NODES)
        names = [f"node{number}" for number in range(NODES)]
        nodes = ",".join(f"{name}=127.0.0.1:{ports.pop()}=127.0.0.1:{ports.pop()}" for name in names)
        for name in names:
            command = [program, "-id", name, "-nodes", nodes, "-directory", str(self.directory / name)]
            command += ["-ca", ca, "-cert", certificate, "-key", key]
            self._children.append(Child(name, command, self.directory / f"{name}.log", pipes=True))
        for child in self._children:
            assert child.line(START_SECONDS) == '"open"'
        eventually(self._complete, START_SECONDS, "all nodes vote and know the leader")

    def rows(self) -> Sequence[Row]:
        if self._is_at_leader:
            return [Row(AT_LEADER, AT_LEADER, IN_FLIGHT, self._measure_at_leader)]
        return [Row(targets.NATIVE, targets.NATIVE, IN_FLIGHT, self._measure)]

    def _measure_at_leader(self, window: Window) -> Sample:
        leader = self._leader()
        return self._run(window, [[window.in_flight * (number == leader) for number in range(NODES)]])

    def describe(self) -> dict[str, Any]:
        return {
            "nodes": NODES,
            "tls": "mutual, TLS 1.3 between nodes; callers are embedded and need none",
            "durability": "fdatasync on a majority before any answer",
            "batching": "all waiting checks in one entry, one entry in flight",
            "table": "in memory only, no snapshots",
            "compiler": client.compiler(),
        }
