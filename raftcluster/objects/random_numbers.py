"""Deterministic random numbers that are the same on all nodes.

Each number is a hash of the cluster time and a stored counter. The `random` module is unsuitable, because it does not
guarantee the same results across Python versions.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.objects.row_format import FACTS
from raftcluster.objects.rows import ObjectRows

_DRAWS: Final = b".draws"
"""The key of the row that counts the numbers drawn so far."""
_DRAWN_BITS: Final = 512
_FLOAT_BITS: Final = 53


class Random:
    """The random number generator available to commands as `self.random`. All nodes draw the same numbers.

    The numbers are predictable, so generate secrets in the caller and pass them to the command as arguments.
    """

    def __init__(self, rows: ObjectRows) -> None:
        self._rows = rows

    def random(self) -> float:
        """Return a random float with 0 <= number < 1."""
        return (self._draw() >> (_DRAWN_BITS - _FLOAT_BITS)) / (1 << _FLOAT_BITS)

    def randint(self, low: int, high: int) -> int:
        """Return an integer with low <= number <= high. Raises `ValueError` if `high` is less than `low`."""
        if high < low:
            raise ValueError(f"no number is between {low} and {high}")
        return low + self._draw() % (high - low + 1)

    def choice[T](self, items: Sequence[T]) -> T:
        """Return a random element of `items`. Raises `ValueError` if it is empty."""
        return items[self.randint(0, len(items) - 1)]

    def _draw(self) -> int:
        """Return a new number of `_DRAWN_BITS` bits."""
        tables = self._rows.tables
        count = NUMBER.pack(int.from_bytes(tables.get(FACTS, _DRAWS) or b"") + 1)
        tables.put(FACTS, _DRAWS, count)
        return int.from_bytes(blake2b(count + NUMBER.pack(self._rows.time)).digest())
