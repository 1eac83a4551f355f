"""A ready-made rate limiter. Its commands are replicated, so a released command must never change."""

from __future__ import annotations

import math
from collections import Counter
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.machines.confinement import has_consistent_results, has_safe_defaults
from raftcluster.objects.methods import command, read
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import Table

_BUCKETS: Final = 60
"""Number of buckets per window. All counts in a bucket expire together."""
_WINDOWS: Final = 8
"""Number of windows per key. A caller that needs more varies its `seconds`, so the counts are then merged."""
_SHARED: Final = 0.0
"""Stands for the `seconds` of counts that were merged, or taken under 1.0. They apply to every window of their key."""
_Windows = dict[float, dict[float, int]]
"""The counts of a key's buckets, by the `seconds` of their window and then by their time of expiry."""


class RateExceeded(Rejected):
    """Raised by `RateLimit.take` if the count would exceed the limit. Nothing was counted."""

    code = "rate-exceeded"
    _is_limit = True


class RateLimit(Replicated):
    """A replicated rate limiter with a sliding window for each key.

        class Recipients(RateLimit, name="recipients"): ...

    Across all nodes, no more than `limit` units are taken in any span of `seconds`. A unit counts against the limit for
    `seconds`, plus up to a sixtieth of that. A key uses no storage once all its counts have expired.

    A key has a separate window for each value of `seconds`. A ninth value merges their counts, so a limit whose
    `seconds` varies is exceeded by at most seven calls. Take two limits in one command, so that neither counts if the
    other is exceeded:

        class Messages(RateLimit, name="messages"):
            @command
            def send(self, user: str) -> None:
                self.take(user, limit=5, seconds=60)
                self.take(user, limit=100, seconds=3600)
    """

    errors = (RateExceeded,)
    _windows = Table(list[tuple[float, int]], key=str)
    """The sorted buckets of each key, as (cluster time of expiry, count).

    The shared buckets come first. Each other window follows after a header of (-seconds, 0).
    """

    @command
    def take(self, key: str, count: int = 1, *, limit: int, seconds: float) -> int:
        """Take `count` units from the allowance of `key`, if that many are left.

        Args:
            key: What the limit applies to, such as a user name. Calls with the same key and `seconds` share their
                counts, even if their `limit` differs.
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
        windows = self.__windows_of(key)
        own = seconds if has_safe_defaults() else _SHARED
        if has_consistent_results() and own not in windows and len(windows) >= _WINDOWS:
            windows = {_SHARED: dict(sum(map(Counter, windows.values()), Counter[float]()))}
        bucket_seconds = seconds / _BUCKETS
        left = limit - _used(windows, own) - count
        if left < 0:
            raise RateExceeded(f"{key} has a limit of {limit} in {seconds:g} s", subject=key, remedy="try again later")
        if count:
            expiry = (self.now // bucket_seconds + _BUCKETS + 1) * bucket_seconds
            window = windows.setdefault(own, {})
            window[expiry] = window.get(expiry, 0) + count
            self._windows.set(key, _row_of(windows), expires=max(map(max, windows.values())))
        return left

    @read
    def used(self, key: str, seconds: float | None = None) -> int:
        """Return the number of units that `key` has taken within its window of `seconds`, or else its fullest one."""
        windows = self.__windows_of(key)
        if seconds is None:
            return max((_used(windows, each) for each in windows), default=0)
        return _used(windows, seconds)

    @command
    def reset(self, key: str) -> None:
        """Reset the usage of `key` to zero, in all its windows."""
        self._windows.delete(key)

    def __windows_of(self, key: str) -> _Windows:
        """Return the key's unexpired buckets. A window without any is omitted."""
        now = self.now
        windows: _Windows = {}
        seconds = _SHARED
        for expiry, count in self._windows.get(key, ()):
            if expiry < 0:
                seconds = -expiry
            elif expiry > now:
                windows.setdefault(seconds, {})[expiry] = count
        return windows


def _used(windows: _Windows, seconds: float) -> int:
    return sum(sum(windows.get(each, {}).values()) for each in {_SHARED, seconds})


def _row_of(windows: _Windows) -> list[tuple[float, int]]:
    row: list[tuple[float, int]] = []
    for seconds in sorted(windows):
        if seconds != _SHARED:
            row.append((-seconds, 0))
        row += sorted(windows[seconds].items())
    return row
