"""`python -m benchmarks.latency.overload [ROW...]` measures overload at three node processes, and prints the targets.

    gather     10,000 gathered `acheck(deadline=30)` at a worker
    short      `check_many` of 100,000 mails with a deadline of 2 s
    long       the same with 60 s, and single checks beside it
    burst      arrivals at three times the peak rate, by each way in

All load goes to the first node, with the mail log and without DNS. Every mail is a new triplet. This process is the
worker and Postfix. The exit code is 1 if a target is missed.

Callers share the interpreter with their node or worker, and a node slows them down, so they may not reach that rate.
They then call as fast as they can, and the row shows the rate that they reached.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import resource
import select
import socket
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Final

from benchmarks.support.creation import create
from benchmarks.throughput.caller import serve_requests
from benchmarks.throughput.objects.loop import reply
from benchmarks.throughput.peers.nodes import NAMES, Nodes
from raftcluster import Mail, Service, Verdict, Worker
from tests.support.helpers import free_ports
from tests.support.policy_client import request

ROWS: Final = ("gather", "short", "long", "burst")
WAYS: Final = ("check", "acheck", "acheck_many", "submit", "postfix")
PLACES: Final = ("node", "worker")
LONG_LIST: Final = 100_000
SHORT_LIST: Final = 1_000
PEAK_SECONDS: Final = 2.0
BURST_SECONDS: Final = 5.0
RECOVERY_SECONDS: Final = 2.0
STEP_SECONDS: Final = 0.002
"""Pause between two turns of the load generator."""
CATCH_UP_SECONDS: Final = 0.1
"""A generator that has fallen behind makes the arrivals of at most this time in one turn."""
BACKLOG_SECONDS: Final = 1.0
"""How long an arrival waits for a free thread or connection before it counts as failed."""
CALLERS: Final = {"check": (64, 256), "postfix": (256, 900)}
"""The number of threads or connections for the peak, and for the burst."""
CLIENT: Final = "198.18.0.7"
RECIPIENT: Final = "b@example.org"

Figure = tuple[str, str, bool]
"""What was measured, its target, and whether that is met."""

_senders: Final = map("a@d{}.example".format, count(time.time_ns()))


def make_mails(number: int) -> list[Mail]:
    return [Mail(CLIENT, None, next(_senders), RECIPIENT, None) for _ in range(number)]


def arguments() -> dict[str, str]:
    return {"client": CLIENT, "sender": next(_senders), "recipient": RECIPIENT}


def count_decided(verdicts: Sequence[Verdict]) -> int:
    return sum(not each.degraded for each in verdicts)


def gather(greylist: Any) -> list[Figure]:
    async def check_all() -> list[Verdict]:
        return list(await asyncio.gather(*(greylist.acheck(**arguments(), deadline=30) for _ in range(10_000))))

    unchecked = sum(each.degraded for each in asyncio.run(check_all()))
    return [(f"{unchecked:,} unchecked", "none", not unchecked)]


def check_list(greylist: Any, length: int, deadline: float) -> tuple[int, float]:
    """Return the number of decided mails, and the duration of the call."""
    mails = make_mails(length)
    began = time.monotonic()
    verdicts = greylist.check_many(mails, deadline=deadline)
    return count_decided(verdicts), time.monotonic() - began


def rate_of_short_lists(greylist: Any) -> float:
    total = 0
    elapsed = 0.0
    while elapsed < PEAK_SECONDS:
        decided, seconds = check_list(greylist, SHORT_LIST, 2)
        total += decided
        elapsed += seconds
    return total / elapsed


def short(greylist: Any) -> list[Figure]:
    usual = 2 * rate_of_short_lists(greylist)
    decided, seconds = check_list(greylist, LONG_LIST, 2)
    return [
        (f"{seconds:.2f} s", "under 3 s", seconds < 3),
        (f"{decided:,} decided, {decided / usual:.2f} of short lists", "0.5", decided >= usual / 2),
    ]


def long(greylist: Any) -> list[Figure]:
    usual = rate_of_short_lists(greylist)
    singles = []
    with ThreadPoolExecutor() as pool:
        result = pool.submit(check_list, greylist, LONG_LIST, 60)
        while not result.done():
            singles.append(greylist.check(**arguments()))
            time.sleep(0.05)
    decided, seconds = result.result()
    share = decided / seconds / usual
    in_time = count_decided(singles)
    return [
        (f"{decided:,} decided", "all", decided == LONG_LIST),
        (f"{decided / seconds:,.0f}/s, {share:.2f} of short lists", "0.8", share >= 0.8),
        (f"{in_time} of {len(singles)} single checks decided", "all", in_time == len(singles)),
    ]


class Load:
    """Sends checks through one interface. `target` is a greylist, or the port of the policy server."""

    def __init__(self, target: Any, way: str) -> None:
        self.sent = 0
        self.outcomes: list[bool] = []
        """For each answer, whether the cluster decided it."""
        self._target = target
        self._way = way
        self._unit = SHORT_LIST // 4 if way == "acheck_many" else 1
        self._tasks: set[asyncio.Task[None]] = set()
        # The times of the arrivals that wait for a thread or a connection.
        self._backlog: deque[float] = deque()
        self._has_arrivals = threading.Semaphore(0)
        self._is_stopping = False

    @property
    def unanswered(self) -> int:
        return self.sent - len(self.outcomes)

    @contextmanager
    def callers(self, number: int) -> Iterator[None]:
        """Run this many threads or connections during the block."""
        with ThreadPoolExecutor(number + 1) as pool:
            if self._way == "postfix":
                running = [pool.submit(self._ask_as_postfix, number)]
            else:
                running = [pool.submit(self._ask_in_thread) for _ in range(number)]
            try:
                yield
            finally:
                self._is_stopping = True
                self._has_arrivals.release(number + 1)
            for each in running:
                each.result()

    async def run(self, seconds: float, rate: float | None = None) -> tuple[float, float]:
        """Send at `rate`, or else keep the node busy. Return the rates of arrivals and of decisions."""
        began = time.monotonic()
        sent = self.sent
        answered = len(self.outcomes)
        while (elapsed := time.monotonic() - began) < seconds:
            if rate is None:
                self._send(2 * SHORT_LIST - self.unanswered)
            else:
                due = rate * elapsed - (self.sent - sent)
                self._send(int(min(due, rate * CATCH_UP_SECONDS + self._unit)))
            await asyncio.sleep(STEP_SECONDS)
        return (self.sent - sent) / elapsed, sum(self.outcomes[answered:]) / elapsed

    async def drain(self) -> None:
        async with asyncio.timeout(30):
            while self.unanswered:
                await self.run(STEP_SECONDS, 0)

    def _send(self, number: int) -> None:
        calls = number // self._unit
        if calls <= 0:
            return
        self.sent += calls * self._unit
        if self._way in CALLERS:
            self._backlog += [time.monotonic()] * calls
            self._has_arrivals.release(calls)
        elif self._way == "submit":
            for _ in range(calls):
                self._target.submit(self._note, **arguments())
        else:
            for _ in range(calls):
                task = asyncio.create_task(self._ask_in_task())
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    def _note(self, verdict: Verdict | None, error: Exception | None = None) -> None:
        self.outcomes.append(verdict is not None and not verdict.degraded)

    def _take_arrival(self) -> bool:
        with suppress(IndexError):
            while self._backlog.popleft() < time.monotonic() - BACKLOG_SECONDS:
                self.outcomes.append(False)
            return True
        return False

    async def _ask_in_task(self) -> None:
        if self._way == "acheck":
            self._note(await self._target.acheck(**arguments()))
        else:
            verdicts = await self._target.acheck_many(make_mails(self._unit))
            self.outcomes.extend([not each.degraded for each in verdicts])

    def _ask_in_thread(self) -> None:
        while self._has_arrivals.acquire() and not self._is_stopping:
            while self._take_arrival():
                self._note(self._target.check(**arguments()))

    def _ask_as_postfix(self, connections: int) -> None:
        template = request(sender="%s", instance="%s")
        with ExitStack() as stack, select.epoll() as poll:
            address = ("127.0.0.1", self._target)
            idle = [stack.enter_context(socket.create_connection(address)) for _ in range(connections)]
            links = {link.fileno(): link for link in idle}
            for link in idle:
                poll.register(link, select.EPOLLIN)
            while not self._is_stopping:
                while idle and self._take_arrival():
                    sender = next(_senders).encode()
                    idle.pop().sendall(template % (sender, sender))
                for descriptor, _ in poll.poll(STEP_SECONDS):
                    self.outcomes.append(b" 4.2.0" in links[descriptor].recv(4096))
                    idle.append(links[descriptor])


async def burst(target: Any, way: str) -> list[Figure]:
    few, many = CALLERS.get(way, (0, 0))
    load = Load(target, way)
    with load.callers(few):
        await load.run(PEAK_SECONDS / 4)
        _, peak = await load.run(PEAK_SECONDS)
        await load.drain()
    load = Load(target, way)
    with load.callers(many):
        offered, decided = await load.run(BURST_SECONDS, 3 * peak)
        await load.run(RECOVERY_SECONDS, peak / 4)
        after = Load(target, way)
        with after.callers(min(few, 64)):
            await after.run(1, peak / 4)
            began = time.monotonic()
            await after.drain()
            lag = time.monotonic() - began
        await load.drain()
    failed = after.outcomes.count(False)
    arrivals = f"{offered / peak:.1f} times {peak:,.0f}/s arrived"
    return [
        (f"{arrivals}, {decided / peak:.2f} decided", "0.7", decided >= 0.7 * peak),
        (f"2 s later: {failed:,} unchecked, {lag:.2f} s behind", "none, 0.25 s", not failed and lag < 0.25),
    ]


def measure(target: Any, row: str, way: str) -> list[Figure]:
    if row == "burst":
        return asyncio.run(burst(target, way))
    return {"gather": gather, "short": short, "long": long}[row](target)


def serve() -> None:
    """Run a node, driven by JSON lines."""
    directory, listen, first, token, policy = json.loads(sys.stdin.readline())
    create(directory, listen, first, token)
    with Service(directory, policy=policy, workers=f"{directory}.sock", nameservers="none", dedicated=True) as service:
        node = service.node
        reply("ready")
        for command in serve_requests(node):
            match command:
                case ["measure", row, way]:
                    reply(measure(node.greylist, row, way))


def start(nodes: Nodes) -> int:
    """Form the cluster, and return the port of the first node's policy server."""
    policy_port, *ports = free_ports(1 + len(NAMES))
    addresses = [f"127.0.0.1:{port}" for port in ports]
    for name in NAMES:
        nodes.spawn(name, [sys.executable, "-m", "benchmarks.latency.overload", "--serve"], pipes=True)
    first = nodes.children[0]
    for child, listen in zip(nodes.children, addresses, strict=True):
        token = "" if child is first else nodes.ask(first, "invite", child.name)
        policy = f"inet:127.0.0.1:{policy_port}" if child is first else None
        nodes.ask(child, str(nodes.directory / child.name), listen, addresses[0], token, policy)
    nodes.wait_for_voters()
    nodes.ask(first, "configure")
    return policy_port


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", default=ROWS)
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=WAYS, help="the ways in of the row `burst`")
    parser.add_argument("--at", nargs="+", choices=PLACES, default=PLACES)
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        serve()
        return 0
    if set(given.rows) - set(ROWS):
        parser.error(f"the rows are {', '.join(ROWS)}")
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    cases = [
        (row, place, way)
        for row in given.rows
        for place in given.at
        for way in (given.ways if row == "burst" else [""])
        if place == "node" or way not in ("submit", "postfix")  # A worker's `submit` refuses instead of waiting.
    ]
    has_missed = False
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        nodes = Nodes(Path(folder))
        stack.callback(nodes.stop)
        policy_port = start(nodes)
        for row, place, way in cases:
            if way == "postfix":
                figures = measure(policy_port, row, way)
            elif place == "node":
                figures = nodes.ask(nodes.children[0], "measure", row, way)
            else:
                with Worker(f"{folder}/{NAMES[0]}.sock") as worker:
                    figures = measure(worker.greylist, row, way)
            for text, target, is_met in figures:
                result = "met" if is_met else "MISSED"
                print(f"{row:7}{place:7}{way:12}{text:48}target {target:14}{result}", flush=True)
                has_missed |= not is_met
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
