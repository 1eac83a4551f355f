"""A size-bounded cache whose entries expire."""

import time
from collections import OrderedDict


class Cache[K, V]:
    """A cache that, when it is full, drops the entries that were least recently stored or touched.

    One thread owns the cache, but any thread may call `get`.
    """

    def __init__(self, most_bytes: int) -> None:
        self._entries: OrderedDict[K, tuple[float, V, int]] = OrderedDict()
        self._free = most_bytes

    def get(self, key: K) -> V | None:
        """Return the value for `key`, or None if it is missing or has expired."""
        entry = self._entries.get(key)
        return entry[1] if entry is not None and time.monotonic() < entry[0] else None

    def put(self, key: K, value: V, expires: float, size: int) -> None:
        """Store a value of about `size` bytes, and evict old entries as needed.

        `expires` is the `time.monotonic()` time at which the value expires.
        """
        if (old := self._entries.pop(key, None)) is not None:
            self._free += old[2]
        self._entries[key] = (expires, value, size)
        self._free -= size
        while self._free < 0:
            self._free += self._entries.popitem(last=False)[1][2]

    def touch(self, key: K) -> None:
        """Mark an entry as the most recently used."""
        self._entries.move_to_end(key)
