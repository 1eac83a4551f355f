"""Ready-made objects that hold values by key: `Dict`, `Set` and `Counter`.

They are written like any user's class. Their commands are replicated, so a released one never changes: new behaviour
needs a new command, which is marked as `added`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final, Generic, TypeVar, overload

from raftcluster.codec import Value
from raftcluster.internal.arguments import invalid
from raftcluster.objects.methods import added, checked_by, command
from raftcluster.objects.replicated import Replicated
from raftcluster.objects.table import Bound, NoSuchKey, Table
from raftcluster.objects.twins import has_twin

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

_CLEARED_ROWS: Final = 1_000
"""One command removes at most this many rows, because all other calls wait while it runs."""


def _check_ttl(arguments: Mapping[str, Value]) -> None:
    """Raise `Rejected` for a `ttl` with which a write would not store its entry, but remove the one that is there."""
    ttl = arguments.get("ttl")
    if ttl is not None and not ttl > 0:  # This refuses NaN, too.
        raise invalid("ttl", ttl, "give more than 0 seconds, or None for an entry that never expires")


class _Container(Replicated, Generic[K, V]):
    """The base of the objects that consist of one table."""

    table: Table[K, V] = Table()
    """The object's rows. Use the table to watch them, and in the commands of a subclass."""

    @has_twin
    def clear(self) -> None:
        """Remove everything.

        One command removes up to 1,000 rows. A larger object needs several, and other commands may be applied between
        them.
        """
        while self._clear_some():
            pass

    async def aclear(self) -> None:
        """Do the same as `clear`, from asyncio."""
        while await self._clear_some.acall():
            pass

    async def acontains(self, key: K) -> bool:
        """Return whether `key` is in the object, from asyncio."""
        return await self.table.acontains(key)

    async def alen(self) -> int:
        """Return the number of keys, from asyncio."""
        return await self.table.alen()

    @command
    def _clear_some(self) -> bool:
        """Remove the first rows, and return whether there may be more."""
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

    def __reversed__(self) -> Iterator[K]:
        return reversed(self.table)

    def __aiter__(self) -> AsyncIterator[K]:
        return self.table.akeys()


