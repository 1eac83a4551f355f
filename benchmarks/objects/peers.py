"""Three processes of either library, as a `load.Peer`."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks.load import HEADLINE, Row, Sample, Window
from benchmarks.objects.machines import MACHINES
from benchmarks.peers.ours import FILL_SECONDS, NODES, START_SECONDS, Ours
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports

LEVELS: Final = (1, 64, 256)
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


class _Callers(Ours):
    """Nodes whose leader has all callers. That is PySyncObj's faster layout, since a follower forwards each command singly."""

    def _call(self, work: str, window: Window) -> Sample:
        leader = self._leader()
        return self._run(replace(window, mix=work), [[window.in_flight * (each == leader) for each in range(NODES)]])


class OurObjects(_Callers):
    """Our objects and the machines that are written by hand, in one cluster with the default settings."""

    machines = MACHINES

    def _spawn(self, name: str, policy: str, *, checkpoints: bool = True) -> Child:
        command = [sys.executable, "-m", "benchmarks.objects.our_node", str(self.directory / name)]
        return Child(name, command, self.directory / f"{name}.log", pipes=True)

    def fill_rows(self, table: str, rows: int) -> None:
        """See `our_node`."""
        self._children[0].tell(json.dumps(["fill", table, rows]))
        assert json.loads(self._children[0].line(FILL_SECONDS * max(1.0, rows / 1e6))) == rows

    def rows(self) -> Sequence[Row]:
        works = {
            "counter by hand": HEADLINE,
            "counter": LEVELS,
            "dict": LEVELS,
            "limit by hand": HEADLINE,
            "limit": HEADLINE,
        }
        return [Row(work, work, levels, partial(self._call, work)) for work, levels in works.items()]


class PySyncObj(_Callers):
    """`ReplCounter` and `ReplDict` with a journal file and a dump file."""

    name = "PySyncObj"

    def __init__(
        self, directory: Path, settings: Mapping[str, Any], levels: Sequence[int], works: Sequence[str]
    ) -> None:
        super().__init__(directory)
        self._settings, self._levels, self._works = settings, levels, works

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        addresses = [f"127.0.0.1:{port}" for port in free_ports(NODES)]
        for number, address in enumerate(addresses):
            path = self.directory / f"node{number}"
            files = {"journalFile": f"{path}.journal", "fullDumpFile": f"{path}.dump"}
            settings = json.dumps({**files, **_SHARED, **self._settings})
            others = [each for each in addresses if each != address]
            command = [sys.executable, "-m", "benchmarks.objects.pysyncobj_node", settings, address, *others]
            self._children.append(Child(path.name, command, path.with_suffix(".log"), pipes=True))
        eventually(self._complete, START_SECONDS, "all nodes are linked and know the leader")

    def rows(self) -> Sequence[Row]:
        tuning = " ".join(f"{name}={value}" for name, value in self._settings.items())
        return [
            Row(f"PySyncObj {work}", f"PySyncObj {work}, {tuning}", self._levels, partial(self._call, work))
            for work in self._works
        ]
