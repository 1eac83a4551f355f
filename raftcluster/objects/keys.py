"""Order-preserving encoding of table keys as bytes.

    number   "n", the nearest float in 8 sortable bytes, and the distance to that float in 2 bytes
    string   "s" and its UTF-8; inside a tuple each 0x00 is followed by 0xff, and a lone 0x00 ends the string
    bytes    "b" and the bytes; inside a tuple they are escaped and terminated like a string
    UUID     "u" and its 16 bytes
    date     "d" and its ordinal day number in 4 bytes
    datetime "l" if naive or "z" if aware, and the microseconds since the year 1 in 8 bytes (in UTC if aware)
    tuple    "t" and its items

Ints and floats sort together. The distance distinguishes large ints that have the same nearest float.

This module is pure: it uses no clock and does no input or output.
"""

import math
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from struct import Struct
from typing import Any, Final
from uuid import UUID

from raftcluster.objects.encoding import Mismatch

END: Final = b"\xff"
"""Sentinel such that `prefix + END` sorts after all keys with that prefix.

This works because no item starts with 0xff, and UTF-8 never contains it. A plain bytes key may contain 0xff, so it
needs `end_of_prefix` instead.
"""

_FLOAT: Final = Struct(">d")
_NUMBER: Final = Struct(">QH")
_SMALL_NUMBER: Final = Struct(">cdH")
_LARGEST_EXACT_INT: Final = 1 << 53
_SIGN_BIT: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1
_LARGEST_INT: Final = (1 << 64) - 1
_DISTANCE_OFFSET: Final = 1 << 15
"""Bias added to an int's distance from its nearest float, so that it can be stored unsigned and still sort in order."""
_MICROSECOND: Final = timedelta(microseconds=1)
_FIRST_INSTANT: Final = datetime.min.replace(tzinfo=UTC)
_FIRST_WALL_TIME: Final = _FIRST_INSTANT.replace(tzinfo=None)
_ALL_TIME: Final = datetime.max.replace(tzinfo=UTC) - _FIRST_INSTANT
_ITEM: Final = re.compile(rb"n.{10}|[sb](?:[^\0]|\0\xff)*\0|u.{16}|d.{4}|[lz].{8}", re.DOTALL)


def encode_key(key: object) -> bytes:
    """Encode a key of any supported type as bytes. Raise `Mismatch` for other types."""
    return b"b" + key if isinstance(key, bytes) else _encode(key, _encode_item)


def encode_basic_key(key: object) -> bytes:
    """Like `encode_key`, but raise `Mismatch` for anything except a string, a number or a tuple of these."""
    return _encode(key, _encode_basic_item)


def decode_key(encoded: bytes) -> Any:
    """Decode the output of `encode_key`.

    An integral number whose magnitude fits in 64 bits is returned as an int, even if it was a float. A datetime with a
    time zone is returned in UTC.
    """
    if encoded.startswith(b"s"):
        return encoded[1:].decode()
    if encoded.startswith(b"b"):
        return encoded[1:]
    if encoded.startswith(b"t"):
        return tuple(map(_decode_item, _ITEM.findall(encoded, 1)))
    return _decode_item(encoded)


def end_of_prefix(encoded: bytes) -> bytes:
    """Return the smallest byte string that sorts after everything that starts with `encoded`."""
    kept = encoded.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


def _encode(key: object, encode_item: Callable[[object], bytes]) -> bytes:
    try:
        if isinstance(key, str):
            return b"s" + key.encode()
        if isinstance(key, tuple | list):
            return b"t" + b"".join(map(encode_item, key))
        return encode_item(key)
    except UnicodeEncodeError:
        raise Mismatch("a str with surrogates") from None


def _encode_item(item: object) -> bytes:
    """Encode an item of a tuple, or a whole key whose type has a fixed size."""
    if isinstance(item, bytes):
        return b"b" + _escape(item)
    if isinstance(item, UUID):
        return b"u" + item.bytes
    if isinstance(item, datetime):
        return _encode_datetime(item)
    if isinstance(item, date):
        return b"d" + item.toordinal().to_bytes(4)
    return _encode_basic_item(item)


def _encode_datetime(moment: datetime) -> bytes:
    if moment.utcoffset() is None:
        return b"l" + ((moment - _FIRST_WALL_TIME) // _MICROSECOND).to_bytes(8)
    elapsed = moment - _FIRST_INSTANT
    if not timedelta() <= elapsed <= _ALL_TIME:
        raise Mismatch("a datetime that in UTC is outside the years 1 to 9999")
    return b"z" + (elapsed // _MICROSECOND).to_bytes(8)


def _escape(content: bytes) -> bytes:
    return content.replace(b"\0", b"\0\xff") + b"\0"


def _unescape(escaped: bytes) -> bytes:
    return escaped[:-1].replace(b"\0\xff", b"\0")


def _encode_basic_item(item: object) -> bytes:
    """Encode a number, or a string inside a tuple."""
    if (type(item) is int or type(item) is float) and 0 <= item <= _LARGEST_EXACT_INT:
        # Fast path for ids and times. Negation flips the sign bit, and the distance is 0.
        return _SMALL_NUMBER.pack(b"n", -(item + 0.0), _DISTANCE_OFFSET)
    if isinstance(item, str):
        return b"s" + _escape(item.encode())
    if not isinstance(item, int | float):
        raise Mismatch(f"{type(item).__name__} where a text, a number or a tuple of these is expected")
    if abs(item) > _LARGEST_INT if isinstance(item, int) else math.isnan(item):
        raise Mismatch("NaN, or an int of more than 64 bits")
    nearest = float(item) + 0.0  # The addition turns -0.0 into 0.0.
    bits = int.from_bytes(_FLOAT.pack(nearest))
    # To make floats sort bytewise, flip all bits of a negative one, and only the sign bit of any other.
    sortable = bits ^ (_ALL_BITS if bits & _SIGN_BIT else _SIGN_BIT)
    distance = item - int(nearest) if isinstance(item, int) else 0
    return b"n" + _NUMBER.pack(sortable, _DISTANCE_OFFSET + distance)


def _decode_item(item: bytes) -> object:
    content = item[1:]
    match item[:1]:
        case b"n":
            return _decode_number(content)
        case b"s":
            return _unescape(content).decode()
        case b"b":
            return _unescape(content)
        case b"u":
            return UUID(bytes=content)
        case b"d":
            return date.fromordinal(int.from_bytes(content))
        case b"l":
            return _FIRST_WALL_TIME + int.from_bytes(content) * _MICROSECOND
        case b"z":
            return _FIRST_INSTANT + int.from_bytes(content) * _MICROSECOND
        case _:
            raise ValueError("no key of a table")


def _decode_number(content: bytes) -> float:
    sortable, stored_distance = _NUMBER.unpack(content)
    bits = sortable ^ (_SIGN_BIT if sortable & _SIGN_BIT else _ALL_BITS)
    nearest: float = _FLOAT.unpack(bits.to_bytes(8))[0]
    if nearest.is_integer() and abs(nearest) <= _LARGEST_INT + 1:
        whole: int = int(nearest) + stored_distance - _DISTANCE_OFFSET
        if abs(whole) <= _LARGEST_INT:
            return whole
    return nearest
