"""In-memory index of the names and sizes of a store's files, using 24 bytes per file."""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from struct import Struct
from typing import Final

from raftcluster.mail.quarantine.id_set import find_aligned

FINGERPRINT_DIGITS: Final = 20
"""Length of a fingerprint, in hex digits.

The fingerprint is a hash of the envelope and the message. In an id, it follows the timestamp.
"""
GROUPS: Final = 16**3
"""Number of groups (hash buckets) in the index. An id's last three digits select its group.

Members compare their checksums group by group, so this must never change.
"""

_ROW: Final = Struct(">16sQ")
"""Row layout: the id, with its fingerprint moved to the front, and the size."""
_CHECKSUM: Final = Struct(">Q")
CHECKSUMS_BYTES: Final = GROUPS * _CHECKSUM.size


class FileSizes:
    """Maps ids to file sizes, and finds an id by its fingerprint. The caller must provide locking."""

    def __init__(self) -> None:
        self._groups = [bytearray() for _ in range(GROUPS)]
        self._checksums = array("Q", [0]) * GROUPS
        self.total = 0
        """The sum of all sizes."""

    def get(self, ident: str) -> int | None:
        """Return the size of a file, or None if there is no such file."""
        rows = self._groups[group_of(ident)]
        offset = find_aligned(rows, _key(ident), _ROW.size)
        return _ROW.unpack_from(rows, offset)[1] if offset >= 0 else None

    def find(self, fingerprint: str) -> str | None:
        """Return an id that ends with `fingerprint`, or None."""
        rows = self._groups[group_of(fingerprint)]
        offset = find_aligned(rows, bytes.fromhex(fingerprint), _ROW.size)
        return _ident(_ROW.unpack_from(rows, offset)[0]) if offset >= 0 else None

    def add(self, ident: str, size: int) -> None:
        """Add a file, which must not be in the index yet."""
        group = group_of(ident)
        self._groups[group] += _ROW.pack(_key(ident), size)
        self._checksums[group] ^= _checksum(ident)
        self.total += size

    def remove(self, ident: str) -> None:
        """Remove a file from the index, if present."""
        group = group_of(ident)
        rows = self._groups[group]
        if (offset := find_aligned(rows, _key(ident), _ROW.size)) >= 0:
            self._checksums[group] ^= _checksum(ident)
            self.total -= _ROW.unpack_from(rows, offset)[1]
            del rows[offset : offset + _ROW.size]

    def ids(self, group: int) -> list[str]:
        """Return the ids in a group."""
        return [_ident(key) for key, _ in _ROW.iter_unpack(bytes(self._groups[group]))]

    def count_in(self, group: int) -> int:
        """Return the number of files in a group."""
        return len(self._groups[group]) // _ROW.size

    def checksums(self) -> bytes:
        """Return a checksum of the ids in each group, for `equal_groups`."""
        return b"".join(map(_CHECKSUM.pack, self._checksums))


def group_of(ident: str) -> int:
    """Return the number of the group to which an id or a fingerprint belongs."""
    return int(ident[-3:], 16)


def equal_groups(ours: bytes, theirs: bytes) -> Iterator[int]:
    """Yield the groups in which two stores have the same ids, from the `checksums` of both."""
    pairs = zip(_CHECKSUM.iter_unpack(ours), _CHECKSUM.iter_unpack(theirs), strict=True)
    return (group for group, (one, other) in enumerate(pairs) if one == other)


def _checksum(ident: str) -> int:
    return int(ident[:16], 16) ^ int(ident[16:], 16)


def _key(ident: str) -> bytes:
    return bytes.fromhex(ident[-FINGERPRINT_DIGITS:] + ident[:-FINGERPRINT_DIGITS])


def _ident(key: bytes) -> str:
    digits = key.hex()
    return digits[FINGERPRINT_DIGITS:] + digits[:FINGERPRINT_DIGITS]
