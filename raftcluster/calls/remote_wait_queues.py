"""Wakes a worker's queued waiters, such as those for a lease, when the node reports a state machine change."""

import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from raftcluster.calls.call import SocketCall
from raftcluster.calls.conversation import OutgoingCall
from raftcluster.calls.node_client import NodeClient
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import CANCEL, CHANGES, ITEM, MORE
from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal.waiting.wait_queues import Attempt, Outlook, WaitQueues

REQUEST_SECONDS: Final = 1.0
"""Delay before the stream is requested again after the node refused or ended it."""


class RemoteWaitQueues(WaitQueues):
    """A worker's wait queues for one state machine."""

    def __init__(self, client: NodeClient, machine: str) -> None:
        self._client = client
        self._machine = machine
        self.postponements = client.postponements
        super().__init__(is_signalled=False)

    def _begin(self) -> None:
        super()._begin()
        self._is_signalled = False
        # The stream's call number, from its request until it ends.
        self._stream: int | None = None
        self._next_request = 0.0

    async def await_[T](
        self, name: str, seconds: float, look: Callable[[], Awaitable[Outlook]], attempt: Attempt[Awaitable[T]]
    ) -> T:
        """Wait like `WaitQueues.await_`, but fetch the node's info first, so that an attempt never blocks on it."""

        async def connected_attempt(is_repeated: bool, is_prompted: bool) -> T:
            await self._client.connection().await_about(self._client.patience())
            return await attempt(is_repeated, is_prompted)

        return await super().await_(name, seconds, look, connected_attempt)

    def _expect_signals(self) -> bool:
        """Request the stream of changes if there is none, and return True if it is already delivering signals.

        The stream's first item makes the waiters recheck, so that they do not miss a change.
        """
        connection = self._client.connection()
        with self._lock:
            if self._stream is None and time.monotonic() >= self._next_request:
                call = SocketCall(CHANGES, is_stream=True)
                outgoing = OutgoingCall(call, {"machine": self._machine}, None, math.inf, math.inf)
                self._stream = connection.send(outgoing, partial(self._on_answer, connection))
            return self._is_signalled

    def _closed_error(self) -> Unavailable:
        return Unavailable("the worker was closed", subject=self._client.path)

    def _on_answer(self, connection: NodeConnection, kind: int, value: Value) -> None:
        """Signal a change, or the end of the stream, to the waiters. Runs on the connection's thread."""
        with self._lock:
            stream = self._stream
            if stream is None:
                return
            self._is_signalled = kind == ITEM and bool(self._queues)
            if self._is_signalled:
                connection.notify(stream, MORE, 1)
            else:
                self._stream = None
                if kind == ITEM:  # The last waiter has left, so cancel the stream.
                    connection.notify(stream, CANCEL, None)
                else:
                    self._next_request = time.monotonic() + REQUEST_SECONDS
        self.signal()
