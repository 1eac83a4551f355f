"""Blocking and async iterators over the changes of a table."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Self

from raftcluster.codec import Value
from raftcluster.internal.closing import Closing
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration
from raftcluster.objects.table_type import TableType


@dataclass(frozen=True, slots=True)
class Change[K, V]:
    """One write to a table, as yielded by a watch."""

    number: int
    """Sequence number among the table's changes, the same on all nodes. `watch(since=number)` resumes after it."""
    key: K
    """The key of the row."""
    value: V | None
    """The new value, or None if the row was deleted."""
    is_deleted: bool
    """True if the row was deleted, or was removed after its expiry."""


class WatchedKeys:
    """Filter and decoder for a watch, which selects the changes of the keys with a given prefix.

    Filtering happens in the reader rather than in the node. That way a worker's stream always knows its position, and
    can resume from it after a node restart, no matter how long ago a key with the prefix last changed.
    """

    def __init__(self, table_type: TableType, prefix: object) -> None:
        self._type = table_type
        self._first, self._end = table_type.to_range(prefix, None, None)

    def decode(self, item: Value) -> Change[Any, Any] | None:
        """Decode a change read by a `ChangeCursor`. Return None if its key lacks the prefix."""
        stored_key = self._type.prefix + item["key"]
        if not self._first <= stored_key < self._end:
            return None
        is_deleted = item["row"] is None
        value = None if is_deleted else self._type.from_row(item["row"])
        return Change(item["number"], self._type.from_key(stored_key), value, is_deleted)


class Watch[K, V](Closing):
    """An iterator that yields each `Change` of a table, blocking until the next. Returned by `BoundTable.watch`.

    It stops when it is closed, when its `with` block exits, or when its node closes. A worker's watch resumes after a
    restart of the node.

    Once a table has been watched, the cluster retains its last 10,000 changes, up to 16 MiB. If the next change that
    the watch needs is no longer retained, the iteration raises `FellBehind`. In that case, open a new watch without
    `since`, and then read the whole table.
    """

    def __init__(self, watched: WatchedKeys, items: Iteration[Value]) -> None:
        self._watched = watched
        self._items = items

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change[K, V]:
        while True:
            if change := self._watched.decode(next(self._items)):
                return change

    def close(self) -> None:
        """Stop the iteration, even if it is blocked in another thread."""
        self._items.close()


class AsyncWatch[K, V]:
    """A `Watch` for `async with` and `async for`. Returned by `BoundTable.awatch`.

    It starts watching when its `async with` block is entered, or else on the first iteration.
    """

    def __init__(self, watched: WatchedKeys, begin: Callable[[], Awaitable[AsyncIteration[Value]]]) -> None:
        self._watched = watched
        self._begin = begin
        self._items: AsyncIteration[Value] | None = None
        self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[K, V]:
        items = await self._begin_once()
        while True:
            if change := self._watched.decode(await anext(items)):
                return change

    async def __aenter__(self) -> Self:
        await self._begin_once()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the iteration, even if it is waiting in another task."""
        self._is_closed = True
        if self._items is not None:
            self._items.close()

    async def _begin_once(self) -> AsyncIteration[Value]:
        """Start watching unless already started, and return the iterator over the encoded changes."""
        if self._items is None:
            self._items = await self._begin()
            if self._is_closed:
                self._items.close()
        return self._items
