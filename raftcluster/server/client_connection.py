"""The node's side of a connection to a client: calls in, answers out, in any order, bounded both ways.

1. At `limits.WORKER_PENDING` unanswered calls reading stops until half of them are answered, so a flood costs one
   socket buffer. Nothing is read, either, while the client does not read its answers.
2. Answers that are ready at the same time share a frame and a write.
3. A malformed or incomplete frame, and a client that does not read, end the connection. Its streams end; its calls are
   still executed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from raftcluster.calls import control_protocol_0_1
from raftcluster.calls.protocol import (
    CANCEL,
    END,
    ERROR,
    ITEM,
    MORE,
    VALUE,
    CallRequest,
    FrameReader,
    describe,
    frames,
    packed_answer,
    packed_result,
    request,
)
from raftcluster.codec import Value
from raftcluster.errors import FrameError, RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.waiting.aio import Receiver, release_in_forks
from raftcluster.transport import sockets

WORKER_ANSWER_SECONDS: Final = 30.0
"""Once its buffer is full, a worker must read answers within this time."""


class Server(Protocol):
    """The part of `call_server.CallServer` that its connections use."""

    speaks_first: bool
    frame_bytes: int
    about: dict[str, Value]

    def opened(self, connection: ClientConnection) -> None: ...
    def refusal(self, connection: ClientConnection) -> RaftclusterError | None: ...
    def closed(self, connection: ClientConnection) -> None: ...
    def asked(self, connection: ClientConnection, message: CallRequest) -> None: ...
    def trouble(self, kind: str, message: str) -> None: ...


class ClientConnection(Receiver):
    """The connection of one client. Only the loop's thread may use it."""

    def __init__(self, server: Server, clock: Callable[[], float]) -> None:
        super().__init__()
        self.user = -1
        """The user id of the client's process."""
        self.process = -1
        self.takes_surrogates = False
        """True once the client has sent a text with surrogates. It can then read one, too."""
        self.calls = 0
        """The number of unanswered calls that need a thread."""
        self.streams: dict[int, Callable[[int], None]] = {}
        """Each stream's function, by its number. It gets the count of items that the client has read, or 0 to end."""
        self._server = server
        self._clock = clock
        self._reader = FrameReader(server.frame_bytes)
        self._transport: asyncio.Transport | None = None
        self._loop = asyncio.get_running_loop()
        self._pending: set[int] = set()
        self._out: list[bytes] = []
        self._is_paused = False
        self._is_blocked = False
        self._is_greeted = False
        self._since = clock()
        """The time at which the connection or the current frame began, or the client stopped reading."""
        self._is_0_1 = False
        """The client is of the earliest build of 0.1: see `control_protocol_0_1`."""
        self._unread = 0
        """The number of items that such a client has not read. It does not send MORE."""

    # ---- asyncio's callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        release_in_forks(transport)
        transport.set_write_buffer_limits(0)  # Any unread byte counts as a client that does not read.
        self.process, self.user, _ = sockets.peer_credentials(transport)
        self._server.opened(self)
        if self._server.speaks_first:
            self._greet()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        for on_read in list(self.streams.values()):
            on_read(0)
        self.streams.clear()
        self._server.closed(self)

    def data_received(self, data: bytes | memoryview) -> None:
        if not self._reader.is_unfinished:
            self._since = self._clock()
        self._reader.feed(data)
        self._proceed()

    def pause_writing(self) -> None:
        self._is_blocked = True
        self._since = self._clock()
        self._pause(True)

    def resume_writing(self) -> None:
        self._is_blocked = False
        for on_read in self.streams.values() if self._unread else ():
            on_read(self._unread)
        self._unread = 0
        self._proceed()

    # ---- For the server

    def overdue(self, now: float) -> str | None:
        """Return the reason to disconnect the client, or None."""
        if self._is_blocked and now > self._since + WORKER_ANSWER_SECONDS:
            return "does not read its answers"
        if not self._is_paused and self._reader.is_unfinished and now > self._since + limits.FRAME_SECONDS:
            return "does not end its frame"
        if not self._is_greeted and now > self._since + limits.HANDSHAKE_SECONDS:
            return "asks nothing"
        return None

    def send(self, number: int, kind: int, value: Value) -> None:
        """Send one message."""
        if kind in (VALUE, ERROR, END):
            self._pending.discard(number)
            self.streams.pop(number, None)
        if self._is_0_1:
            self._send_0_1(number, kind, value)
        else:
            self._send(packed_answer(number, kind, value, self._server.frame_bytes, may_wrap=self.takes_surrogates))

    def send_result(self, number: int, packed: bytes) -> None:
        """Send a VALUE that is packed already."""
        self._pending.discard(number)
        self._send(packed_result(number, packed))

    def close(self) -> None:
        """Disconnect at once."""
        if self._transport is not None:
            self._transport.abort()

    def finish(self) -> None:
        """Disconnect after all messages are sent."""
        self._flush()
        if self._transport is not None:
            self._transport.close()

    # ---- Inside

    def _greet(self) -> None:
        """Send the node's facts, or the reason for a refusal."""
        self._is_greeted = True
        if (refusal := self._server.refusal(self)) is not None:
            self._refuse(refusal)
        elif not self._is_0_1:
            self.send(0, ITEM, self._server.about)

    def _refuse(self, error: RaftclusterError) -> None:
        self.send(0, ERROR, describe(error))
        self.finish()

    def _send_0_1(self, number: int, kind: int, value: Value) -> None:
        if self._transport is None:
            return
        self._transport.write(control_protocol_0_1.answer(number, kind, value, self._server.frame_bytes))
        if kind != ITEM:
            self.finish()
        elif self._is_blocked:
            self._unread += 1
        else:
            self.streams[number](1)

    def _send(self, packed: bytes) -> None:
        if self._transport is None:
            return
        if not self._out:
            self._loop.call_soon(self._flush)
        self._out.append(packed)
        if self._is_paused and not self._is_blocked and len(self._pending) <= limits.WORKER_PENDING // 2:
            self._loop.call_soon(self._proceed)

    def _proceed(self) -> None:
        """Read and start calls, as far as the limits allow."""
        try:
            while self._is_open() and not self._is_blocked and len(self._pending) < limits.WORKER_PENDING:
                messages = self._reader.next()
                if messages is None:
                    self._pause(False)
                    return
                self._since = self._clock()
                if not self._is_greeted:
                    if control_protocol_0_1.is_request(messages):
                        self._is_0_1 = True
                        messages = [[1, *messages, None]]
                    self._greet()
                for each in messages:
                    self._on_request(request(each))
        except FrameError as error:
            self._server.trouble("malformed", f"process {self.process}: {error.message}; it is disconnected")
            self._refuse(error)
            return
        self._pause(True)

    def _on_request(self, message: CallRequest) -> None:
        if message.method in (MORE, CANCEL):
            if (on_read := self.streams.get(message.number)) is not None:
                count = message.arguments
                on_read(count if message.method == MORE and type(count) is int and count > 0 else 0)
            return
        if message.number in self._pending:
            raise FrameError("a number is used twice", subject="frame")
        self._pending.add(message.number)
        self._server.asked(self, message)

    def _is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def _pause(self, pause: bool) -> None:
        if self._transport is None or self._transport.is_closing() or pause == self._is_paused:
            return
        self._is_paused = pause
        self._transport.pause_reading() if pause else self._transport.resume_reading()

    def _flush(self) -> None:
        out = self._out
        self._out = []
        if self._transport is not None and out:
            self._transport.writelines(list(frames(out)))
