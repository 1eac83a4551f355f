"""Lets a stream be opened during an outage, by retrying its start while the reader waits for the first item.

This suits only a stream whose starting position does not depend on the moment. One that begins "now" would miss items.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raftcluster.errors import Unavailable
from raftcluster.internal.waiting.aio import Idle, PagedCursor
from raftcluster.internal.waiting.cursors import RETRY_SECONDS, TwinCursor


class LateStartCursor[T](PagedCursor):
    """A `TwinCursor` that retries the `begin` of another one in each `fetch`, until it succeeds."""

    def __init__(self, items: TwinCursor[T], may_retry: Callable[[Unavailable], bool]) -> None:
        """Wrap `items`. An error for which `may_retry` returns False propagates."""
        self._items = items
        self._may_retry = may_retry
        self._has_begun = False
        # If several tasks share the cursor, only one of them finds the starting position.
        self._beginning: asyncio.Lock | None = None

    def begin(self) -> None:
        """Make one attempt to find the starting position."""
        with self._attempt():
            self._items.begin()

    async def abegin(self) -> None:
        """The asyncio version of `begin`."""
        self._beginning = self._beginning or asyncio.Lock()
        async with self._beginning:
            if not self._has_begun:
                with self._attempt():
                    await self._items.abegin()

    def passed(self) -> None:
        """See `Cursor.passed`."""
        self._items.passed()

    def take(self) -> T | None:
        """See `Cursor.take`."""
        return self._items.take()

    def fetch(self) -> Idle | None:
        """See `Cursor.fetch`."""
        if not self._has_begun:
            self.begin()
        return self._items.fetch() if self._has_begun else Idle(RETRY_SECONDS)

    async def afetch(self) -> Idle | None:
        """The asyncio version of `fetch`."""
        if not self._has_begun:
            await self.abegin()
        if isinstance(self._items, PagedCursor):
            self._items.throttle = self.throttle
        return await self._items.afetch() if self._has_begun else Idle(RETRY_SECONDS)

    @contextmanager
    def _attempt(self) -> Iterator[None]:
        try:
            yield
        except Unavailable as error:
            if not self._may_retry(error):
                raise
        else:
            self._has_begun = True
