"""Chooses the event loop on which a client's connection runs.

Each connection has a thread with a loop of its own. But gevent and eventlet turn threads into greenlets of one real
thread, in which asyncio runs only one loop. All connections of such a process therefore share a loop, which never ends.
"""

from __future__ import annotations

import _thread
import asyncio
import inspect
import os
import threading
from collections.abc import Coroutine
from typing import Any, Final

from raftcluster.errors import Refusal
from raftcluster.internal.waiting.aio import LoopThread

_NAME: Final = "raftcluster-worker"


class _SharedLoop(LoopThread):
    """A loop that goes on when one of its connections ends."""

    def close(self) -> None:
        """Do nothing."""

    def end(self, last: Coroutine[Any, Any, object]) -> None:
        """Have the loop run `last`."""
        asyncio.run_coroutine_threadsafe(last, self.loop)


# Both are kept by the id of the process, so that a fork makes its own.
_shared: Final[dict[int, _SharedLoop]] = {}
_locks: Final[dict[int, threading.Lock]] = {}


def loop_for_connection() -> LoopThread:
    """Return a running loop. Raises `Refusal` if threads are greenlets, and the program runs a loop of its own."""
    if inspect.isbuiltin(_thread.start_new_thread):
        return LoopThread(_NAME)
    process = os.getpid()
    with _locks.setdefault(process, threading.Lock()):
        if process not in _shared:
            _check_no_loop()
            _shared[process] = _SharedLoop(_NAME)
    return _shared[process]


def _check_no_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise Refusal(
        "the threads of this process are greenlets, so a connection cannot run beside the program's event loop",
        subject="gevent",
        remedy="use either gevent or asyncio in a process, or patch with thread=False",
    )
