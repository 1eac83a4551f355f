"""Measure how many greylist writes per second three nodes on this machine make, with three ways to call them.

    python greylist_writes.py [--seconds 5] [--directory .]

Each node has its own process, because nodes in one process would share the GIL. This process has the first node, and
makes the calls. The exit code is 1 if a check has failed.

This file runs by itself. In a checkout, `python -m benchmarks` uses its functions, and adds workers and latencies.
"""

import argparse
import asyncio
import itertools
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import raftcluster
from raftcluster import Client, Mail, Node, ServiceProcess, Verdict, Worker
from raftcluster.errors import Unavailable

TASKS = 200
LIST_SIZE = 500
CLIENT = "192.0.2.7"
RECIPIENT = "ben@example.org"
FIRST = "mx1"
OTHERS = ("mx2", "mx3")
JOIN_SECONDS = 60

Record = Callable[[Sequence[Verdict], float], None]
"""Takes the verdicts of one call, and the seconds that the call took."""
Way = Callable[[Node | Worker, Callable[[], bool], Record], None]
"""A way to call the greylist, again and again while its second argument returns True."""

# The greylist takes user-1 and user-2 for one sender, so the numbers are spelled with letters.
LETTERS = str.maketrans("0123456789", "ghjklmnpqr")
senders = (f"{str(number).translate(LETTERS)}@example.net" for number in itertools.count())


def outcome(verdict: Verdict) -> str:
    """Classify a verdict. The cluster has not decided a degraded one, so it must not count as throughput."""
    return "written" if verdict.reason == "new" and not verdict.degraded else "failed"


def in_a_loop(caller: Node | Worker, is_running: Callable[[], bool], record: Record) -> None:
    """Make one call at a time. Each waits for a commit of its own."""
    while is_running():
        start = time.monotonic()
        verdict = caller.greylist.check(client=CLIENT, sender=next(senders), recipient=RECIPIENT)
        record([verdict], time.monotonic() - start)


def in_tasks(caller: Node | Worker, is_running: Callable[[], bool], record: Record) -> None:
    """Make concurrent calls, which share their commits."""

    async def call() -> None:
        while is_running():
            start = time.monotonic()
            verdict = await caller.greylist.acheck(client=CLIENT, sender=next(senders), recipient=RECIPIENT)
            record([verdict], time.monotonic() - start)

    async def call_concurrently() -> None:
        await asyncio.gather(*(call() for _ in range(TASKS)))

    asyncio.run(call_concurrently())


def in_lists(caller: Node | Worker, is_running: Callable[[], bool], record: Record) -> None:
    """Pass lists, whose mails also share the overhead of a call."""
    while is_running():
        mails = [Mail(client=CLIENT, sender=next(senders), recipient=RECIPIENT) for _ in range(LIST_SIZE)]
        start = time.monotonic()
        verdicts = caller.greylist.check_many(mails)
        record(verdicts, time.monotonic() - start)


WAYS = {"check in a loop": in_a_loop, f"acheck in {TASKS} tasks": in_tasks, f"check_many of {LIST_SIZE}": in_lists}


def count_outcomes(way: Way, node: Node, end: float) -> Counter[str]:
    """Call the greylist until the time `end`, and count the written and the failed checks."""
    counts: Counter[str] = Counter()
    way(node, lambda: time.monotonic() < end, lambda verdicts, _: counts.update(map(outcome, verdicts)))
    return counts


def measure(node: Node, seconds: float) -> int:
    """Print a line for each way to call, and return the number of failed checks."""
    failed = 0
    print(f"{'':20}{'writes/s':>10}{'written':>10}{'failed':>10}")
    for name, way in WAYS.items():
        start = time.monotonic()
        counts = count_outcomes(way, node, start + seconds)
        rate = counts["written"] / (time.monotonic() - start)
        print(f"{name:20}{rate:10,.0f}{counts['written']:10,}{counts['failed']:10,}", flush=True)
        failed += counts["failed"]
    return failed


def free_address() -> str:
    """Return a loopback address with an unused port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def create_cluster(directory: Path) -> str:
    """Create the data directory of the first node, and return that node's address."""
    address = free_address()
    raftcluster.init(directory / FIRST, cluster="benchmark", node=FIRST, listen=address)
    return address


@contextmanager
def other_nodes(directory: Path, address: str, invite: Callable[[str], str]) -> Iterator[None]:
    """Run two more nodes, which join the one at `address` with the tokens that `invite` returns for their names."""
    with ExitStack() as members:
        for name in OTHERS:
            raftcluster.join(directory / name, address=address, token=invite(name), node=name, listen=free_address())
            members.enter_context(ServiceProcess(directory / name, nameservers="none"))
        # Until the new members vote, a write would wait for fewer disks.
        deadline = time.monotonic() + JOIN_SECONDS
        while len(Client(directory / OTHERS[0]).status()["voters"]) < 3:
            if time.monotonic() > deadline:
                raise Unavailable(f"the new nodes have not become voters within {JOIN_SECONDS} s")
            time.sleep(0.05)
        yield


@contextmanager
def three_nodes(directory: Path) -> Iterator[Node]:
    """Form a cluster, and yield its first node. The mail is made up, so the nodes look up no SPF records."""
    address = create_cluster(directory)
    with (
        Node.open(directory / FIRST, nameservers="none") as node,
        other_nodes(directory, address, lambda name: str(node.members.invite(name, addresses=["127.0.0.1"]))),
    ):
        yield node


def main() -> int:
    """Run the measurement, and return the exit code."""
    parser = argparse.ArgumentParser(description="Measure greylist writes on three local nodes.")
    parser.add_argument("--seconds", type=float, default=5, help="for each way to call (default: 5)")
    parser.add_argument("--directory", type=Path, default=".", help="for temporary data, on a real disk (default: .)")
    options = parser.parse_args()
    if not options.seconds > 0:
        parser.error("--seconds must be positive")
    if not options.directory.is_dir():
        parser.error("--directory must be an existing directory")
    with tempfile.TemporaryDirectory(dir=options.directory) as directory, three_nodes(Path(directory)) as node:
        failed = measure(node, options.seconds)
        stats = node.greylist.stats(consistency="linearizable")
        print(f"Records in the greylist: {stats['records']:,}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
