"""In-memory indexes of a state machine's tables, for what would otherwise take a scan.

An index is not replicated, and a node may lose it at any time, so it may only affect how long a result takes. Like
`scan_back`, `row_index` is an extra of a node's tables, because the released `ReadTables` cannot gain a method.
"""

from collections.abc import Callable
from typing import Protocol

from raftcluster.machine import ReadTables


class RowIndex(Protocol):
    """The index of one table. Used only on the tick thread."""

    def note(self, key: bytes, value: bytes) -> None:
        """Take in a write, or the undo of one. The value is empty for a removed row."""


def row_index[Index: RowIndex](tables: ReadTables, table: str, make: Callable[[], Index]) -> Index | None:
    """Return the table's index, which `make` creates if there is none. Return None if these tables cannot keep one."""
    own = getattr(tables, "row_index", None)
    return None if own is None else own(table, make)
