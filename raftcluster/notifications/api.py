"""The notification API, available to applications as `node.notifications`."""

__lazy_modules__ = ["raftcluster.notifications.machine"]

from functools import partial
from operator import attrgetter
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_utf8, to_count
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.machine_parts import milliseconds
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.waiting import steps
from raftcluster.internal.waiting.aio import AsyncIteration, Cursor, Followers, Iteration, to_async
from raftcluster.internal.waiting.cursors import ConsumerCursor, FellBehind, MachineQuery, StreamCursor
from raftcluster.internal.waiting.late_start import LateStartCursor
from raftcluster.machine import ReadTables
from raftcluster.notifications.machine import (
    NAME,
    NotificationPage,
    check_consumer,
    check_position,
    check_publication,
    read_cursor,
    read_dropped,
    read_last,
    read_page,
)
from raftcluster.notifications.results import Notification, Severity

NOTIFICATION_SECONDS: Final = 7 * 86_400.0
"""Default lifetime of a notification: one week."""
_LIST_PAGE: Final = 100
"""Number of notifications that `list` decodes in one turn on the tick thread."""


class Subscriptions(Followers):
    """The open subscriptions of one node, which closes them."""

    is_closed = False

    def close(self) -> None:
        """Stop all subscriptions. Idempotent."""
        self.is_closed = True
        super().close()


