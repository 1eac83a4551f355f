"""Ready-made objects that hold values by key. They use only what `raftcluster.objects` exports.

Their commands are replicated, so none of them ever changes: something new is a new command.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, Final, Generic, TypeVar, overload

from raftcluster.objects.methods import command
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import Bound, NoSuchKey, Table

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

_CLEARED_ROWS: Final = 1_000
"""By one command, while all others wait."""


class _Container(Replicated, Generic[K, V]):
    table: Table[K, V] = Table()
    """Its rows: for `watch`, for reads from asyncio, and for further commands of a subclass."""

    def clear(self) -> None:
        """Remove everything. Beyond 1,000 rows that takes several commands, and others may be applied between them."""
        while self._clear_some():
            pass

    @command
    def _clear_some(self) -> bool:
        keys = list(islice(self.table, _CLEARED_ROWS))
        for key in keys:
            self.table.delete(key)
        return len(keys) == _CLEARED_ROWS

    def __contains__(self, key: K) -> bool:
        return key in self.table

    def __len__(self) -> int:
        return len(self.table)

    def __iter__(self) -> Iterator[K]:
        return iter(self.table)


class Dict(_Container[K, V]):
    """A dict with sorted keys, whose entries may expire. It has `[]`, `del`, `in`, `len` and iteration.

    class Users(Dict[str, User], name="users"): ...
    """

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: T) -> V | T: ...
    def get(self, key: K, default: Any = None) -> Any:
        """The value of `key`, or `default`."""
        return self.table.get(key, default)

    def items(self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None) -> Iterator[tuple[K, V]]:
        """Keys and values: see `BoundTable.items`."""
        return self.table.items(prefix, start=start, stop=stop)

    def keys(self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None) -> Iterator[K]:
        """The keys of `items`."""
        return self.table.keys(prefix, start=start, stop=stop)

    def values(self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None) -> Iterator[V]:
        """The values of `items`."""
        return self.table.values(prefix, start=start, stop=stop)

    @command
    def set(self, key: K, value: V, ttl: float | None = None) -> None:
        """Write the entry; with `ttl` it expires after so many seconds."""
        self.table.set(key, value, ttl=ttl)

    @command
    def update(self, entries: Mapping[K, V], ttl: float | None = None) -> None:
        """Write all of these entries at once."""
        for key, value in entries.items():
            self.table.set(key, value, ttl=ttl)

    @command
    def setdefault(self, key: K, value: V, ttl: float | None = None) -> V:
        """Write the entry unless there is one. Returns the value that it has now."""
        if key not in self.table:
            self.table.set(key, value, ttl=ttl)
        return self.table.get(key, value)

    @command
    def compare_and_set(self, key: K, expected: V | None, value: V, ttl: float | None = None) -> bool:
        """Write the entry if `get(key)` is `expected`. Returns whether it was."""
        is_expected = self.table.get(key) == expected
        if is_expected:
            self.table.set(key, value, ttl=ttl)
        return is_expected

    @command
    def delete(self, key: K) -> bool:
        """Remove the entry. Returns False if there was none."""
        return self.table.delete(key)

    @command
    def pop(self, key: K, default: V | None = None) -> V | None:
        """Remove the entry, and return its value, or `default`."""
        value = self.table.get(key, default)
        self.table.delete(key)
        return value

    def __getitem__(self, key: K) -> V:
        return self.table[key]

    def __setitem__(self, key: K, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: K) -> None:
        if not self.delete(key):
            raise NoSuchKey(f"{self.name} has no key {key!a:.100}", subject=self.name)


class Set(_Container[K, None]):
    """A sorted set of texts, numbers or tuples of these, which may expire. It has `in`, `len` and iteration.

    class Blocked(Set[str], name="blocked"): ...
    """

    @command
    def add(self, item: K, ttl: float | None = None) -> bool:
        """Add the item; with `ttl` it expires after so many seconds from now. Returns False if it was there."""
        is_new = item not in self.table
        self.table.set(item, None, ttl=ttl)
        return is_new

    @command
    def discard(self, item: K) -> bool:
        """Remove the item. Returns False if it was not there."""
        return self.table.delete(item)


class Counter(_Container[str, int]):
    """A number that begins at 0, or one for each key. It has `in`, `len` and iteration over its keys.

    class Visits(Counter, name="visits"): ...
    """

    def get(self, key: str = "") -> int:
        """The number."""
        return self.table.get(key, 0)

    @command
    def add(self, amount: int = 1, key: str = "") -> int:
        """Add `amount`, which may be negative. Returns the new number."""
        number = self.table.get(key, 0) + amount
        self.table.set(key, number)
        return number

    @command
    def reset(self, key: str = "") -> int:
        """Begin at 0 again. Returns the number before."""
        number = self.table.get(key, 0)
        self.table.delete(key)
        return number
