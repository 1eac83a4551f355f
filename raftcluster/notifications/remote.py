"""Remote access to notifications: the calls for workers and administrators."""

__lazy_modules__ = ["raftcluster.calls.remote_stream"]

import weakref
from operator import attrgetter
from typing import Final, Protocol

from raftcluster.calls.call import Resumption, SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.remote_stream import AsyncRemoteIteration, Origin, RemoteCursor, RemoteIteration, StreamClient
from raftcluster.codec import Value
from raftcluster.errors import NotRunning, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.records import decoder
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration
from raftcluster.internal.waiting.call_slots import CallSlots
from raftcluster.internal.waiting.cursors import ConsumerCursor
from raftcluster.internal.waiting.late_start import LateStartCursor
from raftcluster.notifications.api import Notifications
from raftcluster.notifications.results import Notification

CALLS: Final = CallTable()


class _Owner(Protocol):
    """What the calls use of the node, which is in a higher layer."""

    notifications: Notifications


def _follow(node: _Owner, since: int | None = None) -> Iteration[Notification]:
    return node.notifications.subscribe(since=since)


def _afollow(node: _Owner, since: int | None = None) -> AsyncIteration[Notification]:
    return node.notifications.asubscribe(since=since)


_FOLLOW: Final = CALLS.add(
    SocketCall(
        "notifications.follow",
        run=_follow,
        run_in_loop=_afollow,
        right="read",
        is_stream=True,
        resumption=Resumption("position"),
    )
)


@CALLS.proxy("notifications")
class RemoteNotifications(ApiPart, Notifications):
    """Remote proxy for `Node.notifications`."""

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        # Limits concurrent position commits, because the node rejects a client with too many calls in flight.
        self._commits = CallSlots(postponements=client.postponements)

    def subscribe(
        self, consumer: str | None = None, *, since: int | None = None, batch: int = 1
    ) -> Iteration[Notification]:
        return RemoteIteration(*self._cursors(consumer, since, batch))

    def asubscribe(
        self, consumer: str | None = None, *, since: int | None = None, batch: int = 1
    ) -> AsyncIteration[Notification]:
        return AsyncRemoteIteration(*self._cursors(consumer, since, batch))

    def _cursors(
        self, consumer: str | None, since: int | None, batch: int
    ) -> tuple[RemoteCursor, ConsumerCursor[Value] | None]:
        if consumer is None:
            return RemoteCursor(self._client, _FOLLOW, {"since": since}, decode=decoder(Notification)), None
        if batch < 1:
            raise Rejected(f"batch={batch} is invalid", subject="batch", remedy="give 1 or more")

        def advance(position: int) -> None:
            with remote.binding.active():
                self.advance(consumer, position)

        async def aadvance(position: int) -> None:
            async with self._commits.take(is_local=False, deadline=limits.CALL_SECONDS):
                with remote.binding.active():
                    await self.aadvance(consumer, position)

        has_reached_node = False

        def may_retry(error: Unavailable) -> bool:
            """Like any stream, this one needs a running node to open, and then outlasts a worker's reconnections."""
            nonlocal has_reached_node
            has_reached_node |= not isinstance(error, NotRunning)
            connection = self._client.connection()  # Raises if the worker is closed.
            self._client.release(connection)
            return has_reached_node and connection.reconnects

        place = Origin("notifications.cursor", {"consumer": consumer})
        remote = RemoteCursor(self._client, _FOLLOW, {"since": since}, place, decode=decoder(Notification))
        items = LateStartCursor(remote, may_retry)
        weakref.finalize(items, remote.close).atexit = False  # The start may succeed just after the reader has closed.
        return remote, ConsumerCursor(items, attrgetter("position"), advance, aadvance, batch)
