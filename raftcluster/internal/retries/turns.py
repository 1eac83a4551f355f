"""Detects concurrent callers in a `once` block, whose commands could get each other's request ids in a retry.

A second task or thread is not enough to tell, because `asyncio.wait_for` and `asyncio.to_thread` run sequential code in
one, and so does a web framework's middleware. So a caller may follow another if it was started after the other's latest
command, or if the other was awaited as a single step and has finished.

asyncio has no public way to see who awaits a task, so this module reads `_callbacks`, `_fut_waiter` and `_children`.
"""

from __future__ import annotations

import asyncio
import threading
from contextvars import ContextVar
from typing import Any, Final

from raftcluster.errors import Rejected

type Caller = asyncio.Task[Any] | threading.Thread

_JOINS: Final = (asyncio.wait.__code__, asyncio.TaskGroup.__aexit__.__code__)

_known_turn: Final[ContextVar[object]] = ContextVar("raftcluster.known_turn", default=None)
"""Identifies the latest command of this caller, or else of the caller that started it, at the time when it did so."""


def current_caller() -> Caller:
    """Return the current asyncio task, or the current thread if there is none."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # No event loop runs on this thread.
        task = None
    return task or threading.current_thread()


class Turns:
    """The order in which callers send the commands of one block. Create it in the block's owner. Thread-safe."""

    def __init__(self) -> None:
        self._owner = current_caller()
        self._lock = threading.RLock()  # A signal handler may make a call within a call.
        self._callers: set[Caller] = set()
        # The caller of the latest command, that command's identity, and what the owner was awaiting at the time.
        self._last: Caller | None = None
        self._last_turn: object = None
        self._last_awaited: object = None
        self._last_waiters: list[object] = []

    def take(self) -> None:
        """Record a command of the current caller. Raises `Rejected` if it runs concurrently with the previous one."""
        caller = current_caller()
        with self._lock:
            if not self._follows_last(caller):
                raise Rejected(
                    "concurrent tasks or threads send commands in one `once` block, so a retry could mix them up",
                    subject="once",
                    remedy='give each its own block, such as `with once(f"{request}/{recipient}")`',
                )
            self._callers.add(caller)
            self._last = caller
            self._last_turn = object()
            self._last_awaited = None if caller is self._owner else _awaited_by(self._owner)
            self._last_waiters = _waiters_of(caller)
            _known_turn.set(self._last_turn)

    def _follows_last(self, caller: Caller) -> bool:
        last = self._last
        if last is None or last is caller or _known_turn.get() is self._last_turn:
            return True
        if last is self._owner or (isinstance(last, asyncio.Task) and not last.done()):
            return False
        if caller is self._owner or (isinstance(caller, asyncio.Task) and caller in self._callers):
            return True  # It continues after a step that it has handed to `last`.
        if isinstance(self._owner, asyncio.Task):
            if _awaited_by(self._owner) is not self._last_awaited:
                return True
            return not _awaits_several(self._owner) and self._was_single_step(caller)
        # The threads of `asyncio.to_thread` outlive their work.
        return isinstance(last, asyncio.Task) or not last.is_alive() or last.name.startswith("asyncio_")

    def _was_single_step(self, caller: Caller) -> bool:
        """Return whether some task has awaited the last caller, and not together with `caller`."""
        if not isinstance(self._last, asyncio.Task):
            return True  # A thread does not show who awaits it.
        shared = [each for each in _waiters_of(caller) if each in self._last_waiters]
        # A task's own callback wakes it from a plain `await`, of which it has only one at a time.
        return bool(self._last_waiters) and all(
            isinstance(getattr(each, "__self__", None), asyncio.Task) for each in shared
        )


def _waiters_of(caller: Caller) -> list[object]:
    """Return the callbacks that wait for a task. The tasks of one `gather`, `wait` or `TaskGroup` share theirs."""
    return [callback for callback, _ in getattr(caller, "_callbacks", None) or ()]


def _awaits_several(task: asyncio.Task[Any]) -> bool:
    """Return whether a task is suspended at a `gather` of several awaitables, a `wait` or the end of a `TaskGroup`."""
    if len(getattr(getattr(task, "_fut_waiter", None), "_children", ())) > 1:
        return True
    return any(getattr(each, "cr_code", None) in _JOINS for each in _await_chain(task))


def _awaited_by(caller: Caller) -> object:
    """Return the object at which a task is suspended. Each `await` that suspends it has another one."""
    return _await_chain(caller)[-1] if isinstance(caller, asyncio.Task) else None


def _await_chain(task: asyncio.Task[Any]) -> list[object]:
    """Return a task's coroutine, what that awaits, and so on."""
    chain: list[object] = [task.get_coro()]
    while inner := getattr(chain[-1], "cr_await", None) or getattr(chain[-1], "gi_yieldfrom", None):
        chain.append(inner)
    return chain
