"""Helpers for all tests."""

import fcntl
import os
import random
import socket
import threading
import time
import timeit
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import cycle, islice

SEED = int(os.environ.get("SEED", "1"))
"""The seed of the tests that draw random input. The same commit gives the same result, and `SEED=2 ./run test` tries
other input.
"""

PATIENCE_SECONDS = 30.0
"""The deadline of calls that name none, in tests of real nodes. Only a hang takes this long."""
NEVER_SECONDS = 3600.0
"""A timeout that no test outlasts. If the code under test waits for it, pytest's own timeout fails the test."""

PORTS = range(16_384, 32_768)
"""The ports for servers lie below those that the kernel gives to outgoing connections, which could otherwise take a
server's port while it is down.
"""
_ports = cycle(random.SystemRandom().sample(PORTS, len(PORTS)))
_claims = os.open(f"/tmp/raftcluster-ports-{os.getuid()}.lock", os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
"""A process owns port N while it locks byte N. The path ignores TMPDIR, in which concurrent runs may differ."""
UNREACHABLE = "/" + "x" * 256
"""This name is too long to be looked up. It stands for a path in a closed folder, which would not stop root."""


def eventually[T](condition: Callable[[], T], deadline_s: float = 60.0, what: str = "the condition") -> T:
    """Poll `condition`, and return its first true value.

    Raises:
        AssertionError: `deadline_s` seconds have passed. The message has the values that the last attempt saw, and each
            node's role, term and indexes.
    """
    asked_at = time.monotonic()
    end = asked_at + deadline_s
    pause = 0.001
    while not (value := condition()):
        now = time.monotonic()
        if now >= end:
            return _last_attempt(condition, f"timed out after {deadline_s:g} s waiting for: {what}")
        # A costly condition is asked less often, because it takes processor time from the work that it waits for.
        rest = min(2 * (now - asked_at), 0.2)
        time.sleep(max(pause, rest))  # noqa: TID251 - This is the one place where a test sleeps.
        pause = min(pause * 1.5, 0.05)
        asked_at = time.monotonic()
    return value


def _last_attempt[T](condition: Callable[[], T], headline: str) -> T:
    # Many short-lived processes import this module, and only a failure needs these.
    from tests.support.node_states import describe_nodes
    from tests.support.observed_call import call_and_observe

    __tracebackhide__ = True
    value, observations = call_and_observe(condition)
    if value:
        return value
    lines = [headline, f"last value: {value!r}", *(f"  {line}" for line in observations)]
    if nodes := describe_nodes():
        lines += ["nodes:", *(f"  {line}" for line in nodes)]
    raise AssertionError("\n".join(lines))


def cpu_seconds(work: Callable[[], object]) -> float:
    """Return the least CPU time that this thread needs for `work` in five runs.

    Garbage collection is off meanwhile, because the objects of earlier tests make it slow.
    """
    return min(timeit.repeat(work, timer=time.thread_time, repeat=5, number=1))


@contextmanager
def no_more_threads(left: int = 0) -> Iterator[None]:
    """Let only `left` more threads start within the `with` block. Further starts raise `RuntimeError`."""
    places, real = iter(range(left)), threading.Thread.start

    def start(thread: threading.Thread) -> None:
        if next(places, None) is None:
            raise RuntimeError("can't start new thread")
        real(thread)

    threading.Thread.start = start  # type: ignore[assignment, method-assign]
    try:
        yield
    finally:
        threading.Thread.start = real  # type: ignore[method-assign]


def memory() -> str | None:
    """Return a directory whose files stay in memory, or None if there is none.

    Use it to test the content of files, but not their durability.
    """
    return "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


def free_ports(count: int) -> list[int]:
    """Return `count` distinct unused loopback ports, for servers that must keep their port across restarts.

    A port looks free until its server has started, so it is claimed against other workers and runs until this process
    ends.
    """
    found: list[int] = []
    for port in islice(_ports, len(PORTS)):
        with suppress(OSError):
            fcntl.lockf(_claims, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            socket.create_server(("127.0.0.1", port)).close()
            found.append(port)
        if len(found) == count:
            return found
    raise AssertionError(f"{count} ports are free")
