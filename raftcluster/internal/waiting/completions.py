"""Awaits a command that must not be abandoned, because it acquires or releases something such as a lease."""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import contextlib
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from raftcluster.errors import OutcomeUnknown, RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.machines.confinement import refuse_waiting
from raftcluster.internal.waiting.deadlines import NO_POSTPONEMENTS, Deadline, Postponements
from raftcluster.internal.waiting.wakes import call_in_loop

Submit = Callable[[Callable[[Any, RaftclusterError | None], None]], object]
"""A function that submits a command. Its callback is called once, on any thread, with the result and the error."""


async def complete(
    submit: Submit,
    undo: Callable[[Any], Submit] | None = None,
    *,
    deadline: float | None = None,
    postponements: Postponements = NO_POSTPONEMENTS,
) -> Any:
    """Submit a command, and return its result or raise its error.

    If the task is canceled in the meantime, it first waits for the outcome, for slightly longer than the default call
    deadline. No other task is started for this, so it also works when `asyncio.run` cancels all tasks on exit.

    Args:
        submit: Submits the command.
        undo: Called after a cancellation with the result, unless that is None. Returns the command that releases it.
        deadline: The command's deadline, if it is not the default. The wait times out one second later.
        postponements: Those of the client that submits the command.
    """
    refuse_waiting()
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle
    outcome: asyncio.Future[tuple[Any, RaftclusterError | None]] = loop.create_future()

    def resolve(value: Any, error: RaftclusterError | None) -> None:
        timer.cancel()
        if not outcome.done():
            outcome.set_result((value, error))

    def check_timeout() -> None:
        nonlocal timer
        if limit.has_passed:
            resolve(None, OutcomeUnknown("the node did not answer in time", subject="node", remedy="try again"))
        else:
            timer = loop.call_later(limit.left(), check_timeout)

    submit(partial(call_in_loop, loop, resolve))
    limit = Deadline((limits.CALL_SECONDS if deadline is None else deadline) + 1.0, postponements)
    timer = loop.call_later(limit.seconds, check_timeout)
    try:
        value, error = await asyncio.shield(outcome)
    except asyncio.CancelledError:
        await _wait_despite_cancellation(outcome)
        value, error = outcome.result() if outcome.done() else (None, None)
        if undo is not None and value is not None:
            with contextlib.suppress(RaftclusterError):  # Whatever cannot be released will expire.
                await complete(undo(value), deadline=deadline, postponements=postponements)
        raise
    if error is not None:
        raise error
    return value


async def _wait_despite_cancellation(outcome: asyncio.Future[Any]) -> None:
    end = time.monotonic() + limits.CALL_SECONDS + 1.0
    while not outcome.done() and time.monotonic() < end:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait({outcome}, timeout=end - time.monotonic())
