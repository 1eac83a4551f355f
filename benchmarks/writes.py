"""The measurement of a plain `python -m benchmarks`: greylist writes on three local nodes, with only the library."""

import asyncio
import gc
import logging
import math
import os
import platform
import signal
import statistics
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, chdir, contextmanager
from dataclasses import dataclass, field
from itertools import starmap
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any, Final

import raftcluster
from benchmarks.support import host, mail, name_server
from benchmarks.support.creation import create, free_address
from benchmarks.support.latency import quantile, spread
from benchmarks.support.paths import ROOT
from raftcluster import Client, Mail, Node, ServiceProcess, Verdict, Worker
from raftcluster.errors import RaftclusterError
from raftcluster.internal.system import volumes
from raftcluster.internal.version import VERSION
from raftcluster.mail.greylist.machine.settings import SHORT_DELAY

ROUNDS: Final = 3
"""The measured time of a row is divided into this many rounds. Half a round of warm-up comes before them."""
TASKS: Final = 200
LIST_SIZE: Final = 500
PREPARED_MAILS: Final = 100_000
SEED: Final = 1
NAMES: Final = ("mx1", "mx2", "mx3")
JOIN_SECONDS: Final = 60
WORKER: Final = "in a worker"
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
    """The verdicts by their action. Those that the cluster has not decided count as `failed`."""
    microseconds: Counter[float] = field(default_factory=Counter)
    """A histogram of the calls' latencies. A list is one call."""
    seconds: float = 0.0

    def record(self, asked: float, *verdicts: Verdict) -> None:
        """Count the answer to a call that began at the time `asked`."""
        self.microseconds[round((time.monotonic() - asked) * 1e6)] += 1
        self.outcomes.update("failed" if each.degraded else each.action for each in verdicts)

    @property
    def rate(self) -> float:
        return (self.outcomes.total() - self.outcomes["failed"]) / self.seconds


class Load:
    """Sends one stream of mail to a cluster, in three ways. The mail is made while the clock is stopped."""

    def __init__(self, caller: Node | Worker, stream: mail.Stream, interruption: Interruption) -> None:
        self._greylist = caller.greylist
        self._stream = stream
        self._interruption = interruption
        self._prepared: deque[Mail] = deque()
        self._end = 0.0
        self.outcomes: Counter[str] = Counter()
        """The outcomes of all checks so far."""

    def measure(self, way: Callable[[Load, Tally], None], seconds: float) -> Tally:
        """Call the greylist in this way, for this long."""
        tally = Tally()
        while tally.seconds < seconds:
            self._prepared += starmap(Mail, self._stream.take(PREPARED_MAILS - len(self._prepared)))
            gc.freeze()  # The collections of this process must not pay for the prepared mail.
            begun = time.monotonic()
            self._end = begun + seconds - tally.seconds
            way(self, tally)
            tally.seconds += time.monotonic() - begun
            self._interruption.check()
        self.outcomes += tally.outcomes
        return tally

    def _goes_on(self) -> bool:
        return len(self._prepared) >= LIST_SIZE and time.monotonic() < self._end and not self._interruption.signal

    def _next_arguments(self) -> dict[str, Any]:
        client, name, sender, recipient, _, _, _, helo, _ = self._prepared.popleft()
        return {"client": client, "client_name": name, "sender": sender, "recipient": recipient, "helo": helo}

    def in_a_loop(self, tally: Tally) -> None:
        """Make one call at a time. Each waits for a commit of its own."""
        while self._goes_on():
            tally.record(time.monotonic(), self._greylist.check(**self._next_arguments()))

    def in_tasks(self, tally: Tally) -> None:
        """Make concurrent calls, which share their commits."""

        async def call() -> None:
            while self._goes_on():
                tally.record(time.monotonic(), await self._greylist.acheck(**self._next_arguments()))

        async def call_concurrently() -> None:
            await asyncio.gather(*(call() for _ in range(TASKS)))

        asyncio.run(call_concurrently())

    def in_lists(self, tally: Tally) -> None:
        """Pass lists, whose mails also share the overhead of a call."""
        while self._goes_on():
            mails = [self._prepared.popleft() for _ in range(LIST_SIZE)]
            tally.record(time.monotonic(), *self._greylist.check_many(mails))


WAYS: Final = (
    ("`check`", "1 at a time", Load.in_a_loop),
    ("`acheck`", f"{TASKS} tasks", Load.in_tasks),
    ("`check_many`", f"list of {LIST_SIZE}", Load.in_lists),
)


@contextmanager
def _three_nodes(label: str, nameservers: str) -> Iterator[Node | Worker]:
    """Form a cluster in the working directory, and yield the node that has joined last, or a worker of it."""
    first = free_address()
    with ExitStack() as nodes:

        def start(name: str, *, is_embedded: bool = False) -> Node | Worker:
            token = "" if name == NAMES[0] else str(Client(NAMES[0]).members.invite(name))
            create(name, free_address() if token else first, first, token)
            if is_embedded:
                return nodes.enter_context(Node.open(name, nameservers=nameservers))
            return nodes.enter_context(ServiceProcess(name, nameservers=nameservers)).worker

        for name in NAMES[:-1]:
            start(name)
        caller = start(NAMES[-1], is_embedded=label != WORKER)
        # Until the new members vote, a write would wait for fewer disks.
        deadline = time.monotonic() + JOIN_SECONDS
        while len(caller.status()["voters"]) < len(NAMES):
            if time.monotonic() > deadline:
                raise Failure(f"the new nodes have not become voters within {JOIN_SECONDS} s")
            time.sleep(0.05)
        caller.greylist.configure({"delay": mail.DELAY, "spf": "off"})
        yield caller


