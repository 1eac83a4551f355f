"""Three processes of either library, as a `load.Peer`."""

import json
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from benchmarks.support.load import Meter, Sample, Window
from benchmarks.throughput.peers.nodes import NODES, Nodes
from benchmarks.throughput.peers.ours import Embedded
from tests.support.helpers import free_ports

TUNINGS: Final[Sequence[Mapping[str, Any]]] = (
    {"appendEntriesUseBatch": False},
    {"appendEntriesPeriod": 0.0002, "autoTickPeriod": 0.0002},
    {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.0002},
    {"appendEntriesPeriod": 0.002, "autoTickPeriod": 0.0005},
    {"appendEntriesPeriod": 0.004, "autoTickPeriod": 0.0005},
    {"appendEntriesPeriod": 0.008, "autoTickPeriod": 0.0005},
)
"""Of PySyncObj. With its defaults a call waits for a period of 0.1 s. Its queue of 100,000 commands never fills."""
_SHARED: Final = {"connectionRetryTime": 0.1, "logCompactionMinEntries": 100_000}
"""A quick start, and a 20th of the default's compactions, each of which forks."""


def _measure_at_leader(nodes: Nodes, work: str, window: Window) -> Sample:
    """Measure with all callers at the leader.

    That is PySyncObj's faster layout, since a follower forwards each command singly.
    """
    leader = next(each for each in nodes.children if (state := nodes.ask(each, "status"))["leader"] == state["id"])
    leader.tell(json.dumps(["run", window.in_flight, window.seconds, window.warm_up, work]))
    meter = Meter(window, nodes.children)
    meter.follow([leader])
    return meter.sample


class OurObjects(Embedded):
    """Our objects in a cluster with the default settings. `python` may be the interpreter of another checkout."""

    module = "benchmarks.throughput.objects.our_node"

    def __init__(self, directory: Path, work: str, python: Path | None = None) -> None:
        super().__init__(directory, python=python)
        self._work = work

    def start(self) -> None:
        self.form_cluster()

    def measure(self, window: Window) -> Sample:
        return _measure_at_leader(self, self._work, window)


class PySyncObj(Nodes):
    """`ReplCounter` and `ReplDict` with a journal file and a dump file."""

    def __init__(self, directory: Path, work: str, settings: Mapping[str, Any]) -> None:
        super().__init__(directory)
        self._work, self._settings = work, settings

    def start(self) -> None:
        addresses = [f"127.0.0.1:{port}" for port in free_ports(NODES)]
        for number, address in enumerate(addresses):
            path = self.directory / f"node{number}"
            files = {"journalFile": f"{path}.journal", "fullDumpFile": f"{path}.dump"}
            settings = json.dumps({**files, **_SHARED, **self._settings})
            others = [each for each in addresses if each != address]
            command = [sys.executable, "-m", "benchmarks.throughput.objects.pysyncobj_node", settings, address, *others]
            self.spawn(path.name, command, pipes=True)
        self.wait_for_voters()

    def measure(self, window: Window) -> Sample:
        return _measure_at_leader(self, self._work, window)
