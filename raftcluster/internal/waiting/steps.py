"""Calls that are written once, as a coroutine, and run either on the caller's thread or in its event loop.

A thread for each waiting call would limit how many changes share a commit, and costs more than a small change itself.
Such a change is therefore an `async def` under `@stepwise`, which makes it an ordinary blocking method. `aio.to_async`
and the node's sockets await its steps instead, if the arguments are small.

The steps await nothing but the functions of this module, and must not block otherwise. A branch that may take long
calls `need_thread` first.
"""

from collections.abc import Callable, Coroutine, Iterable
from contextvars import ContextVar, copy_context
from functools import partial, wraps
from itertools import chain
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Host
from raftcluster.internal.waiting.call_threads import in_thread
from raftcluster.internal.waiting.wakes import run_blocking
from raftcluster.machine import ReadTables

Steps = Callable[..., Coroutine[Any, Any, Any]]

WRITES_AT_ONCE: Final = 192
"""Maximum number of concurrent stepwise calls of one kind in an event loop, or on one of the node's sockets.

They usually travel as two or three log entries, each large enough to make its commit cheap. Far more would make one
entry hold up the other calls.
"""
SMALL_ITEMS: Final = 64
SMALL_LENGTH: Final = 8 * limits.KIB
"""Arguments with more items, or with more text and bytes in total, take too long to validate in an event loop."""
LEAST_SECONDS: Final = 0.5
"""Part of its deadline that a call keeps, however long other tasks block the event loop before it is submitted."""

_is_blocking: Final[ContextVar[bool]] = ContextVar("raftcluster.is_blocking", default=False)


class NeedsThread(Exception):
    """The steps have changed nothing yet, and the call must be made again on a thread."""


def stepwise[**P, T](steps: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Turn a coroutine function into a blocking one, whose steps `steps_of` returns."""

    def run(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        _is_blocking.set(True)
        return run_blocking(work())

    @wraps(steps)
    def blocking(*arguments: P.args, **named: P.kwargs) -> T:
        return copy_context().run(run, partial(steps, *arguments, **named))  # No interrupt can leave the flag set.

    marked: Any = blocking
    marked.__kwdefaults__ = steps.__kwdefaults__  # Clients read the default deadline from it.
    vars(marked)["_steps"] = steps
    return blocking


def steps_of(function: Any) -> Steps | None:
    """Return the coroutine function of a stepwise function or bound method, or None for any other."""
    steps: Steps | None = getattr(function, "_steps", None)
    return partial(steps, function.__self__) if steps and hasattr(function, "__self__") else steps


def are_small(arguments: Iterable[object]) -> bool:
    """Return True if an event loop may run a call with these arguments. An iterator could not be read a second time."""
    items, length = list(arguments), 0
    for item in items:
        if isinstance(item, str | bytes):
            length += len(item)
        elif isinstance(item, list | tuple | dict):
            if len(items) + len(item) > SMALL_ITEMS:
                return False
            items += chain(item, item.values()) if isinstance(item, dict) else item
        elif isinstance(item, Iterable):
            return False
    return length <= SMALL_LENGTH


def need_thread() -> None:
    """Allow the following steps to block. Call this before the first command, since the call may start over."""
    if not _is_blocking.get():
        raise NeedsThread


def reserve_of(deadline: float) -> float:
    """Return the seconds that a call with this deadline has left, at least, once it has awaited a step."""
    return 0.0 if _is_blocking.get() else min(deadline, LEAST_SECONDS)


async def call[**P, T](function: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> T:
    """Call another stepwise function. In an event loop, any other function runs on a thread."""
    if _is_blocking.get():
        return function(*arguments, **named)
    if (steps := steps_of(function)) is None:
        return await in_thread(partial(function, *arguments, **named))
    result: T = await steps(*arguments, **named)
    return result


async def propose(host: Host, machine: str, command: Value, **options: Any) -> Value:
    """Replicate a command and return its result, as `Host.propose` does."""
    if _is_blocking.get():
        return host.propose(machine, command, **options)
    return await host.apropose(machine, command, **options)


async def query[T](host: Host, machine: str, read: Callable[[ReadTables, int], T], **options: Any) -> T:
    """Read the tables of a state machine, as `Host.query` does."""
    if _is_blocking.get():
        return host.query(machine, read, **options)
    return await host.aquery(machine, read, **options)


async def look_up[T](host: Host, machine: str, read: Callable[[ReadTables, int], T]) -> T:
    """Like a local `query`, for a `read` that only gets a few rows by their keys, and has no side effect.

    While the tick thread sleeps, the read runs on the calling thread. That spares a change a round trip to that thread.
    """
    try_query = getattr(host, "try_query", None)  # Only a host with a tick thread has it.
    found: tuple[T] | None = try_query(machine, read, None) if try_query else None
    return await query(host, machine, read) if found is None else found[0]
