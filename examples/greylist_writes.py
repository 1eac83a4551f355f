"""Measure how many greylist writes per second three nodes on this machine make, with three ways to call them.

    python greylist_writes.py [--seconds 5] [--directory .]

Each node has its own process, because nodes in one process would share the GIL. This process has the first node, and
makes the calls. The exit code is 1 if a check has failed.
"""

import argparse
import asyncio
import itertools
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import raftcluster
from raftcluster import Mail, Node, ServiceProcess, Verdict

TASKS = 200
LIST_SIZE = 500
CLIENT = "192.0.2.7"
RECIPIENT = "ben@example.org"

# The greylist takes user-1 and user-2 for one sender, so the numbers are spelled with letters.
LETTERS = str.maketrans("0123456789", "ghjklmnpqr")
senders = (f"{str(number).translate(LETTERS)}@example.net" for number in itertools.count())


def outcome(verdict: Verdict) -> str:
    """Classify a verdict. The cluster has not decided a degraded one, so it must not count as throughput."""
    return "written" if verdict.reason == "new" and not verdict.degraded else "failed"


def in_a_loop(node: Node, end: float, counts: Counter[str]) -> None:
    """Make one call at a time. Each waits for a commit of its own."""
    while time.monotonic() < end:
        verdict = node.greylist.check(client=CLIENT, sender=next(senders), recipient=RECIPIENT)
        counts[outcome(verdict)] += 1


def in_tasks(node: Node, end: float, counts: Counter[str]) -> None:
    """Make concurrent calls, which share their commits."""

    async def call() -> None:
        while time.monotonic() < end:
            verdict = await node.greylist.acheck(client=CLIENT, sender=next(senders), recipient=RECIPIENT)
            counts[outcome(verdict)] += 1

    async def call_concurrently() -> None:
        await asyncio.gather(*(call() for _ in range(TASKS)))

    asyncio.run(call_concurrently())


def in_lists(node: Node, end: float, counts: Counter[str]) -> None:
    """Pass lists, whose mails also share the overhead of a call."""
    while time.monotonic() < end:
        mails = [Mail(client=CLIENT, sender=next(senders), recipient=RECIPIENT) for _ in range(LIST_SIZE)]
        counts.update(map(outcome, node.greylist.check_many(mails)))


WAYS = {"check in a loop": in_a_loop, f"acheck in {TASKS} tasks": in_tasks, f"check_many of {LIST_SIZE}": in_lists}


def measure(node: Node, seconds: float) -> int:
    """Print a line for each way to call, and return the number of failed checks."""
    failed = 0
    print(f"{'':20}{'writes/s':>10}{'written':>10}{'failed':>10}")
    for name, way in WAYS.items():
        counts: Counter[str] = Counter()
        start = time.monotonic()
        way(node, start + seconds, counts)
        rate = counts["written"] / (time.monotonic() - start)
        print(f"{name:20}{rate:10,.0f}{counts['written']:10,}{counts['failed']:10,}", flush=True)
        failed += counts["failed"]
    return failed


def free_address() -> str:
    """Return a loopback address with an unused port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


@contextmanager
def three_nodes(directory: Path) -> Iterator[Node]:
    """Form a cluster, and yield its first node. The mail is made up, so the nodes look up no SPF records."""
    first = free_address()
    raftcluster.init(directory / "mx1", cluster="benchmark", node="mx1", listen=first)
    with ExitStack() as members, Node.open(directory / "mx1", nameservers="none") as node:
        for name in ("mx2", "mx3"):
            token = str(node.members.invite(name, addresses=["127.0.0.1"]))
            raftcluster.join(directory / name, address=first, token=token, node=name, listen=free_address())
            members.enter_context(ServiceProcess(directory / name, policy=None, nameservers="none"))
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
