"""A ready-made rate limiter. Its commands are replicated, so a released command must never change."""

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.machines.confinement import has_consistent_results, has_safe_defaults, has_strict_guarantees
from raftcluster.objects.merge_decorators import merges
from raftcluster.objects.methods import command, read
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import Table

_BUCKETS: Final = 60
"""Number of buckets per window. All counts in a bucket expire together."""
_WINDOWS: Final = 8
"""Number of windows per key beyond which release 3.0 merges their counts."""
_SHARED: Final = 0.0
"""Stands for the `seconds` of counts that 3.0 has merged, or 1.0 has taken. They apply to every window of their key."""
_TIME_STEP: Final = 0.001
"""The resolution of cluster time in seconds. The counts of a shorter window would expire at once."""


@dataclass(slots=True)
class _Window:
    """What a key has taken with one value of `seconds`."""

    limit: int = 0
    """The limit of the latest call that took something, or 0 if other windows cannot be recognized by it."""
    buckets: dict[float, int] = field(default_factory=dict)
    """The counts by their time of expiry."""


_Windows = dict[float, _Window]
"""The windows of a key, by their `seconds`."""


class RateExceeded(Rejected):
    """Raised by `RateLimit.take` if the count would exceed the limit. Nothing was counted."""

    code = "rate-exceeded"
    _is_limit = True


class RateLimit(Replicated):
    """A replicated rate limiter with a sliding window for each key.

        class Recipients(RateLimit, name="recipients"): ...

    Across all nodes, a call succeeds only if its units and those that still count are within its `limit`. A unit counts
    for the `seconds` with which it was taken, plus about a sixtieth of that. A key uses no storage once all its counts
    have expired.

    `limit` and `seconds` may vary from call to call, as with the seconds until midnight. A key can also have separate
    limits, such as one per minute and one per hour: two windows are counted separately if one is at least twice as long
    as the other, and their latest calls have stated different limits. Take both in one command, so that neither counts
    if the other is exceeded. Their limits may then also be equal:

        class Messages(RateLimit, name="messages"):
            @command
            def send(self, user: str) -> None:
                self.take(user, limit=5, seconds=60)
                self.take(user, limit=100, seconds=3600)
    """

    errors = (RateExceeded,)
    _windows = Table(list[tuple[float, int]], key=str)
    """The sorted buckets of each key, as (cluster time of expiry, count).

    The shared buckets come first. Each other window follows after a header of (-seconds, limit).
    """

    @command
    def take(self, key: str, count: int = 1, *, limit: int, seconds: float) -> int:
        """Take `count` units from the allowance of `key`, if that many are left.

        Args:
            key: What the limit applies to, such as a user name.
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
        if has_strict_guarantees():
            length = max(seconds, _TIME_STEP)
            own = step = _own_window(windows, length)
            stated = 0 if self.__is_further_limit(key, own, limit) else limit
        else:
            length = step = seconds
            own = seconds if has_safe_defaults() else _SHARED
            stated = 0
            if has_consistent_results() and own not in windows and len(windows) >= _WINDOWS:
                merged = sum((Counter(each.buckets) for each in windows.values()), Counter[float]())
                windows = {_SHARED: _Window(buckets=dict(merged))}
        bucket_seconds = step / _BUCKETS
        left = limit - _used(windows, own, stated) - count
        if left < 0:
            raise RateExceeded(f"{key} has a limit of {limit} in {seconds:g} s", subject=key, remedy="try again later")
        if count:
            # The buckets keep the window's grid, so that calls with nearly the same `seconds` share them.
            expiry = ((self.now + (length - step)) // bucket_seconds + _BUCKETS + 1) * bucket_seconds
            window = windows.setdefault(own, _Window())
            window.limit = stated
            window.buckets[expiry] = window.buckets.get(expiry, 0) + count
            self.__store(key, windows)
        return left

    @read
    def used(self, key: str, seconds: float | None = None) -> int:
        """Return the number of units that `key` has taken within its window of `seconds`, or else its fullest one."""
        windows = self.__windows_of(key)
        if seconds is None:
            return max((_used(windows, own, window.limit) for own, window in windows.items()), default=0)
        own = _own_window(windows, seconds) if has_strict_guarantees() else seconds
        return _used(windows, own, windows.get(own, _Window()).limit)

    @command
    def reset(self, key: str) -> None:
        """Reset the usage of `key` to zero, in all its windows."""
        self._windows.delete(key)

    def __is_further_limit(self, key: str, own: float, limit: int) -> bool:
        """Return whether this command has already taken from another window of the key, with the same limit.

        The two calls then take the same units, and the equal limits are a coincidence.
        """
        first_windows = vars(self).setdefault("_RateLimit__first_windows", {})  # Each command gets a new `self`.
        return bool(first_windows.setdefault((key, limit), own) != own)

    @merges(_windows)
    def __merge(self, key: str, row: list[tuple[float, int]], known: list[tuple[float, int]] | None) -> None:
        """Add the units that a joining host has taken in its former cluster."""
        windows = self.__windows_of(key)
        counted = _windows_in(known or (), self.now)
        for seconds, theirs in _windows_in(row, self.now).items():
            if added := Counter(theirs.buckets) - Counter(counted.get(seconds, _Window()).buckets):
                window = windows.setdefault(seconds, _Window(theirs.limit))
                window.buckets = dict(Counter(window.buckets) + added)
        if windows:
            self.__store(key, windows)

    def __windows_of(self, key: str) -> _Windows:
        return _windows_in(self._windows.get(key, ()), self.now)

    def __store(self, key: str, windows: _Windows) -> None:
        self._windows.set(key, _row_of(windows), expires=max(max(each.buckets) for each in windows.values()))


def _windows_in(row: Iterable[tuple[float, int]], now: float) -> _Windows:
    """Return the unexpired buckets of a row. A window without any is omitted."""
    windows: _Windows = {}
    seconds, limit = _SHARED, 0
    for expiry, count in row:
        if expiry < 0:
            seconds, limit = -expiry, count
        elif expiry > now:
            if seconds not in windows:
                windows[seconds] = _Window(limit)
            windows[seconds].buckets[expiry] = count
    return windows


def _own_window(windows: _Windows, seconds: float) -> float:
    """Return the window in which a call stores its units. Near lengths share one, which keeps the row short."""
    if seconds in windows:
        return seconds
    return next((each for each in windows if math.isclose(each, seconds, rel_tol=1 / _BUCKETS)), seconds)


def _used(windows: _Windows, own: float, limit: int) -> int:
    """Return the units that count against a call of the window `own`."""
    used = 0
    for seconds, window in windows.items():
        # With a factor of two, a window that ends at a fixed time sees all calls of its last `seconds`.
        is_same_limit = own / 2 < seconds < own * 2 or 0 < limit == window.limit
        if seconds in (own, _SHARED) or (is_same_limit and has_strict_guarantees()):
            used += sum(window.buckets.values())
    return used


def _row_of(windows: _Windows) -> list[tuple[float, int]]:
    row: list[tuple[float, int]] = []
    for seconds in sorted(windows):
        if seconds != _SHARED:
            row.append((-seconds, windows[seconds].limit))
        row += sorted(windows[seconds].buckets.items())
    return row
