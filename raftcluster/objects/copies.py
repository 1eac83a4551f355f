"""Makes a command fail if it changes a table's value, and does not store the change.

A value that a command reads is a copy of the row, and so is one that it has stored. `ValueCopies` notes the contents
of each, and compares them when the command returns. A copy needs no comparison once the command has stored that very
object again, or has written or deleted its row.

Storing the change instead would silently corrupt the data of a command that changes a value on trial, and then returns
without storing it.

This module is pure: it uses no clock and does no input or output.
"""

import dataclasses
from collections import abc, deque
from collections.abc import Callable, Iterable, Iterator
from itertools import takewhile
from operator import attrgetter
from typing import Any, Final

from raftcluster.codec import SCALARS
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.confinement import HOST_FAULTS
from raftcluster.objects.encoding import Encoding

WATCHED_BYTES: Final = 4 * MIB
"""Total size of the rows whose copies a command watches. Beyond it, the oldest unchanged copies are forgotten.

This bounds the memory of a command that reads many rows. Must be the same on all nodes.
"""

Freeze = Callable[[Any], Any]
"""A function that returns the present contents of a value, in a form that later changes of the value do not affect."""


def freezer_of(encoding: Encoding) -> Freeze | None:
    """Return the `Freeze` function for a type, or None if its values cannot be changed.

    Every function is equivalent to `_freeze`. Those for lists and dataclasses are several times as fast.
    """
    inner = [freezer_of(each) for each in (*encoding.parts, *(encoding.fields or {}).values())]
    record = encoding.record
    is_mutable = encoding.text == "Any" or encoding.form in ("list", "set", "dict")
    if not (is_mutable or any(inner) or (record is not None and not _is_frozen(record))):
        return None
    if encoding.form in ("list", "tuple"):
        (freeze_item,) = inner
        return tuple if freeze_item is None else lambda items: tuple(map(freeze_item, items))
    if dataclasses.is_dataclass(record) and inner:
        get_fields = attrgetter(*encoding.attributes)
        mutable = [(name, freeze) for name, freeze in zip(encoding.attributes, inner, strict=True) if freeze]
        if not mutable:
            return get_fields
        constant = [name for name, freeze in zip(encoding.attributes, inner, strict=True) if not freeze]
        get_constant = attrgetter("__class__", *constant)

        def freeze_record(value: Any) -> Any:
            contents = get_constant(value)
            for name, freeze in mutable:
                contents = (contents, freeze(getattr(value, name)))
            return contents

        return freeze_record
    return _freeze


def is_constant(value: object) -> bool:
    """Return whether `value` cannot be changed, and contains no set."""
    if isinstance(value, list | dict | set | frozenset | bytearray):
        return False
    if dataclasses.is_dataclass(value) and not _is_frozen(type(value)):
        return False
    return all(map(is_constant, _parts_of(value) or ()))


def _is_frozen(record: Any) -> bool:
    parameters = getattr(record, "__dataclass_params__", None)
    return issubclass(record, tuple) if parameters is None else bool(parameters.frozen)


def _parts_of(value: Any) -> Iterable[Any] | None:
    """Return the values within a container or a record, or None for any other value."""
    if isinstance(value, list | tuple | set | frozenset):
        return value
    if isinstance(value, abc.Mapping):
        return [*value.keys(), *value.values()]
    if hasattr(type(value), "__dataclass_fields__"):
        return [getattr(value, each.name) for each in dataclasses.fields(value)]
    return None


def _freeze(value: Any) -> Any:
    if isinstance(value, set | frozenset):
        return frozenset(value)
    parts = _parts_of(value)
    if parts is None:
        return value
    return tuple(parts if SCALARS.issuperset(map(type, parts)) else map(_freeze, parts))


def _mutable_ids(value: Any) -> Iterator[int]:
    """Yield the ids of the objects within `value`, including itself, that can be changed."""
    if isinstance(value, list | dict | set) or (dataclasses.is_dataclass(value) and not _is_frozen(type(value))):
        yield id(value)
    for part in _parts_of(value) or ():
        yield from _mutable_ids(part)


@dataclasses.dataclass(slots=True, eq=False)
class _Copy:
    """A value that a command has read from a row, or stored in one."""

    number: int
    """The position among the command's copies."""
    key: bytes
    """The stored key of the row."""
    size: int
    """The size of the row."""
    is_stored: bool
    value: Any
    freeze: Freeze
    contents: Any

    def has_changed(self) -> bool:
        try:
            return [self.freeze(self.value)] != [self.contents]  # Within a list, a NaN equals itself.
        except HOST_FAULTS:
            raise
        except Exception:  # noqa: BLE001 - The value does not have its type anymore.
            return True


