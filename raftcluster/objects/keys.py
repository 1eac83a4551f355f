"""Keys of tables as bytes that sort as the keys do. Pure.

    number   "n", the nearest float in 8 sortable bytes, the distance to it in 2: ints and floats share one order
    text     "s", UTF-8; in a tuple, each 0x00 is followed by 0xff, and a lone 0x00 ends it
    tuple    "t", its items

0xff begins no item and is no byte of UTF-8, so `prefix + 0xff` is behind all keys with that prefix.
"""

from __future__ import annotations

import math
import re
from struct import Struct
from typing import Any, Final

from raftcluster.objects.encoding import Mismatch

END: Final = b"\xff"

_FLOAT: Final = Struct(">d")
_NUMBER: Final = Struct(">QH")
_SIGN: Final = 1 << 63
_ALL: Final = (1 << 64) - 1
_MIDDLE: Final = 1 << 15
_ITEM: Final = re.compile(rb"n.{10}|s(?:[^\0]|\0\xff)*\0", re.DOTALL)


def encode_key(key: object) -> bytes:
    """Raises `Mismatch` for anything but a text, a number or a tuple of these."""
    try:
        if isinstance(key, str):
            return b"s" + key.encode()
        return b"t" + b"".join(map(_item, key)) if isinstance(key, tuple | list) else _item(key)
    except UnicodeEncodeError:
        raise Mismatch("a str with surrogates") from None


def decode_key(encoded: bytes) -> Any:
    """The key. A whole number is an int."""
    if encoded.startswith(b"s"):
        return encoded[1:].decode()
    if encoded.startswith(b"n"):
        return _decode_item(encoded)
    return tuple(map(_decode_item, _ITEM.findall(encoded, 1)))


def _item(item: object) -> bytes:
    if isinstance(item, str):
        return b"s" + item.encode().replace(b"\0", b"\0\xff") + b"\0"
    if not isinstance(item, int | float):
        raise Mismatch(f"{type(item).__name__} where a text, a number or a tuple of these is expected")
    if abs(item) > _ALL if isinstance(item, int) else math.isnan(item):
        raise Mismatch("NaN, or an int of more than 64 bits")
    nearest = float(item) + 0.0  # -0.0 becomes 0.0
    bits = int.from_bytes(_FLOAT.pack(nearest))
    distance = item - int(nearest) if isinstance(item, int) else 0
    return b"n" + _NUMBER.pack(bits ^ (_ALL if bits & _SIGN else _SIGN), _MIDDLE + distance)


def _decode_item(item: bytes) -> str | float:
    if item.startswith(b"s"):
        return item[1:-1].replace(b"\0\xff", b"\0").decode()
    bits, distance = _NUMBER.unpack_from(item, 1)
    nearest: float = _FLOAT.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL)).to_bytes(8))[0]
    is_int = nearest.is_integer() and abs(nearest) <= _ALL + 1 and abs(int(nearest) + distance - _MIDDLE) <= _ALL
    return int(nearest) + distance - _MIDDLE if is_int else nearest
