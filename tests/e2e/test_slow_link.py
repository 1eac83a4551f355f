"""A member behind a link with little bandwidth."""

import time
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from raftcluster import NodeHealth
from raftcluster.assembly.client import Client
from raftcluster.internal import limits
from tests.chaos.network import Line, Network
from tests.e2e.node import RaftNode, settle
from tests.e2e.providers import Providers
from tests.support.helpers import SEED, eventually

IDLE_BYTES_PER_SECOND = 20_000
"""This allows for heartbeats, pings and acknowledgements, so that a slow run does not look like a wasteful one."""


@pytest.mark.nightly
def test_member_on_a_slow_link_is_reported_as_catching_up(network: Network, tmp_path: Path) -> None:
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


@pytest.mark.nightly(part="links")
def test_large_table_is_transferred_only_once_over_a_slow_link(tmp_path: Path) -> None:
    # With two hosts, mx2 has to send one copy even if an election makes it the leader.
    with Network(2, tmp_path, SEED) as network, closing(Providers(network, tmp_path)) as providers:
        providers.form()
        providers.move({2: Line(round_trip=0.030, mbit=1.5, queue=0.1)})
        began = time.monotonic()
        before = network.sent_bytes(2)
        size = providers.put_table(2, lines=100_000)
        sent = network.sent_bytes(2) - before
        seconds = time.monotonic() - began
    print(f"{sent} bytes sent in {seconds:.0f} s for a table of {size}")
    assert sent < 2 * size + IDLE_BYTES_PER_SECOND * seconds
