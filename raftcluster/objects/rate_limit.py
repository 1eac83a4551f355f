"""A ready-made rate limiter. Its commands are replicated, so a released command must never change."""

from __future__ import annotations

import math
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.objects.methods import command, read
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import Table

_BUCKETS: Final = 60
"""Number of buckets per window. All counts in a bucket expire together."""


class RateExceeded(Rejected):
    """Raised by `RateLimit.take` if the count would exceed the limit. Nothing was counted."""

    code = "rate-exceeded"


class RateLimit(Replicated):
    """A replicated rate limiter with a sliding window for each key.

        class Recipients(RateLimit, name="recipients"): ...

    Across all nodes, no more than `limit` units are taken in any span of `seconds`. A unit counts against the limit for
    `seconds`, plus up to a sixtieth of that. A key uses no storage once all its counts have expired.

    There is one window per key, so always use a key with the same `seconds`. Two limits need two keys. Take both in
    one command, so that neither counts if the other is exceeded:

        class Messages(RateLimit, name="messages"):
            @command
            def send(self, user: str) -> None:
                self.take(f"minute/{user}", limit=5, seconds=60)
                self.take(f"hour/{user}", limit=100, seconds=3600)
    """

    errors = (RateExceeded,)
    _windows = Table(list[tuple[float, int]], key=str)
    """The sorted buckets of each key, as (cluster time of expiry, count)."""

    @command
    def take(self, key: str, count: int = 1, *, limit: int, seconds: float) -> int:
        """Take `count` units from the allowance of `key`, if that many are left.

        Args:
            key: What the limit applies to, such as a user name. There is one window per key: calls with the same key
                share their counts, even if their `limit` or `seconds` differ.
            count: Number of units to take. 0 only queries how many are left.
            limit: Maximum number of units that the key may take within one window.
            seconds: The length of the window.

        Returns:
            The number of units left afterward.

        Raises:
            RateExceeded: Fewer than `count` were left. Nothing was counted.
            Rejected: `count` is negative, or `seconds` is not a positive, finite number.
        """
        if count < 0 or not 0 < seconds < math.inf:
            remedy = "give a count of 0 or more, and more than 0 seconds"
            raise Rejected(f"a count of {count} in {seconds:g} seconds", subject=key, remedy=remedy)
        window = self._window(key)
        bucket_seconds = seconds / _BUCKETS
        left = limit - sum(window.values()) - count
        if left < 0:
            raise RateExceeded(f"{key} has a limit of {limit} in {seconds:g} s", subject=key, remedy="try again later")
        if count:
            expiry = (self.now // bucket_seconds + _BUCKETS + 1) * bucket_seconds
            window[expiry] = window.get(expiry, 0) + count
            self._windows.set(key, sorted(window.items()), expires=max(window))
        return left

    @read
    def used(self, key: str) -> int:
        """Return the number of units that `key` has taken within its current window."""
        return sum(self._window(key).values())

    @command
    def reset(self, key: str) -> None:
        """Reset the usage of `key` to zero."""
        self._windows.delete(key)

    def _window(self, key: str) -> dict[float, int]:
        """Return the counts of the key's unexpired buckets, by expiry time."""
        now = self.now
        return {expiry: count for expiry, count in self._windows.get(key, ()) if expiry > now}
