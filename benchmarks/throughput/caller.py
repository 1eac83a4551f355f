"""`python -m benchmarks.throughput.caller` runs a node with embedded callers, and is driven by JSON lines.

It also runs on the code of the newest release. These are the lines and their answers:

    [directory, listen, first node, token, name server]  -> the state of the extension; see `creation`
    ["status"]                                           -> the node's status
    ["invite", name]                                     -> a token
    ["configure"]                                        -> the revision of `SETTINGS`
    ["run", in flight, seconds, warm-up, word, file]     -> "begin", "end", then the result

Its argument says how the callers ask: `submit`, `check`, `acheck` or `check_many`. Without a name server the node
writes no mail log either.
"""

import asyncio
import gc
import json
import logging
import sys
import threading
import time
from array import array
from collections import Counter, deque
from collections.abc import Callable, Iterator
from itertools import starmap
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, cast

import raftcluster
from benchmarks.support.creation import create
from benchmarks.support.mail import DELAY, Fields, Stream
from benchmarks.throughput.objects.loop import DEADLINE_SECONDS, reply
from raftcluster import Mail, Node, Service, Verdict
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.system import malloc

SETTINGS: Final = {"delay": DELAY, "on_unavailable": "defer"}
"""The second one makes an answer that the cluster has not decided visible to a policy client."""
LISTS: Final = 2
"""Threads of a node that call `check_many`, each with its share of the checks in flight."""
BLOCK: Final = 256
"""Mails that are made at once for single checks."""
KEPT_LATENCIES: Final = 100_000
RETRY_SECONDS: Final = 0.05


class Loop:
    """One run of a closed loop. A caller ends at its first error, which counts also outside the measured time."""

    def __init__(self, node: Node, stream: Stream) -> None:
        self.greylist: Any = node.greylist  # That of the release which runs this.
        self._stream = stream
        self.is_stopping = False
        self.ready: deque[Fields] = deque()
        self.latencies = array("f")
        self.passed, self.making_seconds = 0, 0.0
        self.ended: SimpleQueue[str] = SimpleQueue()
        self._making = threading.Lock()

    def take(self, count: int, shape: Callable[..., Any] | None = None) -> list[Any]:
        """The next mails. The processor time for them is that of the load, not of the node."""
        with self._making:
            begun = time.thread_time()
            mails = self._stream.take(count)
            if shape:
                mails = [*starmap(shape, mails)]
            self.making_seconds += time.thread_time() - begun
        return mails

    def submit(self, in_flight: int) -> int:
        """Start callers that submit their next check from the answer to the last. Returns their number."""
        for _ in range(in_flight):
            _Slot(self).step()
        return in_flight

    def check(self, in_flight: int) -> int:
        """Start threads that each wait for one check at a time. Returns their number."""
        for _ in range(in_flight):
            threading.Thread(target=self._ask_in_thread, daemon=True).start()
        return in_flight

    def acheck(self, in_flight: int) -> int:
        """Start an event loop with tasks that each await one check at a time. Returns their number."""

        async def run_tasks() -> None:
            await asyncio.gather(*(self._ask_in_task() for _ in range(in_flight)))

        threading.Thread(target=asyncio.run, args=(run_tasks(),), daemon=True).start()
        return in_flight

    def _ask_in_thread(self) -> None:
        error = ""
        try:
            while not self.is_stopping and not error:
                arguments = self._next_arguments()
                begun = time.perf_counter()
                error = self._count(self.greylist.check(**arguments), begun)
        except RaftclusterError as failure:
            error = str(failure)
        self.ended.put(error)

    async def _ask_in_task(self) -> None:
        error = ""
        try:
            while not self.is_stopping and not error:
                arguments = self._next_arguments()
                begun = time.perf_counter()
                error = self._count(await self.greylist.acheck(**arguments), begun)
        except RaftclusterError as failure:
            error = str(failure)
        self.ended.put(error)

    def _next_arguments(self) -> dict[str, Any]:
        """Return the arguments for the check of the next mail."""
        try:
            fields = self.ready.popleft()
        except IndexError:
            fields, *rest = self.take(BLOCK)
            self.ready += rest
        client, name, sender, recipient, _, _, _, helo = fields
        return {
            "client": client,
            "client_name": name,
            "sender": sender,
            "recipient": recipient,
            "helo": helo,
            "deadline": DEADLINE_SECONDS,
        }

    def _count(self, verdict: Verdict, begun: float) -> str:
        """Count an answer. If the cluster has not decided it, return the reason instead."""
        if verdict.degraded:
            return verdict.reason
        self.latencies.append(time.perf_counter() - begun)
        self.passed += verdict.action == "pass"
        return ""

    def check_many(self, in_flight: int) -> int:
        """Start threads that ask about lists. Returns their number."""
        sizes = shares(in_flight, LISTS)
        for size in sizes:
            threading.Thread(target=self._ask_lists, args=(size,), daemon=True).start()
        return len(sizes)

    def _ask_lists(self, size: int) -> None:
        error = ""
        while not self.is_stopping and not error:
            mails = self.take(size, Mail)
            begun = time.perf_counter()
            try:
                verdicts = self.greylist.check_many(mails, deadline=DEADLINE_SECONDS)
            except RaftclusterError as failure:
                error = str(failure)
            else:
                self.latencies += array("f", [time.perf_counter() - begun]) * size
                self.passed += [verdict.action for verdict in verdicts].count("pass")
                error = ", ".join({verdict.reason for verdict in verdicts if verdict.degraded})
        self.ended.put(error)

    def run(self, callers: int, seconds: float, warm_up: float) -> None:
        """Print "begin", "end" and the result."""

        def counts() -> tuple[int, int, float, float]:
            return len(self.latencies), self.passed, self.making_seconds, time.perf_counter()

        time.sleep(warm_up)
        reply("begin")
        before = counts()
        time.sleep(seconds)
        after = counts()
        reply("end")
        self.is_stopping = True
        errors = Counter(filter(None, [self.ended.get(timeout=2 * DEADLINE_SECONDS) for _ in range(callers)]))
        checks, passed, making, elapsed = (late - early for early, late in zip(before, after, strict=True))
        step = int(checks) // KEPT_LATENCIES + 1
        kept = Counter(float(f"{latency * 1e6:.3g}") for latency in self.latencies[before[0] : after[0] : step])
        result = {"checks": checks, "passed": passed, "sent": self._stream.sent, "seconds": elapsed, "errors": errors}
        reply({**result, "making_seconds": making, "microseconds": [(each, step * kept[each]) for each in kept]})


