"""A bounded cache for what the inner loops over mails derive from a name or an address."""

from collections.abc import Callable, Sized
from typing import Final

from raftcluster.mail.greylist.limits import CHECK_PARTS

KEY_LENGTH: Final = 255
"""Maximum length of a key that is kept. SMTP allows no longer address or name."""


class Memo[K: Sized, V](dict[K, V]):
    """A dictionary that computes missing values, and is cleared when it is full. May be used from any thread.

    A hit takes half as long as with `lru_cache`, which has to reorder its entries.
    """

    __slots__ = ("_compute",)

    def __init__(self, compute: Callable[[K], V]) -> None:
        self._compute = compute

    def __missing__(self, key: K) -> V:
        value = self._compute(key)
        if len(key) <= KEY_LENGTH:
            if len(self) >= CHECK_PARTS:
                self.clear()
            self[key] = value
        return value
