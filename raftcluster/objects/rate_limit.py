"""A ready-made rate limit. It uses only what `raftcluster.objects` exports, and its commands never change."""

from __future__ import annotations

import math
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.objects.methods import command, read
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import Table

_STEPS: Final = 60
"""Of a window: what was taken within one step leaves it together."""


class RateExceeded(Rejected):
    """`RateLimit.take` would pass the limit. Nothing was counted."""

    code = "rate-exceeded"


class RateLimit(Replicated):
    """A sliding window for each key: in no span of `seconds` is more than `limit` taken, at all nodes together.

        class Recipients(RateLimit, name="recipients"): ...

    What was taken counts for `seconds`, and for up to a sixtieth longer. A key without such a count takes no room.
    """

    errors = (RateExceeded,)
    _windows = Table(list[tuple[float, int]], key=str)
    """Key -> (cluster time until which it counts, count), by time."""

    @command
    def take(self, key: str, count: int = 1, *, limit: int, seconds: float) -> int:
        """Count for `key`, and return how many are left. Raises `RateExceeded` if fewer than `count` were left."""
        if count < 0 or not 0 < seconds < math.inf:
            remedy = "give a count of 0 or more, and more than 0 seconds"
            raise Rejected(f"a count of {count} in {seconds:g} seconds", subject=key, remedy=remedy)
        window, step = self._window(key), seconds / _STEPS
        left = limit - sum(window.values()) - count
        if left < 0:
            raise RateExceeded(f"{key} has a limit of {limit} in {seconds:g} s", subject=key, remedy="try again later")
        if count:
            end = (self.now // step + _STEPS + 1) * step
            window[end] = window.get(end, 0) + count
            self._windows.set(key, sorted(window.items()), expires=max(window))
        return left

    @read
    def used(self, key: str) -> int:
        """The sum of what counts for `key` now."""
        return sum(self._window(key).values())

    @command
    def reset(self, key: str) -> None:
        """Forget what `key` has taken."""
        self._windows.delete(key)

    def _window(self, key: str) -> dict[float, int]:
        now = self.now
        return {end: count for end, count in self._windows.get(key, ()) if end > now}