class ValueCopies:
    """The mutable values that one command, including the methods that it calls, has read or stored."""

    __slots__ = ("_by_row", "_bytes", "_recent", "_watched", "count")

    def __init__(self) -> None:
        self.count = 0
        """The number of copies so far."""
        # The copies that must not change, by the id of their value. Holding the value keeps its id unique.
        self._watched: dict[int, _Copy] = {}
        # The same copies by row, and then by id, the newest last.
        self._by_row: dict[bytes, dict[int, _Copy]] = {}
        # The newest copies, whether they are still watched or not, and the total size of their rows.
        self._recent: deque[_Copy] = deque()
        self._bytes = 0

    def on_read(self, key: bytes, value: Any, freeze: Freeze, size: int) -> None:
        """Watch a value that was read from the row `key`, or that stands in for a missing row."""
        if id(value) not in self._watched:
            self._watch(key, value, freeze, size, is_stored=False)

    def on_write(self, key: bytes, value: Any, freeze: Freeze, size: int) -> None:
        """Watch a value that was stored, in place of the copy from which it came.

        A new object, as in `table[key] = sorted(items)`, is taken to come from the row's newest copy.
        """
        same = self._watched.get(id(value))
        if same is not None:
            self._forget(same)
        if (same is None or same.key != key) and (of_row := self._by_row.get(key)):
            self._forget(next(reversed(of_row.values())))
        self._watch(key, value, freeze, size, is_stored=True)

    def on_delete(self, key: bytes) -> None:
        """Forget the copies of a row that was deleted."""
        for identity in self._by_row.pop(key, ()):
            del self._watched[identity]

    def forget_since(self, count: int) -> None:
        """Forget all but the first `count` copies, because the method that made them has failed."""
        for copy in self._watched_since(count):
            self._forget(copy)

    def accept_since(self, count: int) -> None:
        """Accept the changes so far in all but the first `count` copies, because a read has made them."""
        copies = self._watched_since(count)
        self.forget_since(count)
        for copy in copies:
            self.on_read(copy.key, copy.value, copy.freeze, copy.size)

    def unstored_key(self) -> bytes | None:
        """Return the key of the first row whose copy has a change that was not stored, or None."""
        last_stored = None
        for copy in self._watched.values():
            if copy.has_changed():
                if not copy.is_stored:
                    return copy.key
                # A stored value may contain an object that the command has changed and stored since, as in
                # `log[n] = Entry(before=user); user.quota += 1; users[name] = user`.
                last_stored = last_stored or self._last_stored()
                if all(last_stored.get(each, 0) <= copy.number for each in _mutable_ids(copy.value)):
                    return copy.key
        return None

    def _last_stored(self) -> dict[int, int]:
        """Return, by the id of each mutable object that was stored, the number of the last copy that contains it."""
        return {each: copy.number for copy in self._recent if copy.is_stored for each in _mutable_ids(copy.value)}

    def _watched_since(self, count: int) -> list[_Copy]:
        return list(takewhile(lambda copy: copy.number > count, reversed(self._watched.values())))[::-1]

    def _watch(self, key: bytes, value: Any, freeze: Freeze, size: int, *, is_stored: bool) -> None:
        if type(value) in SCALARS:
            return
        try:
            contents = freeze(value)
        except TypeError, AttributeError:  # A default, or the result of an upgrade, may have another type.
            return
        if contents is value:  # It is immutable, and Python may share it, as it does the empty tuple.
            return
        self.count += 1
        copy = _Copy(self.count, key, size + len(key), is_stored, value, freeze, contents)
        self._watched[id(value)] = copy
        self._by_row.setdefault(key, {})[id(value)] = copy
        self._recent.append(copy)
        self._bytes += copy.size
        while self._bytes > WATCHED_BYTES:
            oldest = self._recent.popleft()
            self._bytes -= oldest.size
            if self._watched.get(id(oldest.value)) is oldest and not oldest.has_changed():
                self._forget(oldest)

    def _forget(self, copy: _Copy) -> None:
        del self._watched[id(copy.value)]
        of_row = self._by_row[copy.key]
        del of_row[id(copy.value)]
        if not of_row:
            del self._by_row[copy.key]
