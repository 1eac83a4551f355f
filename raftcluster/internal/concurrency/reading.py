"""A cached value that is read from the node on demand and shared by all clients."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from raftcluster.internal.concurrency.threads import run_on_thread

_ERROR_SECONDS: Final = 1.0
"""Maximum time that an error is cached, because the next read may succeed."""


class Reading[T]:
    """Runs `read` on a thread, never concurrently with itself, and caches its result for `lifetime` seconds.

    Only the tasks of one event loop may use it.
    """

    def __init__(self, read: Callable[[], T], lifetime: float) -> None:
        self._read = read
        self._lifetime = lifetime
        self._result: Future[T] | None = None
        self._expires = 0.0

    async def get(self) -> T:
        """Return the result of `read`, or raise its error. Canceling one task does not affect the others."""
        if self._result is None or (self._result.done() and time.monotonic() >= self._expires):
            self._result = run_on_thread("raftcluster-reading", self._run)
        return await asyncio.wrap_future(self._result)

    def _run(self) -> T:
        try:
            value = self._read()
        except Exception:
            self._expires = time.monotonic() + min(self._lifetime, _ERROR_SECONDS)
            raise
        self._expires = time.monotonic() + self._lifetime
        return value
