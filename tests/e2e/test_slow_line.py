"""A member behind a line that is too slow for the log."""

from __future__ import annotations

import time
from pathlib import Path
from random import Random

from raftcluster import NodeHealth
from raftcluster.assembly.client import Client
from raftcluster.internal import limits
from tests.chaos.network import Line, Network
from tests.e2e.node import RaftNode, settle
from tests.support.helpers import SEED, eventually


def test_all_members_say_that_it_catches_up_and_none_that_the_quorum_is_lost(network: Network, tmp_path: Path) -> None:
    nodes = [RaftNode(network, number, tmp_path) for number in network.numbers]
    for node in nodes:
        node.init() if node is nodes[0] else node.join(nodes[0])
        node.serve()
    settle(node.directory for node in nodes)
    clients = [Client(node.directory / "control.sock", timeout=60) for node in nodes]
    clients[0].transfer("mx1")

    def titles() -> list[set[str]]:
        found = [NodeHealth.from_status(client.status()) for client in clients]
        assert not any(each.code == "no-quorum" for health in found for each in health.alarms), found
        return [{each.title for each in health.alarms} for health in found]

    network.set_lines({3: Line(mbit=0.5)})
    chance = Random(SEED)
    for number in range(60):
        clients[0].config.set(f"key{number}", chance.randbytes(60_000))
    end = time.monotonic() + 2 * limits.DOWN_SECONDS
    eventually(lambda: all("catching-up mx3" in each for each in titles()) and time.monotonic() > end)
    network.set_lines({})
    eventually(lambda: not any("catching-up mx3" in each for each in titles()))
    for node in nodes:
        node.stop()
