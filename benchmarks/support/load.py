"""One measurement, in which callers keep up to a number of checks in flight.

The warm-up is thrown away. After it, every check that is answered within the measured time counts, with the latency
that its caller saw.
"""

import json
import math
import os
import shlex
import signal
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

import psutil

from benchmarks.support.latency import quantile
from tests.support.children import Child

SECTOR_BYTES: Final = 512
"""Of the kernel's statistics, whatever the disk's sectors are."""
SLACK_SECONDS: Final = 30.0


@dataclass(frozen=True)
class Window:
    """The load of one measurement."""

    in_flight: int
    seconds: float
    warm_up: float
    mail: Path
    profiler: str = ""
    """A command that runs for each server during the measured time, with `{pid}` and `{name}` filled in."""
    seed: int = 1
    """The seed of arrivals at random times."""


@dataclass
class Sample:
    """One case in one round. Processor time and writes are those of the measured time, sizes are those at its end."""

    checks: int = 0
    seconds: float = 0.0
    warm_up: float = 0.0
    """The seconds of load before the measured time."""
    p50_ms: float = math.inf
    p99_ms: float = math.inf
    passed: int = 0
    triplets: int = 0
    """Including those of the warm-up."""
    errors: Counter[str] = field(default_factory=Counter)
    server_seconds: float = 0.0
    load_seconds: float = 0.0
    """Of the load client, or of making mail inside the nodes."""
    dns_seconds: float = 0.0
    written_bytes: int | None = None
    """What has reached the disk, divided by the number of servers. None if the kernel does not count it."""
    memory_bytes: int = 0
    """Anonymous memory of the largest server process."""
    table_bytes: int = 0
    """On the disk of one node."""
    pause_seconds: float = 0.0
    """The longest time in which a caller got no decided answer."""
    arrived: int = 0
    """The keys that were added to aged tables."""
    expired: int = 0
    """The keys that were removed from aged tables."""
    writing_share: float | None = None
    """The share of the checks that wrote a record, including those of the warm-up. None if it was not counted."""
    warning: str = ""
    """The reason for which this sample must not be published."""

    @property
    def rate(self) -> float:
        """Checks a second."""
        return self.checks / self.seconds


class Peer(Protocol):
    """A system under test. It is started for one measurement."""

    def start(self) -> None:
        """Return when it can answer."""

    def measure(self, window: Window) -> Sample: ...

    def stop(self) -> None:
        """End all of its processes; may be called after a failed start."""


class Meter:
    """Adds up the runs of one sample."""

    def __init__(self, window: Window, servers: Sequence[Child], name_server: Child | None = None) -> None:
        self._window, self._servers = window, servers
        self._name_servers = [name_server] if name_server else []
        self._microseconds: Counter[float] = Counter()
        self.sample = Sample(warm_up=window.warm_up)

    def follow(self, callers: Sequence[Child], on_begin: Callable[[], object] | None = None) -> None:
        """Measure one run of the `callers`, which print "begin", "end" and a result.

        The callers may be the servers themselves. `on_begin` is called when the measured time begins.
        """
        sample, window = self.sample, self._window
        groups = self._servers, [each for each in callers if each not in self._servers], self._name_servers
        _expect(callers, "begin", window.warm_up)
        with _profiled(window.profiler, self._servers):
            before = [*map(cpu_seconds, groups)]
            written_before = self._disk_written()
            if on_begin:
                on_begin()
            _expect(callers, "end", window.seconds)
            servers, load, dns = (cpu_seconds(group) - then for group, then in zip(groups, before, strict=True))
            sample.memory_bytes = max(anonymous_bytes(each.process.pid) for each in self._servers if each.alive())
        results = [json.loads(each.line(SLACK_SECONDS)) for each in callers]
        os.sync()  # What a server has left in the page cache counts, too.
        written_after = self._disk_written()
        if written_before is not None and written_after is not None:
            sample.written_bytes = (sample.written_bytes or 0) + (written_after - written_before) // len(self._servers)
        making = sum(result.get("making_seconds", 0) for result in results)
        sample.server_seconds += servers - making
        sample.load_seconds += load + making
        sample.dns_seconds += dns
        sample.seconds += max(result["seconds"] for result in results)
        for result in results:
            sample.checks += result["checks"]
            sample.passed += result.get("passed", 0)
            sample.triplets += result.get("sent", 0) // 2
            sample.pause_seconds = max(sample.pause_seconds, result.get("pause_seconds", 0))
            sample.errors.update(result["errors"])
            self._microseconds.update(dict(result["microseconds"]))
        sample.pause_seconds = max(sample.pause_seconds, max(self._microseconds, default=0) / 1e6)
        sample.p50_ms, sample.p99_ms = (quantile(self._microseconds, share) for share in (0.5, 0.99))

    def _disk_written(self) -> int | None:
        """Return the count of the servers' disk, or None if their file system has no block device.

        The kernel's count for each process would not do: it charges a whole large folio for a change of one page.
        """
        try:
            return disk_written(self._servers[0].log.parent)
        except FileNotFoundError:
            return None


def _expect(callers: Sequence[Child], word: str, seconds: float) -> None:
    for caller in callers:
        line = json.loads(caller.line(SLACK_SECONDS + seconds))
        assert line == word, f"{caller.name} printed {line!r} instead of {word!r}"


@contextmanager
def _profiled(command: str, servers: Sequence[Child]) -> Iterator[None]:
    with ExitStack() as running:
        if command:
            for server in servers:
                words = shlex.split(command.format(pid=server.process.pid, name=server.name))
                running.callback(running.enter_context(subprocess.Popen(words)).send_signal, signal.SIGINT)
        yield


def cpu_seconds(children: Sequence[Child]) -> float:
    """Return the processor time of the children, and of their own, such as PostgreSQL's process for each connection."""
    total = 0.0
    for child in children:
        for process in child.counters, *child.counters.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                total += sum(process.cpu_times()[:4])
    return total


def anonymous_bytes(pid: int) -> int:
    """The resident memory of a process that the kernel cannot drop."""
    memory = psutil.Process(pid).memory_info()
    return int(memory.rss - memory.shared)


def allocated_bytes(directory: Path) -> int:
    """Return the disk space that is allocated to all files in a directory tree."""
    total = 0
    for file in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += file.stat().st_blocks * SECTOR_BYTES
    return total


def disk_written(directory: Path) -> int:
    """Bytes that all processes have written to the disk under `directory` so far, by the kernel's count of sectors."""
    device = directory.stat().st_dev
    fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return int(fields[6]) * SECTOR_BYTES
