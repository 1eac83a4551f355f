"""Sends the items of a streaming call to a client, with flow control, from a thread or from the event loop."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from raftcluster.calls.items import Items
from raftcluster.calls.protocol import END, ERROR, ITEM, describe, plain
from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.waiting.aio import AsyncIteration
from raftcluster.server.call_queue import CallQueue
from raftcluster.server.config_cache import CacheKey


class OutgoingMessage(NamedTuple):
    """A message that another thread passes to the event loop, to be sent to a client."""

    kind: int
    value: Value
    frees: CallQueue | None = None
    """For the last message of a call, the queue whose slot the call releases. Otherwise None."""
    key: CacheKey | None = None
    """The key under which to cache the value, if any."""


class ThreadStream:
    """Iterates over a stream on a thread, staying at most `WORKER_WINDOW` items ahead of the client."""

    def __init__(
        self,
        call: Callable[[Callable[[], Any]], Any],
        work: Callable[[], Any],
        send: Callable[[OutgoingMessage], None],
        queue: CallQueue,
    ) -> None:
        """Set up the stream, without opening it.

        `work` opens the stream. `call` is a wrapper that runs `work` and each fetch of an item. `queue` holds the slot
        that is released when the stream ends.
        """
        self._call = call
        self._work = work
        self._queue = queue
        self._send = send
        self._window = threading.Semaphore(limits.WORKER_WINDOW)
        self._unread = 0
        self._is_canceled = False
        self._items: Any = None
        self._lock = threading.Lock()

    def on_read(self, count: int) -> None:
        """Record that the client has read `count` items; 0 cancels the stream. Called on the loop's thread."""
        with self._lock:
            count = min(count, self._unread)
            self._unread -= count
            if count == 0:
                self._is_canceled = True
                if self._items is not None:
                    self._items.close()
        self._window.release(count or 1)

    def run(self) -> None:
        """Send the items until the stream ends. Runs on the stream's thread."""
        try:
            found = self._call(self._work)
            is_closable = hasattr(found, "__next__") and hasattr(found, "close") and not inspect.isgenerator(found)
            items = found if is_closable else self._call(partial(Items, found))
            with self._lock:
                self._items = items
            while True:
                self._window.acquire()
                if self._is_canceled:
                    items.close()
                item = self._call(lambda: plain(next(items, None)))
                if item is None:
                    break
                with self._lock:
                    self._unread += 1
                self._send(OutgoingMessage(ITEM, item))
            self._send(OutgoingMessage(END, None, self._queue))
        except RaftclusterError as error:
            self._send(OutgoingMessage(ERROR, describe(error), self._queue))


class LoopStream:
    """Iterates over a stream in a task, at most `WORKER_WINDOW` items ahead of the client. Loop thread only."""

    def __init__(self, items: AsyncIteration[Any], send: Callable[[int, Value], None]) -> None:
        self._items = items
        self._send = send
        self._unread = 0
        self._window_open = asyncio.Event()

    def on_read(self, count: int) -> None:
        """Record that the client has read `count` items; 0 cancels the stream."""
        self._unread = max(0, self._unread - count)
        if count == 0:
            self._items.close()
        self._window_open.set()

    async def run(self) -> None:
        """Send the items until the stream ends."""
        async for item in self._items:
            self._unread += 1
            self._send(ITEM, plain(item))
            if self._unread >= limits.WORKER_WINDOW:
                self._window_open.clear()
                await self._window_open.wait()
        self._send(END, None)
