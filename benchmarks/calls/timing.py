"""The ways to time a call."""

import asyncio
import statistics
import time
from collections.abc import Callable, Iterable, Sized
from functools import partial
from typing import Any, Final, NamedTuple

from benchmarks.calls.cases import Case, Words
from benchmarks.calls.site import Site
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from tests.support import commands

TASKS: Final = 1_000
CALLS_OF_A_TASK: Final = 2
MOST_CALLS: Final = 30
"""More calls than this would change the size of the data."""
LEAST_CALLS: Final = 3
LONG_SECONDS: Final = 0.3
"""A call that takes this long is made only once."""


class Timing(NamedTuple):
    """What one call costs."""

    seconds: float
    lines: int = 0
    """The lines that a command has printed."""
    timeouts: int = 0
    """The calls of the tasks that have failed under the load. They take time, and do not count as calls."""
    beside: float = 0.0
    """For a small write, the seconds of the call that it is compared with, timed right after it."""


class CommandFailed(Exception):
    """A command has ended with an error."""


def time_call(site: Site, path: str, case: Case, seconds: float) -> Timing:
    """Make one call after the other for about `seconds`. A call that returns a stream is timed to its end."""
    method = site.method(path)

    def call(arguments: dict[str, Any]) -> int:
        result = method(**arguments)
        if isinstance(result, Iterable) and not isinstance(result, Sized):
            for _ in result:
                pass
        return 0

    return _median(lambda: partial(call, case(site)), seconds)


def time_command(site: Site, name: str, words: Words, seconds: float) -> Timing:
    """Run a command again and again in this process."""

    def run(arguments: list[Any]) -> int:
        done = commands.run(site.directory, *name.split(), *map(str, arguments))
        if done.returncode and not (name in ("health", "files diff") and done.stdout):  # Their code is a finding.
            raise CommandFailed(done.stderr.strip() or done.stdout.strip())
        return done.stdout.count("\n")

    return _median(lambda: partial(run, words(site)), seconds)


def _median(prepare: Callable[[], Callable[[], int]], seconds: float) -> Timing:
    samples: list[float] = []
    end = time.monotonic() + seconds
    while True:
        call = prepare()
        start = time.perf_counter()
        lines = call()
        samples.append(time.perf_counter() - start)
        is_over = len(samples) >= LEAST_CALLS and time.monotonic() > end
        if is_over or len(samples) == MOST_CALLS or min(samples) > LONG_SECONDS:
            return Timing(statistics.median_low(samples), lines)


def time_tasks(site: Site, path: str, case: Case) -> Timing:
    """Make calls from many tasks, and return the elapsed time for each call that has succeeded."""
    method = site.method(path, "a")
    calls = [case(site) for _ in range(TASKS * CALLS_OF_A_TASK)]
    remaining = iter(calls)
    timeouts: list[RaftclusterError] = []

    async def task() -> None:
        for arguments in remaining:
            try:
                await method(**arguments)
            except (Unavailable, OutcomeUnknown) as error:
                timeouts.append(error)

    async def all_tasks() -> float:
        start = time.perf_counter()
        await asyncio.gather(*(task() for _ in range(TASKS)))
        return time.perf_counter() - start

    seconds = asyncio.run(all_tasks())
    if path.startswith("greylist.lists.add"):  # The lists have no room for the entries of all runs.
        site.remove_entries([entry for arguments in calls for entry in arguments.get("entries", [arguments])])
    if len(timeouts) == len(calls):
        raise timeouts[0]
    return Timing(seconds / (len(calls) - len(timeouts)), timeouts=len(timeouts))
