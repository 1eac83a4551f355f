"""Hosts whose packets pass a switch that can cut, lose, delay and queue them.

This puts mx3 far from mx1 and mx2:

    with Network(3, directory, seed) as network:
        network.set_lines({3: Line(round_trip=0.280, loss=0.01)})
"""

import json
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from typing import Any

import psutil

from tests.e2e.hosts import COMMAND_SECONDS, LINK, Hosts, ip
from tests.support.children import Child

Rule = Mapping[str, Any]


@dataclass(frozen=True)
class Line:
    """The line between one host and the switch. A packet passes the lines of its source and of its destination."""

    round_trip: float = 0.0
    """The seconds to the switch and back. Two hosts are the sum of their values apart."""
    jitter: float = 0.0
    """A round trip takes up to this many seconds longer, at random."""
    loss: float = 0.0
    """The share of the packets that is lost, in each direction."""
    mbit: float | None = None
    """The Mbit/s of each direction, which all connections of the host share."""
    queue: float = 0.2
    """A line with `mbit` drops a packet that would have to wait for more seconds than this."""


class Network(Hosts):
    """Hosts that are connected by `tests.chaos.switch` instead of a bridge. Their TCP is cubic, as Debian's is."""

    prefix = "rcchaos"

    def __init__(self, count: int, directory: Path, seed: int) -> None:
        super().__init__(count)
        self._log = directory / "switch.log"
        self._seed = seed
        self._process: Child | None = None

    def _build(self) -> None:
        sweep()
        for number in self.numbers:
            ip("netns", "add", self.namespace(number))
        hosts = [f"{self.namespace(number)}={self.address(number)}" for number in self.numbers]
        # With a higher priority, the switch keeps its delays while the nodes occupy all processors.
        command = ["nice", "-n", "-10", sys.executable, "-m", "tests.chaos.switch", str(self._seed), LINK, *hosts]
        self._process = Child("switch", command, self._log, pipes=True)
        greeting = json.loads(self._process.line(COMMAND_SECONDS))
        assert greeting == "ready", f"the switch said {greeting!r}"
        for number in self.numbers:
            self.plug(number, "up")

    def _tear_down(self) -> None:
        if self._process is not None:
            self._process.kill()
        super()._tear_down()

    def plug(self, number: int, state: str) -> None:
        """Put the host's device "up" or "down"."""
        host = self.namespace(number)
        ip("-n", host, "link", "set", LINK, state)
        if state == "up":
            # The machine's default may be BBR, which does not slow down for a lost packet and so hides its cost.
            ip("-n", host, "route", "replace", f"{self.address(0)}/24", "dev", LINK, "congctl", "cubic")

    def rules(self, links: Mapping[tuple[int, int], Rule]) -> dict[str, int]:
        """Replace all rules with one for each (source, destination). Return the switch's counts of packets so far."""
        assert self._process is not None
        named = {f"{self.address(one)}>{self.address(other)}": rule for (one, other), rule in links.items()}
        self._process.tell(json.dumps(named))
        counts: dict[str, int] = json.loads(self._process.line(COMMAND_SECONDS))
        return counts

    def set_lines(self, lines: Mapping[int, Line]) -> None:
        """Replace all rules with these hosts' lines. The other hosts get perfect ones.

        The kernel remembers the least round trip of an open connection for minutes.
        """

        def rule(source: int, destination: int) -> Rule:
            up = lines.get(source, Line())
            down = lines.get(destination, Line())
            passed = {f"from {source}": up, f"to {destination}": down}
            return {
                "delay": (up.round_trip + down.round_trip) / 2,
                "jitter": (up.jitter + down.jitter) / 2,
                "loss": 1 - (1 - up.loss) * (1 - down.loss),
                "queues": [[name, line.mbit, line.queue] for name, line in passed.items() if line.mbit],
            }

        self.rules({pair: rule(*pair) for pair in permutations(self.numbers, 2)})

    def sent_bytes(self, number: int) -> int:
        """Return the bytes that the host has sent to the others, with headers and retransmissions."""
        (device,) = json.loads(ip("-n", self.namespace(number), "-json", "-statistics", "link", "show", LINK))
        return int(device["stats64"]["tx"]["bytes"])


def sweep() -> None:
    """Remove the namespaces that a killed run has left. Another run may be doing the same."""
    for path in Path("/run/netns").glob(f"{Network.prefix}*-*"):
        if not psutil.pid_exists(int(path.name.removeprefix(Network.prefix).partition("-")[0])):
            subprocess.run(["ip", "netns", "delete", path.name], capture_output=True, timeout=COMMAND_SECONDS)