class _Slot:
    """One caller of `submit`. Its work is in one function, because it shares the cores with the node."""

    __slots__ = ("_begun", "_loop")

    def __init__(self, loop: Loop) -> None:
        self._loop, self._begun = loop, 0.0

    def step(self, verdict: Verdict | None = None, error: RaftclusterError | None = None) -> None:
        """Count the answer, if one is given, and submit the next check."""
        loop, now = self._loop, time.perf_counter()
        if verdict is not None and not verdict.degraded:
            loop.latencies.append(now - self._begun)
            loop.passed += verdict.action == "pass"
        elif verdict or error:
            loop.ended.put(verdict.reason if verdict else str(error))
            return
        if loop.is_stopping:
            loop.ended.put("")
            return
        try:
            fields = loop.ready.popleft()
        except IndexError:
            fields, *rest = loop.take(BLOCK)
            loop.ready += rest
        client, name, sender, recipient, _, _, _, helo = fields
        self._begun = now
        loop.greylist.submit(
            self.step,
            client=client,
            client_name=name,
            sender=sender,
            recipient=recipient,
            helo=helo,
            deadline=DEADLINE_SECONDS,
        )


def shares(total: int, parts: int) -> list[int]:
    """Split a total into shares that are as equal as possible."""
    return [total // parts + (part < total % parts) for part in range(parts)]


def invite(invitation: Callable[[str], object], name: str) -> str:
    """Return an invitation token, waiting until a new cluster has applied its first entry."""
    end = time.monotonic() + DEADLINE_SECONDS
    while True:
        try:
            return str(invitation(name))
        except Unavailable:
            if time.monotonic() > end:
                raise
            time.sleep(RETRY_SECONDS)


def serve_requests(node: Node) -> Iterator[list[Any]]:
    """Answer the requests on standard input that set a cluster up, and yield all others."""
    for line in sys.stdin:
        match json.loads(line):
            case ["status"]:
                reply(node.status())
            case ["invite", name]:
                reply(invite(node.members.invite, name))
            case ["configure"]:
                reply(node.greylist.configure(cast("dict[Any, Any]", SETTINGS), deadline=DEADLINE_SECONDS))
            case request:
                yield request


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    directory, listen, first, token, name_server = json.loads(sys.stdin.readline())
    if not Path(directory).exists():
        create(directory, listen, first, token)
    malloc.lean()  # As in `serve`.
    with malloc.rare_collections(), Service(directory, nameservers=name_server or "none") as service:
        node = service.node
        if not name_server:
            node.config.local.set("local/maillog/enabled", False)
        reply(raftcluster.EXTENSION_STATE)
        for request in serve_requests(node):
            match request:
                case ["run", in_flight, seconds, warm_up, word, file]:
                    loop = Loop(node, Stream(Path(file), word))
                    gc.freeze()  # The node's collections must not pay for the prepared mail.
                    loop.run(getattr(loop, sys.argv[1])(in_flight), seconds, warm_up)
                case other:
                    raise SystemExit(f"unknown request {other!r}")


if __name__ == "__main__":
    main()