class Dict(_Container[K, V]):
    """A replicated dict with sorted keys, whose entries may expire.

        class Users(Dict[str, User], name="users"): ...

    Reading or deleting a missing key with `[]` raises `NoSuchKey`. A method with the argument `ttl` writes entries that
    expire after this many seconds. Without `ttl` they never expire, even if the entries that they replace did. A
    handle refuses a `ttl` of 0 or less with `Rejected`.
    """

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: T) -> V | T: ...
    @has_twin
    def get(self, key: K, default: Any = None) -> Any:
        """Return the value of `key`, or `default` if there is no such entry."""
        return self.table.get(key, default)

    @has_twin
    def items(
        self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Iterate over the keys and values in the order of the keys. The arguments are those of `BoundTable.items`."""
        return self.table.items(prefix, start=start, stop=stop, reverse=reverse)

    @has_twin
    def keys(
        self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None, reverse: bool = False
    ) -> Iterator[K]:
        """Iterate over the keys in their order. The arguments are those of `BoundTable.items`."""
        return self.table.keys(prefix, start=start, stop=stop, reverse=reverse)

    @has_twin
    def values(
        self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None, reverse: bool = False
    ) -> Iterator[V]:
        """Iterate over the values in the order of their keys. The arguments are those of `BoundTable.items`."""
        return self.table.values(prefix, start=start, stop=stop, reverse=reverse)

    @overload
    async def aget(self, key: K) -> V | None: ...
    @overload
    async def aget(self, key: K, default: T) -> V | T: ...
    async def aget(self, key: K, default: Any = None) -> Any:
        """Do the same as `get`, from asyncio."""
        return await self.table.aget(key, default)

    def aitems(
        self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None, reverse: bool = False
    ) -> AsyncIterator[tuple[K, V]]:
        """Do the same as `items`, for `async for`."""
        return self.table.aitems(prefix, start=start, stop=stop, reverse=reverse)

    def akeys(
        self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None, reverse: bool = False
    ) -> AsyncIterator[K]:
        """Do the same as `keys`, for `async for`."""
        return self.table.akeys(prefix, start=start, stop=stop, reverse=reverse)

    def avalues(
        self, prefix: Bound = None, *, start: Bound = None, stop: Bound = None, reverse: bool = False
    ) -> AsyncIterator[V]:
        """Do the same as `values`, for `async for`."""
        return self.table.avalues(prefix, start=start, stop=stop, reverse=reverse)

    @checked_by(_check_ttl)
    @command
    def set(self, key: K, value: V, ttl: float | None = None) -> None:
        """Store `value` under `key`. With `ttl` the entry expires after this many seconds."""
        self.table.set(key, value, ttl=ttl)

    @checked_by(_check_ttl)
    @command
    def update(self, entries: Mapping[K, V], ttl: float | None = None) -> None:
        """Store all of `entries` in one command, so that either all are written or none."""
        for key, value in entries.items():
            self.table.set(key, value, ttl=ttl)

    @checked_by(_check_ttl)
    @command
    def setdefault(self, key: K, value: V, ttl: float | None = None) -> V:
        """Store `value` under `key`, unless the key has an entry already.

        Returns:
            The value that the key has now.

        Raises:
            Rejected: That value is larger than the 16 KiB that a command may return. Nothing was stored. For such
                a value use `compare_and_set(key, None, value)`, and then `get`.
        """
        if key not in self.table:
            self.table.set(key, value, ttl=ttl)
        return self.table.get(key, value)

    @checked_by(_check_ttl)
    @command
    def compare_and_set(self, key: K, expected: V | None, value: V, ttl: float | None = None) -> bool:
        """Store `value` under `key` if its present value equals `expected`. A missing entry counts as None.

        Returns:
            True if the value was stored.
        """
        is_expected = self.table.get(key) == expected
        if is_expected:
            self.table.set(key, value, ttl=ttl)
        return is_expected

    @command
    def delete(self, key: K) -> bool:
        """Remove the entry of `key`, and return whether there was one."""
        return self.table.delete(key)

    @command
    def pop(self, key: K, default: V | None = None) -> V | None:
        """Remove the entry of `key`.

        Returns:
            The entry's value, or `default` if there was no entry.

        Raises:
            Rejected: The value is larger than the 16 KiB that a command may return. The entry stays. For such a
                value use `get`, and then `delete`, which returns True to only one of several callers.
        """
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
    """A replicated sorted set, whose items may expire.

        class Blocked(Set[str], name="blocked"): ...

    The items may have any type that the keys of a `Table` may have.
    """

    @checked_by(_check_ttl)
    @command
    def add(self, item: K, ttl: float | None = None) -> bool:
        """Add the item.

        Args:
            ttl: The item expires after this many seconds, or never with None. This replaces an earlier expiry.

        Returns:
            True if the item is new, and False if it was in the set already.

        Raises:
            Rejected: `ttl` is 0 or less.
        """
        is_new = item not in self.table
        self.table.set(item, None, ttl=ttl)
        return is_new

    @command
    def discard(self, item: K) -> bool:
        """Remove the item, and return whether it was in the set."""
        return self.table.delete(item)

    @added
    @command
    def update(self, items: Iterable[K], ttl: float | None = None) -> None:
        """Add all of `items` in one command, so that either all are added or none. `ttl` is that of `add`."""
        _check_ttl({"ttl": ttl})
        for item in items:
            self.table.set(item, None, ttl=ttl)

    @added
    @command
    def remove(self, item: K) -> None:
        """Remove the item.

        Raises:
            NoSuchKey: The item is not in the set.
        """
        if not self.table.delete(item):
            raise NoSuchKey(f"{self.name} has no item {item!a:.100}", subject=self.name)

    @added
    @command
    def pop(self) -> K:
        """Remove the first item in the order of the set, and return it. No other caller gets the same item.

        Raises:
            NoSuchKey: The set is empty.
        """
        for item in self.table:
            self.table.delete(item)
            return item
        raise NoSuchKey(f"{self.name} is empty", subject=self.name)


class Counter(_Container[str, int]):
    """Replicated whole numbers, one for each key. Each begins at 0.

        class Visits(Counter, name="visits"): ...

    For a single number, leave the key out. `in`, `len` and iteration see the keys that were written and not reset.
    """

    @has_twin
    def get(self, key: str = "") -> int:
        """Return the number of `key`, which is 0 for an unknown key."""
        return self.table.get(key, 0)

    async def aget(self, key: str = "") -> int:
        """Do the same as `get`, from asyncio."""
        return await self.table.aget(key, 0)

    @command
    def add(self, amount: int = 1, key: str = "") -> int:
        """Add `amount`, which may be negative, to the number of `key`.

        Returns:
            The new number.

        Raises:
            Rejected: The new number would need more than 64 bits.
        """
        number = self.table.get(key, 0) + amount
        self.table.set(key, number)
        return number

    @added
    @command
    def set(self, number: int, key: str = "") -> int:
        """Make `number` the number of `key`, and return what it was before."""
        before = self.table.get(key, 0)
        self.table.set(key, number)
        return before

    @command
    def reset(self, key: str = "") -> int:
        """Set the number of `key` back to 0, and return what it was before."""
        number = self.table.get(key, 0)
        self.table.delete(key)
        return number
