"""`python -m benchmarks.throughput.workers` is a pre-forked program whose threads each make one call at a time.

Its argument is a `Load` as JSON. It prints "begin", "end" and the result, as `benchmarks.throughput.caller` does.
"""

import json
import multiprocessing
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import repeat
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final

from benchmarks.support import go
from benchmarks.support.load import SLACK_SECONDS
from benchmarks.support.mail import DELAY, Fields, Stream, sender_word
from benchmarks.throughput.objects.loop import reply

KEY: Final = "gateway/banner"
VALUE: Final = "mx.example.test ESMTP"
SCRIPT: Final = go.SOURCES / "client/greylist.lua"
BLOCK: Final = 64
"""This many mails are made at once."""


@dataclass(frozen=True)
class Load:
    """Says who calls what, and for how long."""

    client: str
    """One of `CLIENTS`."""
    call: str
    """Either `check` or `get`."""
    sockets: list[str]
    """The processes are divided among these."""
    processes: int
    threads: int
    seconds: float
    warm_up: float
    mail: str


class OurClient:
    """The calls of a `Worker`, which the threads of a process share."""

    def __init__(self, socket: str) -> None:
        from raftcluster import Worker

        self._worker = Worker(socket)

    def check(self, mail: Fields) -> bool:
        """Return True if the mail passes."""
        client, name, sender, recipient, *_, helo = mail
        greylist = self._worker.greylist
        verdict = greylist.check(client=client, client_name=name, sender=sender, recipient=recipient, helo=helo)
        assert not verdict.degraded, verdict.reason
        return verdict.action == "pass"

    def get(self, key: str) -> None:
        assert self._worker.config.get(key) == VALUE


class RedisClient:
    """The same calls with redis-py, whose pool the threads of a process share."""

    def __init__(self, socket: str) -> None:
        from redis import Redis

        self._redis: Any = Redis(unix_socket_path=socket, socket_timeout=SLACK_SECONDS)
        self._script = self._redis.script_load(SCRIPT.read_text())

    def check(self, mail: Fields) -> bool:
        """Return True if the mail passes. The script and the wait for a replica take one round trip."""
        client, _, sender, recipient, *_ = mail
        network = client.rpartition(":" if ":" in client else ".")[0]
        pipeline = self._redis.pipeline(transaction=False)
        pipeline.evalsha(self._script, 1, f"{network}/{sender}/{recipient}", int(time.time() * 1000), DELAY * 1000)
        has_passed, replicas = pipeline.wait(1, 0).execute()
        assert replicas, "no replica has the write"
        return bool(has_passed)

    def get(self, key: str) -> None:
        assert self._redis.get(key).decode() == VALUE


CLIENTS: Final = {"worker": OurClient, "redis-py": RedisClient}


@dataclass
class Tally:
    """The answers that one thread got within the measured time."""

    latencies: list[float] = field(default_factory=list)
    passed: int = 0
    error: str = ""
    """A thread ends at its first error, which counts also outside the measured time."""


def _mails(stream: Stream) -> Iterator[Fields]:
    while True:
        yield from stream.take(BLOCK)


def _arguments(load: Load, caller: int) -> Iterator[object]:
    """Return the endless arguments of one thread's calls."""
    if load.call == "get":
        return repeat(KEY)
    return _mails(Stream(Path(load.mail), sender_word(str(caller)), caller, load.processes * load.threads))


def _call_until(call: Callable[[object], object], arguments: Iterator[object], begin: float, end: float) -> Tally:
    tally = Tally()
    try:
        for argument in arguments:
            asked = time.monotonic()
            has_passed = call(argument)
            answered = time.monotonic()
            if answered >= end:
                break
            if answered >= begin:
                tally.latencies.append(answered - asked)
                tally.passed += bool(has_passed)
    except Exception as error:  # noqa: BLE001 - The table counts the errors of either client.
        tally.error = repr(error)
    return tally


class _JsonPipe:
    """One end of the pipe between the parent and a child. Neither waits for ever if the other has died."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def send(self, message: object) -> None:
        self._connection.send_bytes(json.dumps(message, default=vars).encode())

    def receive(self) -> Any:
        assert self._connection.poll(SLACK_SECONDS), "the other process says nothing"
        return json.loads(self._connection.recv_bytes())


def _run_process(load: Load, number: int, parent: _JsonPipe) -> None:
    call = getattr(CLIENTS[load.client](load.sockets[number % len(load.sockets)]), load.call)
    arguments = [_arguments(load, number * load.threads + thread) for thread in range(load.threads)]
    call(next(arguments[0]))  # The first call connects, and may import modules.
    parent.send("ready")
    begin = parent.receive()
    with ThreadPoolExecutor(load.threads) as threads:
        tallies = list(threads.map(lambda own: _call_until(call, own, begin, begin + load.seconds), arguments))
    parent.send(tallies)


def main() -> None:
    load = Load(**json.loads(sys.argv[1]))
    CLIENTS[load.client](load.sockets[0])  # The children share what this imports.
    forking = multiprocessing.get_context("fork")
    pipes = []
    for number in range(load.processes):
        ours, theirs = map(_JsonPipe, multiprocessing.Pipe())
        forking.Process(target=_run_process, args=(load, number, theirs), daemon=True).start()
        pipes.append(ours)
    for pipe in pipes:
        pipe.receive()
    begin = time.monotonic() + load.warm_up
    for pipe in pipes:
        pipe.send(begin)
    for word, moment in (("begin", begin), ("end", begin + load.seconds)):
        time.sleep(max(0, moment - time.monotonic()))
        reply(word)
    tallies = [Tally(**fields) for pipe in pipes for fields in pipe.receive()]
    microseconds = Counter(float(f"{latency * 1e6:.3g}") for tally in tallies for latency in tally.latencies)
    reply(
        {
            "checks": microseconds.total(),
            "passed": sum(tally.passed for tally in tallies),
            "seconds": load.seconds,
            "errors": Counter(tally.error for tally in tallies if tally.error),
            "microseconds": list(microseconds.items()),
        }
    )
    sys.stdin.read()  # The meter may still be reading the processor time of the children.


if __name__ == "__main__":
    main()
