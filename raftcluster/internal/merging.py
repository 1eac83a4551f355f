"""The interface for the work and the records that a host brings along when it joins with `keep_data`."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.machine import ReadTables

BATCH_BYTES: Final = 64 * limits.KIB
"""Target size of a batch. No further row is added once a batch has reached it."""


class Merging(ABC):
    """An extension, or a part of the core, that can merge the data of a host's former cluster into its new one."""

    name: str
    """The name under which the batches are stored."""

    @abstractmethod
    def batches_to_merge(self, tables_of: Callable[[str], ReadTables], time: int, local: Any) -> Iterator[Value]:
        """Yield the data in the tables of a stopped node, whose cluster time is `time`. The extension is not open.

        The batches are stored until they are merged, so a later release must still understand them.
        `local` is the node's `LocalStore`, which stays with the host. Rows there that only these tables invalidate must
        be deleted now.
        """

    def items_left_behind(self, tables_of: Callable[[str], ReadTables], time: int) -> Iterator[tuple[str, str, Value]]:
        """Yield the kind, name and content of everything that an operator has configured, and that is not merged.

        The operator is shown the kind and the name. The extension may or may not be open.
        """
        return iter(())

    @abstractmethod
    def merge(self, batches: Sequence[Value]) -> None:
        """Merge some of the batches into the running node's cluster. Raises `Unavailable` if it has to wait.

        After an error or a crash, the same batches are passed again.
        """


def all_rows(tables: ReadTables, table: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a table, which is read page by page."""
    start = b""
    while rows := tables.scan(table, start, limit=limits.SCAN_ROWS):
        yield from rows
        last_key, _ = rows[-1]
        start = last_key + b"\0"
