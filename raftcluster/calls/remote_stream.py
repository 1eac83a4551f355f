"""The client side of a node's stream.

A stream is a cursor (see `raftcluster.internal.waiting.aio`) over the items that the connection receives. The node
pauses while the reader is behind (see `server.streams.Window`). When a worker's connection is lost, an endless stream
resumes at its position, and yields each item only once. Other streams are retried on the next connection if they have
not delivered anything yet. A position is valid only in its cluster, so in another one the stream raises `FellBehind`.
"""

import math
import weakref
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from raftcluster.calls.call import SocketCall
from raftcluster.calls.conversation import Disconnected, OutgoingCall
from raftcluster.calls.node_client import NodeClient, wait_for_result
from raftcluster.calls.node_connection import NodeConnection
from raftcluster.calls.protocol import ANSWER_SECONDS, CANCEL, ERROR, ITEM, MORE, VALUE
from raftcluster.codec import Value
from raftcluster.errors import FrameError, RaftclusterError, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.records import Decoder, unchanged
from raftcluster.internal.retries.cluster_binding import ClusterBinding
from raftcluster.internal.waiting.aio import AsyncIteration, Cursor, Idle, Iteration
from raftcluster.internal.waiting.deadlines import Deadline
from raftcluster.internal.waiting.wakes import as_coroutine, run_blocking


class _End(Exception):
    """The node has ended the stream."""


class Origin(NamedTuple):
    """A call that returns a stream's starting position. If it returns None, the `since` argument applies."""

    method: str
    arguments: dict[str, Value]


