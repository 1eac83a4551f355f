"""The samples of a run and the facts of its machine, as a file that is rewritten after each sample."""

import json
import math
import os
import platform
import shutil
import statistics
import subprocess
from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field, replace
from pathlib import Path

import psutil

from benchmarks.support import host
from benchmarks.support.load import Sample
from benchmarks.support.paths import ROOT
from tests.released.releases import COMMITS


@dataclass
class Row:
    """All rounds of one case. The fields before `samples` are those of its `rounds.Case`."""

    label: str
    in_flight: int
    seconds: float
    stored: str
    figure: str
    samples: list[Sample] = field(default_factory=list)

    def values(self, figure: str) -> list[float]:
        return [getattr(sample, figure) for sample in self.samples]

    def median(self, figure: Callable[[Sample], float]) -> float:
        """Return the median of the rounds that had answers, or NaN if there are none."""
        return statistics.median([figure(sample) for sample in self.samples if sample.checks] or [math.nan])

    @property
    def timing(self) -> list[tuple[float, float]]:
        """The warm-up and the measured seconds of each round."""
        return [(sample.warm_up, self.seconds) for sample in self.samples]

    def ratios(self, rival: Row, figure: str) -> list[float]:
        """Return one ratio for each round in which the rival had answers.

        Raises:
            ValueError: The two cases differ in their warm-up, seconds or rounds.
        """
        if self.timing != rival.timing:
            raise ValueError(f"{self.label} and {rival.label} differ in their warm-up, seconds or rounds")
        pairs = zip(self.values(figure), rival.values(figure), strict=True)
        return [ours / theirs for ours, theirs in pairs if 0 < theirs < math.inf] or [math.nan]

    @property
    def errors(self) -> int:
        return sum(sample.errors.total() for sample in self.samples)


@dataclass
class Results:
    """One run."""

    commit: str
    machine: str
    seed: int
    baseline: str
    """The release or commit that has run the cases `base-*`."""
    rows: dict[str, Row] = field(default_factory=dict)

    def only(self, names: Container[str]) -> Results:
        """Return the same run with only these cases."""
        return replace(self, rows={name: row for name, row in self.rows.items() if name in names})

    def save(self, file: Path) -> None:
        file.write_text(json.dumps(self, default=vars, indent=1) + "\n")

    @classmethod
    def load(cls, file: Path) -> Results:
        results = cls(**json.loads(file.read_text()))
        for name, row in json.loads(file.read_text())["rows"].items():
            samples = [Sample(**{**each, "errors": Counter(each["errors"])}) for each in row["samples"]]
            results.rows[name] = Row(**{**row, "samples": samples})
        return results


def commit(checkout: Path = ROOT) -> str:
    """Return the commit's short hash, marked if the tree has changes."""
    command = ["git", "-C", str(checkout), "describe", "--always", "--dirty", "--exclude=*"]
    name = subprocess.run(command, capture_output=True, text=True).stdout.strip() if shutil.which("git") else ""
    return name or "unknown"


def release(checkout: Path) -> str:
    """Return the name of the release that a checkout is, or else its commit."""
    name = commit(checkout)
    known = next((version for version, released in COMMITS.items() if released.startswith(name[:7])), None)
    return f"release {known}" if known and not name.endswith("-dirty") else name


def machine(directory: Path) -> str:
    """Describe the facts of this machine on which the figures depend.

    They include the time of an fsync: on a memory file system it costs nothing, and the figures are meaningless.
    """
    memory, fsync = psutil.virtual_memory().total / 2**30, host.fsync_ms(directory)
    return (
        f"{os.cpu_count()} cores ({host.processor()}), {memory:.0f} GiB, {fsync:.2f} ms for an fsync, "
        f"and Python {platform.python_version()} ({platform.python_compiler()})"
    )
