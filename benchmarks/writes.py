"""The measurement of a plain `python -m benchmarks`: greylist writes on three local nodes, with only the library."""

import os
import platform
import signal
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import raftcluster
from benchmarks.support import host
from benchmarks.support.latency import quantile
from examples import greylist_writes as example
from raftcluster import Client, Node, ServiceProcess, Verdict, Worker
from raftcluster.errors import RaftclusterError
from raftcluster.internal.system import volumes
from raftcluster.internal.version import VERSION

WARM_UP_SHARE: Final = 1 / 7
"""Each row begins with load that is not measured, for this share of its measured time."""
ROUNDS: Final = 3
"""The measured time of a row is divided into this many rounds, and the row has their medians."""
WAYS: Final = (
    ("`check`", "1 at a time", example.in_a_loop),
    ("`acheck`", f"{example.TASKS} tasks", example.in_tasks),
    ("`check_many`", f"list of {example.LIST_SIZE}", example.in_lists),
)
COLUMNS: Final = "| {:12} | {:11} | {:11} | {:>8} | {:>9} | {:>9} |"
HEAD: Final = COLUMNS.format("Call", "Caller", "Concurrency", "Writes/s", "Median", "p99")
RULE: Final = "|--------------|-------------|-------------|---------:|----------:|----------:|"


class Failure(Exception):
    """The figures are not valid. The message says why."""


class Interruption:
    """Notes SIGINT and SIGTERM. They raise nothing, because an exception could cut the clean-up short."""

    def __init__(self) -> None:
        self.signal = 0
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._note)

    def _note(self, number: int, _frame: object) -> None:
        self.signal = number

    def check(self) -> None:
        """Raise `KeyboardInterrupt` if a signal has arrived."""
        if self.signal:
            raise KeyboardInterrupt


@dataclass
class Tally:
    """The answers of one stretch of load."""

    outcomes: Counter[str] = field(default_factory=Counter)
    microseconds: Counter[float] = field(default_factory=Counter)
    """A histogram of the calls' latencies. A list is one call."""
    seconds: float = 0.0

    def record(self, verdicts: Sequence[Verdict], seconds: float) -> None:
        self.outcomes.update(map(example.outcome, verdicts))
        self.microseconds[round(seconds * 1e6)] += 1


def _cells(rounds: Sequence[Tally]) -> list[str]:
    """Return the rate, the median and the p99."""
    rate = statistics.median(each.outcomes["written"] / each.seconds for each in rounds)
    latencies = (statistics.median(quantile(each.microseconds, share) for each in rounds) for share in (0.5, 0.99))
    return [f"{rate:,.0f}", *(f"{ms:,.1f} ms" for ms in latencies)]


@contextmanager
def _worker_of_three_nodes(directory: Path) -> Iterator[Worker]:
    """Form a cluster in child processes, and yield a worker of its first node."""
    address = example.create_cluster(directory)
    with ServiceProcess(directory / example.FIRST, nameservers="none") as service:
        client = Client(directory / example.FIRST)

        def invite(name: str) -> str:
            return str(client.members.invite(name, addresses=["127.0.0.1"]))

        with example.other_nodes(directory, address, invite):
            yield service.worker


def _load(way: example.Way, caller: Node | Worker, seconds: float, interruption: Interruption) -> Tally:
    tally = Tally()
    begun = time.monotonic()
    way(caller, lambda: not interruption.signal and time.monotonic() < begun + seconds, tally.record)
    tally.seconds = time.monotonic() - begun
    interruption.check()
    return tally


def _print_rows(caller: Node | Worker, label: str, seconds: float, interruption: Interruption) -> Counter[str]:
    """Print a row for each way to call. Return the outcomes of all checks, including those of the warm-up."""
    outcomes: Counter[str] = Counter()
    for call, concurrency, way in WAYS:
        warm_up = _load(way, caller, seconds * WARM_UP_SHARE, interruption)
        rounds = [_load(way, caller, seconds / ROUNDS, interruption) for _ in range(ROUNDS)]
        print(COLUMNS.format(call, label, concurrency, *_cells(rounds)), flush=True)
        for tally in (warm_up, *rounds):
            outcomes += tally.outcomes
    return outcomes