@plain_arguments()
class Notifications:
    """The cluster's stream of notifications, available as `node.notifications`.

    Any node can publish to the stream, and any node can read it:

        node.notifications.publish("error", "the signature update failed", key="signatures", payload={"code": 7})
        for each in node.notifications.subscribe("pager"):
            page(each.severity, each.text)

    A notification is kept until it expires, but the stream has a limited length. A consumer that falls further behind
    than that gets `FellBehind`.

    Any change may raise `Unavailable` if it was not made, `OutcomeUnknown` if it may have been made, and `Rejected` if
    it can never be made in this form. A read raises `Unavailable` if it cannot meet its `consistency`.

    The methods are thread-safe. They block, so do not call them from a callback on the node's tick thread.
    """

    def __init__(self, host: Host, subscriptions: Subscriptions) -> None:
        self._host = host
        self._backend = subscriptions
        host.on_apply(NAME, self._backend.signal)

    @offered(right="change", workers=True)
    @draws_one_id
    @steps.stepwise
    async def publish(
        self,
        severity: Severity,
        text: str,
        *,
        key: str = "",
        payload: Value = None,
        ttl: float = NOTIFICATION_SECONDS,
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Publish a notification. When the call returns, a majority of the voters has it on disk.

        Args:
            severity: One of `info`, `warning`, `error` and `critical`.
            text: The human-readable message.
            key: Deduplication key. While a notification with the same key is neither acknowledged nor expired, no new
                one is created, and the position of the existing one is returned. With a key, it is therefore safe to
                publish again after `OutcomeUnknown`. The existing notification keeps its text and payload. A higher
                severity makes a new notification, which takes over the key.
            payload: Plain values for programs that read the notification.
            ttl: Seconds until the notification expires. The default is a week.
            deadline: Timeout in seconds.

        Returns:
            The notification's position in the stream.
        """
        fields = (severity, text, key, payload, milliseconds(ttl), self._host.name)
        check_utf8(text=text, key=key, payload=payload)
        check_publication(*fields)
        position, *_ = await steps.propose(self._host, NAME, ["publish", *fields], deadline=deadline)
        return int(position)

    apublish = to_async(publish)

    @offered(right="change", workers=True)
    @draws_one_id
    @steps.stepwise
    async def acknowledge(self, position: int, *, author: str = "", deadline: float = limits.CALL_SECONDS) -> bool:
        """Mark a notification as handled, for the whole cluster.

        Args:
            position: The notification's position.
            author: Who is acknowledging it.
            deadline: Timeout in seconds.

        Returns:
            True for the first acknowledgment, False if the notification was already acknowledged.

        Raises:
            Rejected: There is no notification at this position, for example because it has expired.
        """
        check_position(position)
        command = ["acknowledge", position, author, self._host.name]
        is_first, *_ = await steps.propose(self._host, NAME, command, deadline=deadline)
        return bool(is_first)

    aacknowledge = to_async(acknowledge)

    @offered(right="read", workers=True)
    def list(
        self, *, after: int = 0, acknowledged: bool = False, consistency: Consistency = "linearizable"
    ) -> "list[Notification]":
        """Return the unacknowledged notifications, oldest first.

        Args:
            after: Return only notifications after this position.
            acknowledged: If true, include acknowledged notifications.
            consistency: How fresh the list must be.
        """
        found: list[Notification] = []
        after = to_count(after, "after")
        while True:
            page = self._host.query(NAME, partial(_read_kept, after), consistency=consistency)
            if page.reached == after:
                return found
            found += [each for each in page.items if acknowledged or each.acknowledged is None]
            after = page.reached
            consistency = "local"  # This state is no older than that of the first page.

    alist = to_async(list)  # noqa: A003

    def subscribe(
        self, consumer: str | None = None, *, since: int | None = None, batch: int = 1
    ) -> Iteration[Notification]:
        """Subscribe to the stream of notifications.

        Each unexpired notification is delivered once, in order. After a crash, at most the last `batch` are
        redelivered. A notification counts as handled when the next one is requested, so the last one before the
        subscription is closed is also redelivered.

        Args:
            consumer: A name under which the cluster stores the reader's position, so that it can resume from any node.
                This needs a quorum: without one, the subscription waits at the start, and pauses after `batch`
                notifications are handled. If two processes read under the same name, each receives everything; use
                `node.lease` for mutual exclusion. With None, no position is stored.
            since: The position after which to start if none is stored. By default, the subscription starts with the
                oldest notification.
            batch: Number of notifications after which the position is stored. A larger number saves writes.

        Returns:
            An iterator that blocks until the next notification, and stops when it or the node is closed.

        Raises:
            FellBehind: Raised by the iterator if undelivered notifications were dropped because the stream was full.
                Use `seek` to continue.
            Rejected: An argument is invalid, or the stream has not reached the position `since`.
        """
        return self._backend.add(Iteration(self._cursor(consumer, since, batch)))

    def asubscribe(
        self, consumer: str | None = None, *, since: int | None = None, batch: int = 1
    ) -> AsyncIteration[Notification]:
        """The asyncio version of `subscribe`, for `async for`. Call it in a running event loop.

        The subscription determines its start position when `async with` is entered, or else on the first iteration.
        """
        return self._backend.add(AsyncIteration(self._cursor(consumer, since, batch)))

    @offered(right="read", workers=True, is_awaited=True)
    def cursor(self, consumer: str, *, consistency: Consistency = "linearizable") -> int | None:
        """Return the position up to which `consumer` has handled everything, or None for an unknown consumer."""
        check_consumer(consumer)
        return self._host.query(NAME, lambda tables, _: read_cursor(tables, consumer), consistency=consistency)

    async def acursor(self, consumer: str, *, consistency: Consistency = "linearizable") -> int | None:
        """The asyncio version of `cursor`."""
        check_consumer(consumer)
        return await self._host.aquery(NAME, lambda tables, _: read_cursor(tables, consumer), consistency=consistency)

    @offered(right="change", workers=True, is_brief=True)
    @draws_one_id
    @steps.stepwise
    async def advance(self, consumer: str, position: int) -> None:
        """Record that `consumer` has handled everything up to `position`. Subscriptions do this automatically.

        This never moves the consumer's position backward; use `seek` for that.
        """
        check_consumer(consumer)
        check_position(position)
        await steps.propose(self._host, NAME, ["advance", consumer, position])

    aadvance = to_async(advance)

    @offered(right="change", workers=True, is_brief=True)
    @draws_one_id
    @steps.stepwise
    async def seek(self, consumer: str, position: int) -> None:
        """Move the stored position of `consumer` forward or backward, so that it next resumes after `position`."""
        check_consumer(consumer)
        check_position(position)
        await steps.propose(self._host, NAME, ["seek", consumer, position])

    aseek = to_async(seek)

    @offered(right="change", workers=True, is_brief=True)
    @draws_one_id
    @steps.stepwise
    async def forget(self, consumer: str) -> bool:
        """Delete the stored position of `consumer`. Return True if it had one, False if it was unknown."""
        check_consumer(consumer)
        return bool(await steps.propose(self._host, NAME, ["forget", consumer]))

    aforget = to_async(forget)

    @offered(right="read", workers=True)
    def last(self, *, consistency: Consistency = "local") -> int:
        """Return the position of the newest notification, or 0 if there has been none."""
        return self._host.query(NAME, lambda tables, _: read_last(tables), consistency=consistency)

    alast = to_async(last)

    def _cursor(self, consumer: str | None, since: int | None, batch: int) -> Cursor[Notification]:
        if batch < 1:
            raise Rejected(f"batch={batch} is invalid", subject="batch", remedy="give 1 or more")
        if since is not None:
            check_position(since)
        if consumer is not None:
            check_consumer(consumer)

        async def begin(query: MachineQuery) -> int:
            if consumer is not None:
                name = consumer
                place = await query(lambda tables, _: read_cursor(tables, name), consistency="linearizable")
                if place is not None:
                    return place
            return await query(lambda tables, _: read_dropped(tables)) if since is None else since

        items = LateStartCursor(
            StreamCursor(self._host, NAME, begin, _confirm, _read), lambda _: not self._backend.is_closed
        )
        if consumer is None:
            return items
        advance = partial(self.advance, consumer)
        aadvance = partial(self.aadvance, consumer)
        return ConsumerCursor(items, attrgetter("position"), advance, aadvance, batch)


async def _confirm(query: MachineQuery, position: int) -> None:
    async def newest(consistency: Consistency) -> int:
        return await query(lambda tables, _: read_last(tables), consistency=consistency)

    if position > await newest("local") and position > (last := await newest("linearizable")):
        raise Rejected(f"there is no position {position} yet", subject="position", remedy=f"the newest is {last}")


def _read_kept(after: int, tables: ReadTables, time: int) -> NotificationPage:
    """Return the next page of a listing, which skips the notifications that were dropped."""
    page = read_page(tables, time, max(after, read_dropped(tables)), _LIST_PAGE)
    assert page is not None, "the page starts after the dropped notifications"
    return page


async def _read(query: MachineQuery, after: int, limit: int) -> NotificationPage:
    page = await query(partial(read_page, after=after, limit=limit))
    if page is None:
        raise FellBehind(
            f"notifications after position {after} were dropped because the stream was full",
            subject="notifications",
            remedy="seek to the position at which to continue",
        )
    return page