def _print_rows(load: Load, caller: Node | Worker, label: str, seconds: float) -> list[str]:
    """Print a row for each way to call. For a worker, return what share of each rate remains with SPF."""
    shares = []
    for call, concurrency, way in WAYS:
        load.measure(way, seconds / 2)
        rounds, ratios = [], []
        for _ in range(ROUNDS):
            rounds.append(load.measure(way, seconds))
            if label == WORKER:
                caller.greylist.configure({"spf": None})
                ratios.append(load.measure(way, seconds).rate / (rounds[-1].rate or math.nan))
                caller.greylist.configure({"spf": "off"})
        rate = statistics.median(each.rate for each in rounds)
        latencies = (statistics.median(quantile(each.microseconds, share) for each in rounds) for share in (0.5, 0.99))
        print(
            COLUMNS.format(call, label, concurrency, f"{rate:,.0f}", *map("{:,.1f} ms".format, latencies)), flush=True
        )
        if ratios:
            shares.append(f"{call} {spread(ratios)}")
    return shares


def verify(outcomes: Counter[str], stats: Sequence[Mapping[str, Any]]) -> None:
    """Raise `Failure` unless the statistics of each node have every check, and a record for every new triplet."""
    checks = outcomes.total()
    if outcomes["failed"]:
        raise Failure(
            f"{outcomes['failed']:,} of {checks:,} checks were not written in time. "
            "Try again on an idle machine, or choose a faster disk with --directory."
        )
    triplets = (checks + 1) // 2  # The first mail of a stream is new, and so is every other one.
    for node in stats:
        applied = sum(counts["deferred"] + counts["passed"] for counts in node["nodes"].values())
        if (applied, node["records"]) != (checks, triplets):
            raise Failure(
                f"{checks:,} checks of {triplets:,} triplets were answered, "
                f"but a node has {applied:,} checks and {node['records']:,} records."
            )


def _print_table(directory: Path, seconds: float, nameservers: str, stop: Interruption) -> tuple[Counter[str], str]:
    """Measure and verify, with rounds of so many `seconds`. Return the outcomes, and the rates with SPF."""
    outcomes: Counter[str] = Counter()
    shares = []
    print(HEAD, RULE, sep="\n", flush=True)
    origins = list(mail.draw_origins(SEED))
    for label in (WORKER, "on the node"):
        stop.check()
        # Each caller gets a new cluster. Its paths are relative, because that of a Unix socket has at most 107 bytes.
        with (
            tempfile.TemporaryDirectory(prefix="bench-", dir=directory) as name,
            chdir(name),
            _three_nodes(label, nameservers) as caller,
        ):
            mail.write_origins(Path("mail"), origins)
            load = Load(caller, mail.Stream(Path("mail"), mail.sender_word(label)), stop)
            shares += _print_rows(load, caller, label, seconds)
            greylists = [caller.greylist, *(Client(other).greylist for other in NAMES[:-1])]
            verify(load.outcomes, [each.stats(consistency="linearizable") for each in greylists])
            outcomes += load.outcomes
    stop.check()
    return outcomes, ", ".join(shares)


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
    return f"the defaults, with mutual TLS and the mail log, but `delay={mail.DELAY}s` and `spf=off`.{variables}"


def _measure(directory: Path, seconds: float, interruption: Interruption) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    disk = describe_disk(directory)
    print(f"Greylist writes of raftcluster {VERSION}, on three local nodes, as medians of {ROUNDS} rounds:\n")
    # The name server has a process group of its own, so that Ctrl-C does not reach it.
    with Popen(name_server.COMMAND, cwd=ROOT, stdin=PIPE, stdout=PIPE, text=True, process_group=0) as dns:
        assert dns.stdout
        outcomes, with_spf = _print_table(directory, seconds / ROUNDS, dns.stdout.readline().strip(), interruption)
        lookups = int(dns.communicate()[0])
    print(
        f"\n* The mail is generated. It has {mail.DOMAINS:,} sender domains, {mail.RECIPIENTS:,} recipients, "
        "and clients in many networks.\n"
        "  Half of the checks create a record, and the others update that of an earlier mail. "
        f"{100 * outcomes['pass'] / outcomes.total():.0f} % passed.\n"
        "* A check returns when two of the three nodes have synced it. Afterwards, each node had\n"
        f"  counted all {outcomes.total():,} checks, and had one record for each triplet.\n"
        "* SPF is on by default, but off in the table. With it, a worker has these shares of its rates:\n"
        f"  {with_spf}.\n"
        "  Rounds with and without SPF alternated. The node's DNS cache began empty, and it made\n"
        f"  {lookups:,} lookups at a name server on loopback.\n"
        "* The median and the p99 are the time of one call. For `check_many`, that is a whole list.\n"
        "* Each node has its own process, and all calls go to one that starts as a follower.\n"
        "  A worker is another process, which calls that node over a Unix socket.\n"
        f"* Disk: {disk}\n"
        f"* Machine: {len(os.sched_getaffinity(0))} cores ({host.processor()}), Python {platform.python_version()}.\n"
        f"* C extension: {_describe_extension()}\n"
        f"* Settings: {_describe_settings()}"
    )


def run(directory: Path, seconds: float) -> int:
    """Print the table, and return the exit code. Call this from the main thread."""
    interruption = Interruption()
    if logging.lastResort:  # This advice is for real sites, and would land within the table.
        logging.lastResort.addFilter(lambda record: record.getMessage() != SHORT_DELAY)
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
