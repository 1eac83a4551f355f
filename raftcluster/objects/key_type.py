"""Validation of a table's keys against their declared type, and their conversion to and from bytes (see `keys`).

Strings, numbers and tuples of these need no declaration. Every other type does: an untyped table rejects such a key,
and must keep doing so, because a stored command has to produce the same result whenever it is applied.

An enum member is stored as a number or a string if Python compares it as one. A flag is stored as its numeric value,
and any other member as its name.

This module is pure: it uses no clock and does no input or output.
"""

import enum
import re
from collections.abc import Iterable, Iterator
from datetime import date, datetime
from typing import Any, Final
from uuid import UUID

from raftcluster.objects.encoding import ANY, Encoding, Mismatch
from raftcluster.objects.keys import END, decode_key, encode_basic_key, encode_key, end_of_prefix

_BASIC_WORDS: Final = frozenset({"Any", "str", "int", "float", "tuple"})
"""The type names that may occur in the `Encoding.text` of a basic key type. See `BasicKeys`."""
_NUMBERS: Final = ("int", "float")
_REMEDY: Final = "use str, int, float, bytes, UUID, datetime, date, an enum, or a tuple of these"


class BasicKeys:
    """Codec for keys that are strings, numbers, or tuples of these. Other keys raise `Mismatch`."""

    def __init__(self, encoding: Encoding) -> None:
        self.encoding = encoding
        """The declared key type. The catalog stores and compares its `text`."""

    def encode(self, key: object) -> bytes:
        """Encode a complete key."""
        if self.encoding is not ANY:
            self.encoding.encode(key)  # Only validates the type.
        return encode_basic_key(key)

    def encode_bound(self, bound: object) -> bytes:
        """Encode a range bound: a key, or the leading items of one."""
        return encode_basic_key(bound)

    def range_of(self, prefix: object) -> tuple[bytes, bytes]:
        """Return the half-open range of encoded keys that have this prefix."""
        first = self.encode_bound(prefix)
        return first, first + END

    def decode(self, encoded: bytes) -> Any:
        """Decode the output of `encode`."""
        return decode_key(encoded)


class DeclaredKeys(BasicKeys):
    """Codec for keys that contain bytes, a UUID, a datetime, a date or an enum.

    Range bounds must also have the declared types.
    """

    def __init__(self, encoding: Encoding) -> None:
        """Create the codec. Raise `Mismatch` if the type is not valid for keys."""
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
        self.encoding.encode(key)  # Only validates the type.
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
        return first, first + b"\0"  # Such a key has no parts, so as a prefix it matches only itself.

    def decode(self, encoded: bytes) -> Any:
        key = decode_key(encoded)
        if not self._is_tuple:
            return self._restored_item(0, key)
        return tuple(self._restored_item(position, each) for position, each in self._with_positions(key))

    def _restored_item(self, position: int, stored: Any) -> object:
        """Invert `_stored_item` for the item at `position`."""
        item = self._items[position]
        if not _has_members(item):
            return item.decode(stored) if _is_enum(item) else stored
        if stored not in self._members[position]:
            raise Mismatch(f"a member that {item.kind.__name__} lacks")
        return self._members[position][stored]

    def _with_positions(self, key: Iterable[Any]) -> Iterator[tuple[int, Any]]:
        """Pair each item of a tuple key with the index of its type in `_items`."""
        return ((0, each) for each in key) if self._has_any_length else enumerate(key)


def keys_of(encoding: Encoding) -> BasicKeys:
    """Return the codec for keys of this type. Raise `Mismatch` if the type is not valid for keys."""
    return BasicKeys(encoding) if is_basic(encoding.text) else DeclaredKeys(encoding)


def is_basic(text: str) -> bool:
    """Return whether keys of the type described by `text` are also valid in a table without a key type."""
    return set(re.findall(r"\w+", text)) <= _BASIC_WORDS


def _is_enum(item: Encoding) -> bool:
    return isinstance(item.kind, enum.EnumType)


def _has_members(item: Encoding) -> bool:
    """Return whether `item` encodes an ordinary enum, as opposed to a flag enum whose members can be combined."""
    return _is_enum(item) and not issubclass(item.kind, enum.Flag)


def _members_of(item: Encoding) -> dict[object, enum.Enum]:
    """Return an enum's members by their stored values, or an empty dict for other types."""
    return {_stored_item(item, each): each for each in item.kind} if _has_members(item) else {}


def _with_stored_values(item: Encoding) -> Encoding:
    """Return `item`, with each member's stored value added to its `text` if it encodes an enum other than a flag.

    A class that renumbers the members then has a different signature in the catalog, and is rejected before it can
    misread a key.
    """
    if not _has_members(item):
        return item
    members = [f"{name}={_stored_item(item, each)!a}" for name, each in sorted(item.kind.__members__.items())]
    return item._replace(text=f"enum({', '.join(members)})")


def _can_be_item(item: Encoding) -> bool:
    return item.text in ("str", "bytes", *_NUMBERS) or item.kind in (UUID, datetime, date) or _is_enum(item)


def _stored_item(item: Encoding, value: Any) -> object:
    """Convert a value of this type to the input for `encode_key`. Raise `Mismatch` for any other type."""
    if item.text in _NUMBERS and isinstance(value, int | float):
        return value  # Any number may be a bound, such as infinity.
    plain = item.encode(value)
    if item.kind is None:
        return plain
    if not _is_enum(item):
        return value
    if isinstance(value, enum.Flag):
        return value.value
    # A member's `value` can be anything, so use the number or string by which Python compares the member.
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    return str.__str__(value) if isinstance(value, str) else value.name