def verify(outcomes: Counter[str], records: Sequence[int]) -> None:
    """Raise `Failure` unless all checks were written, and each node has exactly that many `records`."""
    if outcomes["failed"]:
        raise Failure(
            f"{outcomes['failed']:,} of {outcomes.total():,} checks were not written in time. "
            "Try again on an idle machine, or choose a faster disk with --directory."
        )
    if set(records) != {outcomes["written"]}:
        raise Failure(f"{outcomes['written']:,} checks were counted, but the nodes have {records} records.")


def _print_table(directory: Path, seconds: float, interruption: Interruption) -> int:
    """Measure, verify, and return the number of writes. Each caller gets a new cluster, so both start alike."""
    written = 0
    print(HEAD, RULE, sep="\n", flush=True)
    for label, cluster in (("on the node", example.three_nodes), ("in a worker", _worker_of_three_nodes)):
        interruption.check()
        # The nodes get relative paths, because that of a Unix socket may have only 107 bytes.
        with (
            tempfile.TemporaryDirectory(prefix="bench-", dir=directory) as name,
            chdir(name),
            cluster(Path()) as caller,
        ):
            outcomes = _print_rows(caller, label, seconds, interruption)
            greylists = [caller.greylist, *(Client(other).greylist for other in example.OTHERS)]
            verify(outcomes, [each.stats(consistency="linearizable")["records"] for each in greylists])
            written += outcomes["written"]
    interruption.check()
    return written


def describe_disk(directory: Path) -> str:
    filesystem, options = volumes.filesystem_of(directory)
    sync = f"{host.fsync_ms(directory):.2f} ms for a sync"
    if unfit := volumes.unfit_storage(filesystem, options):
        return f"{sync}. **The directory is on {unfit}.** Choose a real disk with `--directory`."
    return f"{filesystem or 'unknown file system'}, {sync}."


def _describe_extension() -> str:
    state = raftcluster.EXTENSION_STATE
    if state == "in use":
        return "in use."
    if state.startswith("not built"):
        return f"**{state}.** To build it, install gcc and Python's headers, and run `pip install -e .`"
    return f"**{state}.**"


def _describe_settings() -> str:
    # The package `benchmarks` has set this variable. The values of the others may be secrets.
    names = sorted(name for name in os.environ if name.startswith("RAFTCLUSTER_") and name != "RAFTCLUSTER_NAMESERVERS")
    variables = f" The environment sets {', '.join(names)}." if names else ""
    return f"the defaults, with mutual TLS and the mail log, but no DNS lookups for SPF.{variables}"


def _measure(directory: Path, seconds: float, interruption: Interruption) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    disk = describe_disk(directory)
    print(f"Greylist writes of raftcluster {VERSION}, on three local nodes, as medians of {ROUNDS} rounds:\n")
    written = _print_table(directory, seconds, interruption)
    print(
        "\n* Each check writes a new record, and returns when two of the three nodes have synced it.\n"
        f"  All {written:,} records were counted on each node afterwards.\n"
        "* The median and the p99 are the time of one call. For `check_many`, that is a whole list.\n"
        "* Each node has its own process, and all calls go to the one that starts as the leader.\n"
        "  A worker is another process, which calls that node over a Unix socket.\n"
        f"* Disk: {disk}\n"
        f"* Machine: {len(os.sched_getaffinity(0))} cores ({host.processor()}), Python {platform.python_version()}.\n"
        f"* C extension: {_describe_extension()}\n"
        f"* Settings: {_describe_settings()}"
    )


def run(directory: Path, seconds: float) -> int:
    """Print the table, and return the exit code. Call this from the main thread."""
    interruption = Interruption()
    try:
        _measure(directory.absolute(), seconds, interruption)
    except KeyboardInterrupt:
        pass
    except (Failure, RaftclusterError, OSError) as error:
        if not interruption.signal:  # Ctrl-C also ends the process that signs certificates, which causes an error.
            remedy = ". --directory must be a writable directory with free space." if isinstance(error, OSError) else ""
            print(f"The benchmark failed: {error}{remedy}", file=sys.stderr)
            return 1
    else:
        return 0
    print("Interrupted. The nodes have ended, and their data is removed.", file=sys.stderr)
    return 128 + interruption.signal
