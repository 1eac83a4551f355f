"""SHA-256 digests of row ranges, used to find out whether, and roughly where, two nodes' tables differ.

Range boundaries depend only on the keys: a range ends at each key whose CRC-32 ends in `RANGE_BITS` zero bits, which is
one key in 256. A changed row therefore changes the digest of one range, and a missing or extra row affects at most two.
Nodes locate the few rows that differ by exchanging about 50 bytes per 256 rows.
"""

import hashlib
from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from raftcluster.storage.ports import Row

RANGE_BITS: Final = 8
_RANGE_MASK: Final = 2**RANGE_BITS - 1
_LENGTHS: Final = Struct(">HI")


class Range(NamedTuple):
    """Summary of the rows of a table that follow the previous range, up to and including the key `last`."""

    last: bytes | None
    """The last key of the range. It is None for the final range, which every table has and which may be empty."""
    rows: int
    digest: bytes
    """SHA-256 over the rows in key order, each preceded by the lengths of key and value."""


class Ranges:
    """Splits the rows of one table into ranges and computes their digests. Not thread-safe."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self._rows = 0

    def add(self, rows: Iterable[Row]) -> list[Range]:
        """Add the next rows in key order, and return the ranges that they complete."""
        ended: list[Range] = []
        parts: list[bytes] = []
        lengths = _LENGTHS.pack
        for key, value in rows:
            parts += (lengths(len(key), len(value)), key, value)
            if not crc32(key) & _RANGE_MASK:
                self._hash.update(b"".join(parts))
                ended.append(Range(key, self._rows + len(parts) // 3, self._hash.digest()))
                self._hash = hashlib.sha256()
                self._rows = 0
                parts = []
        self._hash.update(b"".join(parts))
        self._rows += len(parts) // 3
        return ended

    def end(self) -> Range:
        """Return the final range."""
        return Range(None, self._rows, self._hash.digest())


def table_digest(ranges: Iterable[Range]) -> str:
    """Return the hexadecimal digest of a table, given all its ranges in order."""
    return hashlib.sha256(b"".join(each.digest for each in ranges)).hexdigest()