class RemoteCursor:
    """A `Cursor` and an `AwaitedCursor` over the items of one stream."""

    def __init__(
        self,
        client: NodeClient,
        call: SocketCall,
        arguments: dict[str, Value],
        origin: Origin | None = None,
        *,
        decode: Decoder = unchanged,
    ) -> None:
        self.on_item: Callable[[], None] = lambda: None
        """Called on the connection's thread when there is something to take."""
        self.binding = ClusterBinding()
        """Binds the calls that read or store a position in this stream."""
        self._client = client
        self._call = call
        self._arguments = arguments
        self._origin = origin
        self._decode = decode
        self._connection: NodeConnection | None = None
        self._number = 0
        self._received: deque[tuple[int, Value]] = deque()
        # Number of items taken since the last MORE.
        self._taken = 0
        self._has_begun = False
        self._position: Value = None
        # Number of received items that have the latest position.
        self._at_position = 0
        # How many of those items the node will send again after a resumption.
        self._repeated = 0

    def begin(self) -> None:
        """Find the starting position, and request the stream. See `Cursor`."""
        run_blocking(self._begin(as_coroutine(self._client.call)))

    async def abegin(self) -> None:
        """The asyncio version of `begin`. See `AwaitedCursor`."""
        await self._begin(self._client.acall)

    async def _begin(self, call: Callable[..., Awaitable[Value]]) -> None:
        """Find the starting position through `call`, and request the stream."""
        if self._origin is not None:
            with self.binding.active():
                position = await call(self._origin.method, **self._origin.arguments)
            if position is not None:
                self._arguments["since"] = position
        resumption = self._call.resumption
        connection = self._client.connection()
        try:
            connection.check_may_wait()
            if connection.reconnects and resumption and resumption.origin and self._arguments.get("since") is None:
                with self.binding.active():
                    self._arguments["since"] = await call(resumption.origin)
            self._connection = connection
            self._request(self._client.patience())
        except BaseException:
            self._client.release(connection)
            raise

    async def afetch(self) -> Idle | None:
        """The asyncio version of `fetch`, which never blocks. See `AwaitedCursor`."""
        return self.fetch()

    def passed(self) -> None:
        """Do nothing: this cursor does not record which items were processed."""

    def take(self) -> Value | None:
        """Return the next received item, or None if none is ready. See `Cursor`."""
        if not self._received or self._received[0][0] != ITEM:
            return None
        _, item = self._received.popleft()
        self._taken += 1
        # A single large item may fill the node's window, except that of a watch, which counts only items.
        may_be_paused = not self._received and self._call.resumption is None
        if (may_be_paused or self._taken == limits.WORKER_WINDOW // 2) and (connection := self._connection):
            connection.notify(self._number, MORE, self._taken)
            self._taken = 0
        return self._decode(item)

    def fetch(self) -> Idle | None:
        """Return None if an item is ready, or else `Idle`. Raises the node's error, or `_End`. See `Cursor`."""
        if not self._received:
            return Idle()
        kind, value = self._received[0]
        if kind == ITEM:
            return None
        self.close()
        if kind == ERROR:
            raise value
        raise _End

    def close(self) -> None:
        """Cancel the stream on the node, without waiting. Idempotent."""
        connection = self._connection
        self._connection = None
        if connection is not None:
            if not connection.closed:
                connection.notify(self._number, CANCEL, None)
            self._client.release(connection)

    # ---- The connection's thread, and `begin`

    def _request(self, down_timeout: float) -> None:
        assert self._connection is not None
        binding = self.binding if self._call.resumption else None
        outgoing = OutgoingCall(self._call, self._arguments, None, math.inf, down_timeout, binding=binding)
        self._number = self._connection.send(outgoing, self._on_answer)

    def _on_answer(self, kind: int, value: Value) -> None:
        connection = self._connection
        if connection is None:
            return
        if kind == ITEM:
            if not self._is_new(value):
                connection.notify(self._number, MORE, 1)  # Duplicates count toward the node's window too.
                return
        elif kind == VALUE:
            kind = ERROR
            value = FrameError(f"{self._call.name} is not a stream on this node", subject=connection.path)
        elif kind == ERROR:
            if isinstance(value, Disconnected) and connection.reconnects and not connection.closed:
                value = self._resume(value)
                if value is None:
                    return
        self._received.append((kind, value))
        self.on_item()

    def _resume(self, lost: Disconnected) -> RaftclusterError | None:
        """Resume the stream on the worker's next connection. Return the error if that is impossible."""
        if self._has_begun and not self._call.resumption:
            return Unavailable(lost.message, subject=lost.subject, remedy="try again")
        self._repeated = self._at_position
        try:
            self._request(math.inf if self._call.resumption else self._client.patience())
        except RaftclusterError as error:
            return error
        return None

    def _is_new(self, item: Value) -> bool:
        """Record the item's position. Return False if the item is a duplicate."""
        self._has_begun = True
        if (resumption := self._call.resumption) is not None:
            position = item[resumption.field]
            if position == self._position and self._repeated:
                self._repeated -= 1
                return False
            self._at_position = self._at_position + 1 if position == self._position else 1
            self._position = position
            self._arguments = {**self._arguments, "since": position - 1 if resumption.shared else position}
        return True


class PageCursor(RemoteCursor):
    """A cursor over the pages of a long result. The node has the timeout of a plain call for each page."""

    _deadline: Deadline | None = None

    def take(self) -> Value | None:
        page = super().take()
        if page is not None:
            self._deadline = None
        return page

    def fetch(self) -> Idle | None:
        if super().fetch() is None:
            return None
        self._deadline = self._deadline or self._client.deadline(self._client.timeout or ANSWER_SECONDS)
        if not self._deadline.has_passed:
            return Idle(self._deadline.left())
        path = self._connection.path if self._connection else ""
        self.close()
        raise Unavailable(f"{self._call.name}: timed out waiting for an answer", subject=path, remedy="try again")


class RemoteIteration(Iteration[Value]):
    """An iterator over a stream of the node. It ends with the stream."""

    def __init__(self, remote: RemoteCursor, cursor: Cursor[Value] | None = None) -> None:
        """Iterate over `remote`, or over `cursor` if given, which must itself read from `remote`."""
        super().__init__(cursor or remote)
        self._end_stream = _attach(self, remote)

    def __next__(self) -> Value:
        try:
            return super().__next__()
        except _End:
            self.close()
            raise StopIteration from None

    def close(self) -> None:
        """End the stream and the iteration, even if another thread is waiting on it. Calling it again does nothing."""
        super().close()
        self._end_stream()


class AsyncRemoteIteration(AsyncIteration[Value]):
    """The asyncio version of `RemoteIteration`."""

    def __init__(self, remote: RemoteCursor, cursor: Cursor[Value] | None = None) -> None:
        super().__init__(cursor or remote)
        self._end_stream = _attach(self, remote)

    async def __anext__(self) -> Value:
        try:
            return await super().__anext__()
        except _End:
            self.close()
            raise StopAsyncIteration from None

    def close(self) -> None:
        """End the iteration and the stream. Calling it again does nothing."""
        super().close()
        self._end_stream()


class StreamClient(NodeClient):
    """A client that also reads streams."""

    @property
    def lasting(self) -> StreamClient:
        """The client for work that needs a connection which stays open, such as leases, callbacks and checks."""
        return self

    def stream(self, method: str, **arguments: Value) -> RemoteIteration:
        """Return an iterator over the items of a stream, until the node ends the stream or the iterator is closed."""
        return RemoteIteration(self._cursor(method, arguments))

    def astream(self, method: str, **arguments: Value) -> AsyncRemoteIteration:
        """The asyncio version of `stream`, for `async for`."""
        return AsyncRemoteIteration(self._cursor(method, arguments))

    def _cursor(self, method: str, arguments: dict[str, Value]) -> RemoteCursor:
        return RemoteCursor(self, self._calls.get(method) or SocketCall(method, is_stream=True), arguments)


def listing(client: NodeClient, call: SocketCall, arguments: dict[str, Value]) -> list[Value]:
    """Return all items of a stream that is used only to transfer a long result.

    Unlike other streams, it has the timeout of a plain call.
    """
    seconds = client.timeout or (call.is_read_only and call.seconds) or ANSWER_SECONDS
    outgoing = OutgoingCall(call, arguments, None, seconds, client.patience(), client.timeout or ANSWER_SECONDS)
    return list(wait_for_result(client, outgoing, is_listing=True))


def _attach(iteration: Any, remote: RemoteCursor) -> Callable[[], object]:
    """Signal new items to `iteration`, and return a function that ends the stream.

    The stream also ends when the iteration is garbage-collected.
    """
    signal = weakref.WeakMethod(iteration.signal)

    def on_item() -> None:
        if (alive := signal()) is not None:
            alive()

    remote.on_item = on_item
    finalizer = weakref.finalize(iteration, remote.close)
    finalizer.atexit = False
    return finalizer
