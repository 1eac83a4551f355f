"""The default `limit` of `ReadTables.scan`."""

from typing import Final


class _AllRows(int):
    def __repr__(self) -> str:
        return "ALL_ROWS"


ALL_ROWS: Final[int] = _AllRows(2**62)
"""More rows than any table has. Compare it by identity.

It is not None, because any value that a command passed in release 1.0 must keep its effect in a replay.
"""
