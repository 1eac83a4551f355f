"""Provides a Bloom filter (Bloom 1970) whose look-ups touch only one place in memory.

Each key sets four bits of one word. The filter uses the bits of Python's `hash` from the 24th on, so it is valid in one
process only. It needs a hash of 64 bits: with one of 32 it stays correct, but answers "perhaps" for nearly every key.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from typing import Final

from raftcluster.native import kernel

_PATTERNS: Final = tuple(
    1 << (n & 7) | 1 << 8 + (n >> 3 & 7) | 1 << 16 + (n >> 6 & 7) | 1 << 24 + (n >> 9) for n in range(4096)
)
"""All words of 32 bits that have one bit set in each byte. A key's hash chooses one of them."""


@kernel
class BloomFilter:
    """Remembers a set of keys approximately: it may report a key that is absent, but never misses one.

    One thread adds keys. Any thread may read, and finds the keys that were added before.
    """

    def __init__(self, keys: int, bits_per_key: int) -> None:
        """With `keys` added, about 5 % of absent keys are false positives with 8 bits per key, and 1 % with 16."""
        words = 1 << ((keys * bits_per_key - 1) // 32).bit_length()
        self._words = array("I", [0]) * words
        self._mask = words - 1
        self.left = keys
        """The number of new keys that can still be added before false positives become more frequent."""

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
