"""In-memory index of the names and sizes of a store's files, using 24 bytes per file."""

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

    def get(self, message_id: str) -> int | None:
        """Return the size of a file, or None if there is no such file."""
        rows = self._groups[group_of(message_id)]
        offset = find_aligned(rows, _key(message_id), _ROW.size)
        return _ROW.unpack_from(rows, offset)[1] if offset >= 0 else None

    def find(self, fingerprint: str) -> str | None:
        """Return an id that ends with `fingerprint`, or None."""
        rows = self._groups[group_of(fingerprint)]
        offset = find_aligned(rows, bytes.fromhex(fingerprint), _ROW.size)
        return _message_id(_ROW.unpack_from(rows, offset)[0]) if offset >= 0 else None

    def add(self, message_id: str, size: int) -> None:
        """Add a file, which must not be in the index yet."""
        group = group_of(message_id)
        self._groups[group] += _ROW.pack(_key(message_id), size)
        self._checksums[group] ^= _checksum(message_id)
        self.total += size

    def remove(self, message_id: str) -> None:
        """Remove a file from the index, if present."""
        group = group_of(message_id)
        rows = self._groups[group]
        if (offset := find_aligned(rows, _key(message_id), _ROW.size)) >= 0:
            self._checksums[group] ^= _checksum(message_id)
            self.total -= _ROW.unpack_from(rows, offset)[1]
            del rows[offset : offset + _ROW.size]

    def ids(self, group: int) -> list[str]:
        """Return the ids in a group."""
        return [_message_id(key) for key, _ in _ROW.iter_unpack(bytes(self._groups[group]))]

    def count_in(self, group: int) -> int:
        """Return the number of files in a group."""
        return len(self._groups[group]) // _ROW.size

    def checksums(self) -> bytes:
        """Return a checksum of the ids in each group, for `equal_groups`."""
        return b"".join(map(_CHECKSUM.pack, self._checksums))


def group_of(message_id: str) -> int:
    """Return the number of the group to which an id or a fingerprint belongs."""
    return int(message_id[-3:], 16)


def equal_groups(ours: bytes, theirs: bytes) -> Iterator[int]:
    """Yield the groups in which two stores have the same ids, from the `checksums` of both."""
    pairs = zip(_CHECKSUM.iter_unpack(ours), _CHECKSUM.iter_unpack(theirs), strict=True)
    return (group for group, (one, other) in enumerate(pairs) if one == other)


def _checksum(message_id: str) -> int:
    return int(message_id[:16], 16) ^ int(message_id[16:], 16)


def _key(message_id: str) -> bytes:
    return bytes.fromhex(message_id[-FINGERPRINT_DIGITS:] + message_id[:-FINGERPRINT_DIGITS])


def _message_id(key: bytes) -> str:
    digits = key.hex()
    return digits[FINGERPRINT_DIGITS:] + digits[:FINGERPRINT_DIGITS]
