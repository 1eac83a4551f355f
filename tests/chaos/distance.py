"""Measures what distance costs.

`./run chaos --distance` shows what a far leader costs a near host, and that the leadership leaves it. The host that
founds the cluster, and leads it at first, is 40 ms from the two others in each direction.

`./run chaos --distance --failover N` prints a table of failovers.
benchmarks/README.md has the method.
"""

import statistics
import time
from contextlib import closing
from pathlib import Path

from tests.chaos.cluster import ChaosCluster
from tests.chaos.network import Line, Network
from tests.chaos.nodes import NodeProcess
from tests.e2e.providers import Providers, all_apart, one_far
from tests.support.helpers import eventually

DELAY_SECONDS = 0.040
CHECKS = 25
MOVE_SECONDS = 90.0
"""The leadership must have left the far host within this time."""
LAYOUTS = {
    "All hosts are 30 ms apart.": all_apart(0.030),
    "All hosts are 100 ms apart.": all_apart(0.100),
    "All hosts are 280 ms apart.": all_apart(0.280),
    "One of two near hosts fails, and the third is 280 ms away.": one_far(0.280),
}


class FarFounderCluster(ChaosCluster):
    """Has its delays from the first packet on, because the kernel remembers a short round trip for minutes."""

    def _start(self) -> None:
        self.network.set_lines({self.nodes[0].number: Line(round_trip=2 * DELAY_SECONDS)})
        super()._start()


def measure(node: NodeProcess, leader: NodeProcess) -> float:
    """Print and return the median milliseconds of checks that `node` makes one after the other while `leader` leads."""
    seconds = []
    for number in range(CHECKS):
        mail = {"client": "192.0.2.7", "sender": f"{leader.name}@example.net", "recipient": f"r{number}@example.org"}
        began = time.monotonic()
        ((_, _, is_degraded),) = node.ask("checks", [mail])
        ended = time.monotonic()
        if node.ask("status")["leader"] != leader.id:
            break
        if not is_degraded:
            seconds.append(ended - began)
    assert seconds, f"{leader.name} has lost the leadership before the first check"
    median = 1000 * statistics.median(seconds)
    print(f"{leader.name} leads: {median:.1f} ms at {node.name} (median of {len(seconds)} checks)")
    return median


def distance(directory: Path, seed: int) -> bool:
    """Print the median at a near host with a far leader and with a near one. Return True if it has halved."""
    with FarFounderCluster(3, directory, seed, faulty_disks=False, load=False) as cluster:
        far, *near = cluster.nodes
        eventually(lambda: far.ask("take_lead"), MOVE_SECONDS, "the far host leads")
        led_since = time.monotonic()
        before = measure(near[0], far)

        eventually(lambda: cluster.leader() is not far, MOVE_SECONDS, "the leadership leaves the far host")
        print(f"the leadership has moved {time.monotonic() - led_since:.0f} s after the far host had it")
        leader = cluster.leader()
        (follower,) = (node for node in near if node is not leader)
        after = measure(follower, leader)
        return after < before / 2


def distant_failovers(directory: Path, seed: int, count: int) -> None:
    """Print a table with the pauses of `count` failovers in each of the `LAYOUTS`."""
    print("| Round trips | Pause, seconds | Mails that pass unchecked |\n|---|--:|--:|")
    with Network(3, directory, seed) as network, closing(Providers(network, directory)) as providers:
        providers.form()
        for label, lines in LAYOUTS.items():
            providers.move(lines)
            failovers = [providers.fail_over() for _ in range(count)]
            pauses = [max(each.pauses.values()) for each in failovers]
            passed = [each.unchecked for each in failovers]
            print(
                f"| {label} | {statistics.median(pauses):.1f} ({min(pauses):.1f}-{max(pauses):.1f}) "
                f"| {statistics.median(passed):.0f} ({min(passed)}-{max(passed)}) |",
                flush=True,
            )
