"""Records which cluster has made which change to a row, so that a change counts once however its hosts regroup.

Only the tables that a class names in `merges` have a history, and no ordinary command writes it. A row's history is a
list of *changes*, and the value that the row had after the last one. Whatever has happened to the row since then is the
*open change* of the present cluster. That change is closed when the rows go into another cluster, and before another
cluster's changes are merged into the row.

Hosts that leave at different times have the same change in different lengths. Its log position tells which is longer.

A row that gets a new key in each cluster, like the item of a queue, has a single change without values: its creation.

A history is deleted with its row when a cluster ends. So each table also has the position up to which it has *seen* the
changes of each cluster, or an old copy would bring a deleted row back.

This module is pure: it uses no clock and does no input or output.
"""

import hashlib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.internal.machines.machine_parts import scan_lazily
from raftcluster.machine import ReadTables, Tables
from raftcluster.objects.keys import END
from raftcluster.objects.row_format import FACTS
from raftcluster.objects.rows import table_prefix

Position = tuple[int, int]
"""The term and the index of a log entry. The term comes first, because a host's last entries may be uncommitted."""

FINAL: Final[Position] = (2**62, 0)
"""The position of a change that cannot grow any more."""
_NOWHERE: Final[Position] = (0, 0)
_HISTORY: Final = b".history "
_SEEN: Final = b".seen "


class RowChange(NamedTuple):
    """What one cluster has done to a row. The values are stored rows without an expiry, or None for no row."""

    cluster: str
    number: int
    """The number of earlier changes that the same cluster has made to the row."""
    position: Position
    before: bytes | None
    after: bytes | None


class MergeHistory(NamedTuple):
    """The closed changes of one row."""

    identity: bytes
    """What all clusters know the row by."""
    key: bytes
    """The row's stored key in this cluster."""
    settled: bytes | None = None
    """The value at which the open change begins."""
    changes: tuple[RowChange, ...] = ()

    @classmethod
    def of(cls, plain: Value) -> Self:
        """Return the history whose `plain` form this is."""
        identity, key, settled, changes = plain
        listed = (RowChange(name, number, (term, index), *values) for name, number, (term, index), *values in changes)
        return cls(identity, key, settled, tuple(listed))

    def plain(self) -> Value:
        """Return the form in which the history is stored and sent."""
        changes = [[each.cluster, each.number, [*each.position], each.before, each.after] for each in self.changes]
        return [self.identity, self.key, self.settled, changes]

    def closed(self, value: bytes | None, cluster: str, position: Position) -> Self:
        """Return the history with the open change of `cluster`, which has led to `value`."""
        number = sum(each.cluster == cluster for each in self.changes)
        change = RowChange(cluster, number, position, self.settled, value)
        return self._replace(settled=value, changes=(*self.changes, change))

    def lacking(self, other: Self, cluster: str, seen: Mapping[str, Position]) -> list[RowChange]:
        """Return the changes in `other` that `cluster`, whose history this is, does not have in full."""
        own = self._by_name()
        return [
            each
            for each in other.changes
            if each.cluster != cluster
            and each.position > seen.get(each.cluster, _NOWHERE)
            and (each[:2] not in own or each.position > own[each[:2]].position)
        ]

    def rest_of(self, change: RowChange) -> RowChange:
        """Return the part of a lacking change that this history does not have."""
        shorter = self._by_name().get(change[:2])
        return change if shorter is None else change._replace(before=shorter.after)

    def has_part_of(self, other: Self) -> bool:
        """Return whether the two histories have a change in common, in whichever lengths."""
        return not self._by_name().keys().isdisjoint(other._by_name())

    def extended(self, changes: list[RowChange]) -> Self:
        """Return the history with these changes, which replace their shorter versions."""
        return self._replace(changes=tuple((self._by_name() | {each[:2]: each for each in changes}).values()))

    def _by_name(self) -> dict[tuple[str, int], RowChange]:
        return {each[:2]: each for each in self.changes}


def read_history(tables: ReadTables, table: str, identity: bytes) -> MergeHistory | None:
    """Return the history of the row with this identity, or None if it has none."""
    row = tables.get(FACTS, _key(table, identity))
    return None if row is None else MergeHistory.of(unpack(row))


def read_histories(tables: ReadTables, table: str) -> dict[bytes, MergeHistory]:
    """Return all histories of a table, by the stored keys of their rows."""
    histories = (MergeHistory.of(unpack(row)) for _, row in _stored(tables, table))
    return {each.key: each for each in histories}


def write_history(tables: Tables, table: str, history: MergeHistory) -> None:
    """Store the history of a row."""
    tables.put(FACTS, _key(table, history.identity), pack(history.plain()))


def read_seen(tables: ReadTables, table: str) -> dict[str, Position]:
    """Return, by the id of each other cluster, the position up to which the table has had all its changes."""
    row = tables.get(FACTS, _SEEN + table.encode())
    return {} if row is None else {cluster: (term, index) for cluster, (term, index) in unpack(row).items()}


def add_seen(tables: Tables, table: str, positions: Mapping[str, Position]) -> None:
    """Record that the table has had all changes of these clusters up to these positions."""
    seen = read_seen(tables, table)
    seen |= {cluster: max(position, seen.get(cluster, _NOWHERE)) for cluster, position in positions.items()}
    tables.put(FACTS, _SEEN + table.encode(), pack({cluster: [*seen[cluster]] for cluster in sorted(seen)}))


def delete_histories(tables: Tables, table: str, limit: int | None = None) -> int:
    """Delete the histories of a table's rows, or up to `limit` of them, and return their number."""
    keys = [key for key, _ in islice(_stored(tables, table), limit)]
    for key in keys:
        tables.delete(FACTS, key)
    return len(keys)


def forget_origins(tables: Tables, table: str) -> None:
    """Make a table whose rows have stayed with another host accept them when that host joins."""
    delete_histories(tables, table)
    tables.delete(FACTS, _SEEN + table.encode())


def _stored(tables: ReadTables, table: str) -> Iterator[tuple[bytes, bytes]]:
    start = _HISTORY + table_prefix(table)
    return scan_lazily(tables, FACTS, start, start + END)


def _key(table: str, identity: bytes) -> bytes:
    # The digest is text, because a fact whose key ends with a zero byte holds the counts of a table.
    return _HISTORY + table_prefix(table) + hashlib.sha256(identity).hexdigest()[:32].encode()
