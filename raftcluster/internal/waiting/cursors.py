"""Cursors over the numbered items of a state machine, such as configuration changes and notifications.

A cursor holds a sequence number, not a queue: it reads the following items page by page, and is woken when there are
more. It therefore neither loses nor repeats items, however slow its reader is. A reader that falls behind the retained
items gets `FellBehind`.

Each step is written once, as a coroutine. An asyncio task awaits the coroutine. A thread runs the same coroutine with
blocking functions, so that it never suspends.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, Protocol

from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.error_classes import known_by_code
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.internal.waiting.aio import AwaitedCursor, Cursor, Idle, PagedCursor
from raftcluster.internal.waiting.wakes import as_coroutine, run_blocking
from raftcluster.machine import ReadTables

PAGE: Final = limits.WORKER_WINDOW  # Items read at a time. A worker is sent whole pages.
RETRY_SECONDS: Final = 0.2


@known_by_code
class FellBehind(Rejected):
    """Items that the reader has not seen yet are no longer retained, or belong to a former cluster of the node.

    A worker's change that names a revision or a position, and is still waiting when its host joins a cluster, raises
    this error too. If the revision is a condition, it raises `RevisionMismatch`.
    """

    code = "fell-behind"


class MachineQuery(Protocol):
    """Reads the tables of one state machine, as `Host.query` does."""

    async def __call__[T](self, read: Callable[[ReadTables, int], T], *, consistency: Consistency = "local") -> T: ...


class TwinCursor[T](Cursor[T], AwaitedCursor, Protocol):
    """A cursor with both blocking and async methods, so that threads and asyncio tasks can use it."""


class StreamCursor[T](PagedCursor):
    """A cursor over the numbered items of one of this node's state machines, for both threads and asyncio tasks."""

    def __init__(
        self,
        host: Host,
        machine: str,
        begin: Callable[[MachineQuery], Coroutine[Any, Any, int]],
        confirm: Callable[[MachineQuery, int], Awaitable[None]],
        read: Callable[[MachineQuery, int, int], Awaitable[tuple[Sequence[T], int]]],
    ) -> None:
        """Create a cursor from the functions that read the state machine. They must await nothing but their `query`.

        `begin(query)` returns the number after which to start. `confirm(query, number)` raises `Rejected` if the
        cluster has not reached that number, and `Unavailable` if that cannot be determined. `read(query, after, limit)`
        returns items and the number up to which they are complete, or raises `FellBehind`.
        """
        self._host = host
        self._machine = machine
        self._begin = begin
        self._confirm = confirm
        self._read = read
        self._reached = 0
        self._confirmed = False
        self._buffer: deque[T] = deque()

    def begin(self) -> None:
        """Find the starting position. See `Cursor.begin`."""
        self._reached = run_blocking(self._begin(self._query_blocking))

    async def abegin(self) -> None:
        """The asyncio version of `begin`."""
        self._reached = await self._begin(self._query_in_loop)

    def passed(self) -> None:
        """Do nothing: this cursor does not record the reader's progress."""

    def take(self) -> T | None:
        """Return the next buffered item, or None."""
        return self._buffer.popleft() if self._buffer else None

    def fetch(self) -> Idle | None:
        """Load the next page of items. See `Cursor.fetch`. Propagates errors from `confirm` and `read`."""
        return run_blocking(self._fetch(self._query_blocking))

    async def afetch(self) -> Idle | None:
        """The asyncio version of `fetch`. Propagates errors from `confirm` and `read`."""
        return await self._fetch(self._query_in_loop)

    async def _fetch(self, query: MachineQuery) -> Idle | None:
        if not self._confirmed:
            try:
                await self._confirm(query, self._reached)
            except Unavailable:
                return Idle(RETRY_SECONDS)
            self._confirmed = True
        before = self._reached
        async with self.throttle():
            items, reached = await self._read(query, before, PAGE)
        if self._reached != before:  # Another task that shares the cursor has already loaded these items.
            return None
        self._reached = reached
        self._buffer.extend(items)
        return None if reached > before else Idle()

    async def _query_blocking[R](
        self, read: Callable[[ReadTables, int], R], *, consistency: Consistency = "local"
    ) -> R:
        return self._host.query(self._machine, read, consistency=consistency)

    async def _query_in_loop[R](self, read: Callable[[ReadTables, int], R], *, consistency: Consistency = "local") -> R:
        return await self._host.aquery(self._machine, read, consistency=consistency)


class ConsumerCursor[T]:
    """A cursor for a consumer whose position in the stream is stored in the cluster. It wraps the cursor `items`.

    Asking for the next item acknowledges the previous one. After every `batch` items, and when there are no more to
    take, the position is committed before anything else is delivered. This bounds how many items are redelivered after
    a crash. Both threads and asyncio tasks can use the cursor.
    """

    def __init__(
        self,
        items: TwinCursor[T],
        position: Callable[[T], int],
        advance: Callable[[int], object],
        aadvance: Callable[[int], Awaitable[object]],
        batch: int,
    ) -> None:
        """Wrap the cursor `items`.

        `position(item)` returns an item's position. `advance(position)` commits the consumer's position, and `aadvance`
        is its asyncio version.
        """
        self._items = items
        self._position = position
        self._advance = advance
        self._aadvance = aadvance
        self._batch = batch
        self._delivered: int | None = None
        # Position of the last item that was handled.
        self._handled = 0
        # Number of items handled since the last commit.
        self._uncommitted = 0

    def begin(self) -> None:
        """Find the starting position. See `Cursor.begin`."""
        self._items.begin()

    async def abegin(self) -> None:
        """The asyncio version of `begin`."""
        await self._items.abegin()

    def passed(self) -> None:
        """Mark the last delivered item as handled."""
        if self._delivered is not None:
            self._handled = self._delivered
            self._delivered = None
            self._uncommitted += 1

    def take(self) -> T | None:
        """Return the next loaded item, or None if there is none or a commit is due."""
        item = None if self._uncommitted >= self._batch else self._items.take()
        if item is not None:
            self._delivered = self._position(item)
        return item

    def fetch(self) -> Idle | None:
        """Load more items, or commit the position if a commit is due. See `Cursor.fetch`."""
        return run_blocking(self._fetch(as_coroutine(self._items.fetch), as_coroutine(self._advance)))

    async def afetch(self) -> Idle | None:
        """The asyncio version of `fetch`."""
        return await self._fetch(self._items.afetch, self._aadvance)

    async def _fetch(
        self, fetch: Callable[[], Awaitable[Idle | None]], advance: Callable[[int], Awaitable[object]]
    ) -> Idle | None:
        if self._uncommitted < self._batch:
            idle = await fetch()
            if idle is None or not self._uncommitted:
                return idle
        handled = self._handled
        try:
            with outside_once():  # The number of commits depends on timing.
                await advance(handled)
        except Unavailable, OutcomeUnknown:
            return Idle(RETRY_SECONDS)
        if self._handled == handled:  # Otherwise another task that shares the cursor has handled more items.
            self._uncommitted = 0
        return None
