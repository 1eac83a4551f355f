"""Checks the keys of one table against their declared type, and converts them to the bytes of `keys` and back.

Texts, numbers and tuples of these need no declaration. Every other type does: release 0.2 rejects such a key in a table
without a type, and all nodes must give a command the same result.

A member of an enum is stored as the number or text that it is, if Python compares it as one. A flag is stored as its
number, and any other member as its name.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable, Iterator
from datetime import date, datetime
from typing import Any, Final
from uuid import UUID

from raftcluster.objects.encoding import ANY, Encoding, Mismatch
from raftcluster.objects.keys import END, decode_key, encode_basic_key, encode_key, end_of_prefix

_BASIC_WORDS: Final = frozenset({"Any", "str", "int", "float", "tuple"})
"""Only these words occur in the text of a type whose keys are texts, numbers, or tuples of these."""
_NUMBERS: Final = ("int", "float")
_REMEDY: Final = "use str, int, float, bytes, UUID, datetime, date, an enum, or a tuple of these"


class BasicKeys:
    """Keys that are texts, numbers, or tuples of these. The methods raise `Mismatch` for any other."""

    def __init__(self, encoding: Encoding) -> None:
        self.encoding = encoding
        """The declared type. The catalog stores and compares its text."""

    def encode(self, key: object) -> bytes:
        """Return the bytes of a whole key."""
        if self.encoding is not ANY:
            self.encoding.encode(key)  # This only checks the type.
        return encode_basic_key(key)

    def encode_bound(self, bound: object) -> bytes:
        """Return the bytes of a key, or of the first items of one."""
        return encode_basic_key(bound)

    def range_of(self, prefix: object) -> tuple[bytes, bytes]:
        """Return the bytes at which the keys with this prefix begin, and those before which they end."""
        first = self.encode_bound(prefix)
        return first, first + END

    def decode(self, encoded: bytes) -> Any:
        """Return the key that `encode` has encoded."""
        return decode_key(encoded)


class DeclaredKeys(BasicKeys):
    """Keys with bytes, a UUID, a datetime, a date or an enum. Their bounds must have the declared types, too."""

    def __init__(self, encoding: Encoding) -> None:
        """Raise `Mismatch` if a key cannot have this type."""
        self._has_any_length = encoding.form == "tuple"
        self._is_tuple = self._has_any_length or encoding.form == "fixed tuple"
        self._items = encoding.parts if self._is_tuple else (encoding,)
        if not all(map(_can_be_item, self._items)):
            raise Mismatch(f"a key cannot be {encoding.text}", _REMEDY)
        self._members = [_members_of(item) for item in self._items]
        items = tuple(map(_with_stored_values, self._items))
        if self._is_tuple:
            texts = [each.text for each in items] + ["..."] * self._has_any_length
            super().__init__(encoding._replace(text=f"tuple[{', '.join(texts)}]", parts=items))
        else:
            super().__init__(items[0])

    def encode(self, key: object) -> bytes:
        self.encoding.encode(key)  # This only checks the type.
        return self.encode_bound(key)

    def encode_bound(self, bound: object) -> bytes:
        if not self._is_tuple:
            return encode_key(_stored_item(self.encoding, bound))
        if not isinstance(bound, tuple | list):
            raise Mismatch(f"{type(bound).__name__} where a tuple is expected")
        if len(bound) > len(self._items) and not self._has_any_length:
            raise Mismatch(f"{len(bound)} items where {self.encoding.text} is expected")
        return encode_key([_stored_item(self._items[at], each) for at, each in self._with_positions(bound)])

    def range_of(self, prefix: object) -> tuple[bytes, bytes]:
        first = self.encode_bound(prefix)
        if self._is_tuple:
            return first, first + END
        if self.encoding.text == "bytes":
            return first, end_of_prefix(first)
        return first, first + b"\0"  # Such a key has no parts, so only it has itself as a prefix.

    def decode(self, encoded: bytes) -> Any:
        key = decode_key(encoded)
        if not self._is_tuple:
            return self._restored_item(0, key)
        return tuple(self._restored_item(position, each) for position, each in self._with_positions(key))

    def _restored_item(self, position: int, stored: Any) -> object:
        """Return the value for which `_stored_item` has returned `stored`."""
        item = self._items[position]
        if not _has_members(item):
            return item.decode(stored) if _is_enum(item) else stored
        if stored not in self._members[position]:
            raise Mismatch(f"a member that {item.kind.__name__} lacks")
        return self._members[position][stored]

    def _with_positions(self, key: Iterable[Any]) -> Iterator[tuple[int, Any]]:
        """Pair each item of a tuple with the position of its type."""
        return ((0, each) for each in key) if self._has_any_length else enumerate(key)


def keys_of(encoding: Encoding) -> BasicKeys:
    """Return the conversions for keys of this type. Raises `Mismatch` if a key cannot have it."""
    return BasicKeys(encoding) if is_basic(encoding.text) else DeclaredKeys(encoding)


def is_basic(text: str) -> bool:
    """Return whether the keys of the type with this text also fit a table without a type of keys."""
    return set(re.findall(r"\w+", text)) <= _BASIC_WORDS


def _is_enum(item: Encoding) -> bool:
    return isinstance(item.kind, enum.EnumType)


def _has_members(item: Encoding) -> bool:
    """Return whether this is an enum whose values are its members, and not combinations of flags."""
    return _is_enum(item) and not issubclass(item.kind, enum.Flag)


def _members_of(item: Encoding) -> dict[object, enum.Enum]:
    """Return an enum's members by what is stored for them. The result is empty for another type."""
    return {_stored_item(item, each): each for each in item.kind} if _has_members(item) else {}


def _with_stored_values(item: Encoding) -> Encoding:
    """Return the encoding with a text that also says what is stored for each member, if it is that of an enum.

    So a program that has renumbered the members differs in the catalog, and is refused before it misreads a key.
    """
    if not _has_members(item):
        return item
    members = [f"{name}={_stored_item(item, each)!a}" for name, each in sorted(item.kind.__members__.items())]
    return item._replace(text=f"enum({', '.join(members)})")


def _can_be_item(item: Encoding) -> bool:
    return item.text in ("str", "bytes", *_NUMBERS) or item.kind in (UUID, datetime, date) or _is_enum(item)


def _stored_item(item: Encoding, value: Any) -> object:
    """Return what `encode_key` gets for a value of this type. Raises `Mismatch` for a value of another type."""
    if item.text in _NUMBERS and isinstance(value, int | float):
        return value  # Any number may be a bound, such as infinity.
    plain = item.encode(value)
    if item.kind is None:
        return plain
    if not _is_enum(item):
        return value
    if isinstance(value, enum.Flag):
        return value.value
    # The `value` of a member can be anything, so this takes the number or text by which Python compares it.
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    return str.__str__(value) if isinstance(value, str) else value.name
