"""Bounds on the work that one read of the configuration does on the tick thread. This module is pure."""

from typing import Final

from raftcluster.config import limits
from raftcluster.internal import limits as core_limits

UNPACKING_COST: Final = 8
"""The weight of a byte that is unpacked, relative to one that is only copied. Each byte may become an object."""


class PageBudget:
    """The rows and bytes that a page may still examine, whether or not it returns them."""

    def __init__(self) -> None:
        self._rows = core_limits.SCAN_ROWS
        self._bytes = limits.CONFIG_PAGE_BYTES

    @property
    def is_spent(self) -> bool:
        """Whether the page should end."""
        return self._rows <= 0 or self._bytes <= 0

    def spend(self, size: int, *, unpacked: int = 0) -> None:
        """Count one row, for which `size` bytes were only copied, and `unpacked` bytes were unpacked."""
        self._rows -= 1
        self._bytes -= size + UNPACKING_COST * unpacked
