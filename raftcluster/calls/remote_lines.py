"""Wakes a worker's callers that wait in line, as for a lease, when the node reports a change of the state machine."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

from raftcluster.calls.call import Call
from raftcluster.calls.conversation import OutgoingCall
from raftcluster.calls.node_client import NodeClient
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import CANCEL, ITEM, MORE
from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal.waiting.lines import Lines, Outlook

T = TypeVar("T")

CHANGES: Final = "changes.watch"
"""This is the name of the stream. A node of release 0.2 refuses it, and the lines then poll."""
REQUEST_SECONDS: Final = 1.0
"""After the node has refused or ended the stream, it is asked again after this time. It may have been upgraded."""


class RemoteLines(Lines):
    """The `Lines` at one state machine, in a worker."""

    def __init__(self, client: NodeClient, machine: str) -> None:
        self._client = client
        self._machine = machine
        super().__init__(is_signalled=False)

    def _begin(self) -> None:
        super()._begin()
        self._is_signalled = False
        self._stream: int | None = None
        """This is the number of the stream, from its request to its end."""
        self._next_request = 0.0

    async def await_(
        self, name: str, seconds: float, look: Callable[[], Awaitable[Outlook]], attempt: Callable[[bool], Awaitable[T]]
    ) -> T:
        """Do as `Lines.await_` does. An attempt may use the node's id and name, and does not block for them."""

        async def connected_attempt(is_repeated: bool) -> T:
            await self._client.connection().await_about(self._client.patience())
            return await attempt(is_repeated)

        return await super().await_(name, seconds, look, connected_attempt)

    def _expect_signals(self) -> bool:
        """Ask for the stream if there is none. Its first item makes the lines look again, so they miss no change."""
        connection = self._client.connection()
        with self._lock:
            if self._stream is None and time.monotonic() >= self._next_request:
                call = Call(CHANGES, is_stream=True)
                outgoing = OutgoingCall(call, {"machine": self._machine}, None, math.inf, math.inf)
                self._stream = connection.send(outgoing, partial(self._on_answer, connection))
            return self._is_signalled

    def _closed_error(self) -> Unavailable:
        return Unavailable("the worker was closed", subject=self._client.path)

    def _on_answer(self, connection: NodeConnection, kind: int, value: Value) -> None:
        """Pass on a change, or the end of the stream. This runs on the connection's thread."""
        with self._lock:
            stream = self._stream
            if stream is None:
                return
            self._is_signalled = kind == ITEM and bool(self._lines)
            if self._is_signalled:
                connection.notify(stream, MORE, 1)
            else:
                self._stream = None
                if kind == ITEM:  # The last caller has left its line, so the worker ends the stream.
                    connection.notify(stream, CANCEL, None)
                else:
                    self._next_request = time.monotonic() + REQUEST_SECONDS
        self.signal()
