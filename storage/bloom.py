"""A Bloom filter (Bloom 1970) whose lookups touch only one memory location.

Each key sets four bits of one word. The filter uses bits 24 and up of Python's `hash`, so it is only valid within one
process. It needs a 64-bit hash: with a 32-bit one it is still correct, but answers "maybe" for nearly every key.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from typing import Final

from raftcluster.native import kernel

_PATTERNS: Final = tuple(
    1 << (n & 7) | 1 << 8 + (n >> 3 & 7) | 1 << 16 + (n >> 6 & 7) | 1 << 24 + (n >> 9) for n in range(4096)
)
"""All 32-bit words that have one bit set in each byte. A key's hash selects one of them."""


@kernel
class BloomFilter:
    """An approximate set of keys, with false positives but no false negatives.

    Only one thread may add keys. Any thread may read, and sees the keys that were added earlier.
    """

    def __init__(self, keys: int, bits_per_key: int) -> None:
        """Create an empty filter with a capacity of `keys` keys.

        At that capacity, the false positive rate is about 5% with 8 bits per key, and 1% with 16.
        """
        words = 1 << ((keys * bits_per_key - 1) // 32).bit_length()
        self._words = array("I", [0]) * words
        self._mask = words - 1
        self.left = keys
        """Remaining capacity: the number of new keys that can be added before the false positive rate degrades."""

    def add(self, keys: Iterable[bytes]) -> None:
        words = self._words
        mask = self._mask
        left = self.left
        for hashed in map(hash, keys):
            at = hashed >> 24 & mask
            pattern = _PATTERNS[hashed >> 52]
            if words[at] & pattern != pattern:
                words[at] |= pattern
                left -= 1
        self.left = left

    def may_have(self, key: bytes) -> bool:
        hashed = hash(key)
        pattern = _PATTERNS[hashed >> 52]
        return self._words[hashed >> 24 & self._mask] & pattern == pattern
