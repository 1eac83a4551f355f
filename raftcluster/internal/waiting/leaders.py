"""A node's stream of leader changes, and the thread that passes them to a callback in a node or a worker."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_not_async, invalid
from raftcluster.internal.closing import Closing
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.supervision import allowing_sigpipe
from raftcluster.internal.offers import offered
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.waiting.aio import AsyncIteration, Followers, Idle, Iteration

log = get_queued_logger("raftcluster.node")

RETRY_SECONDS: Final = 0.2
FAILURE_SECONDS: Final = 1.0
"""Seconds between polls of the leader's name. Polling is needed because a node sends no signal when it fails."""


class Leaders:
    """A node's streams of leader changes, and their callbacks. Thread-safe."""

    def __init__(self, leader: Callable[[], str | None], followers: Followers) -> None:
        """Create the streams. `leader` returns the leader's name or None, and the node signals the `followers`."""
        self._followers = followers
        self._leader = leader
        # A single thread that queries the node on behalf of all `awatch` streams.
        self._relay: LeaderThread | None = None
        self._relay_lock = threading.Lock()
        self._relayed: Value = None
        self._relay_followers = Followers()

    @offered(workers=True, is_stream=True)
    def watch(self) -> Iteration[Value]:
        """Return a stream that yields {"leader": name or None} immediately, and again whenever the leader changes."""
        return self._followers.add(Iteration(_Cursor(lambda: {"leader": self._leader()}, FAILURE_SECONDS)))

    def awatch(self) -> AsyncIteration[Value]:
        """The asyncio version of `watch`, which costs nothing while the leader is unchanged.

        A node that has failed reports no leader.
        """
        with self._relay_lock:
            if self._relay is None:
                self._relay = self._followers.add(LeaderThread(self.watch, self._on_leader, name="leader-relay"))
        return self._relay_followers.add(AsyncIteration(_Cursor(lambda: self._relayed, None)))

    def close(self) -> None:
        """End all streams and callbacks."""
        self._followers.close()
        self._on_leader(None)
        self._relay_followers.close()

    def _on_leader(self, leader: str | None) -> None:
        self._relayed = {"leader": leader}
        self._relay_followers.signal()


class _Cursor:
    """A `raftcluster.internal.waiting.aio.Cursor` over leader changes."""

    def __init__(self, read: Callable[[], Value], seconds: float | None) -> None:
        """Follow the function `read`, which returns the current item.

        In the absence of a signal, `read` is polled every `seconds`, or never if `seconds` is None.
        """
        self._read = read
        self._seconds = seconds
        self._last: Value = None
        self._item: Value = None

    def begin(self) -> None:
        """Do nothing: this cursor has no position."""

    async def abegin(self) -> None:
        """Do nothing: this cursor has no position."""

    async def afetch(self) -> Idle | None:
        """The asyncio version of `fetch`. `read` must not block."""
        return self.fetch()

    def passed(self) -> None:
        """Do nothing: this cursor does not record the reader's progress."""

    def take(self) -> Value:
        item, self._item = self._item, None
        return item

    def fetch(self) -> Idle | None:
        if (item := self._read()) == self._last:
            return Idle(self._seconds)
        self._item = self._last = item
        return None


class LeaderCallback(Closing):
    """The handle returned by `on_leader`. Close it or leave its `with` block to stop the callbacks. Thread-safe."""

    def __init__(self, thread: LeaderThread) -> None:
        self._thread = thread

    def close(self) -> None:
        """Stop the callbacks, and wait up to 2 s for a running one to finish.

        May be called from the callback itself. Idempotent.
        """
        self._thread.close()


class LeaderThread(Background):
    """The thread that passes each change of the leader to a callback."""

    def __init__(
        self, watch: Callable[[], Iteration[Value]], callback: Callable[[str | None], object], *, name: str = "leader"
    ) -> None:
        if not callable(callback):
            raise invalid("callback", callback, "give a function that takes the leader's name")
        check_not_async("callback", callback)
        super().__init__(name, close_seconds=limits.CALL_SECONDS)
        self._watch, self._callback = watch, callback
        self._items: Iteration[Value] | None = None
        # The argument of the last callback, or empty before the first.
        self._passed: list[str | None] = []
        self.start()

    def signal(self) -> None:
        """Do nothing, because the stream receives the signal. `Followers` requires this method."""

    def close(self) -> None:
        """End the stream as well as the thread. See `LeaderCallback.close`."""
        self._closed.set()
        if self._items is not None:
            self._items.close()
        super().close()

    def _step(self) -> float:
        with suppress(RaftclusterError), self._watch() as self._items:
            while not self._closed.is_set() and (item := next(self._items, None)):
                self._pass(item["leader"])
                self._supervised.note_working()
        self._pass(None)
        return RETRY_SECONDS

    def _pass(self, leader: str | None) -> None:
        if self._passed != [leader] and not self._closed.is_set():
            self._passed = [leader]
            try:
                with allowing_sigpipe():
                    self._callback(leader)
            except Exception:
                log.exception("an on_leader callback failed")
