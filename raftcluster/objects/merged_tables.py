"""Takes the rows of a table that is named in `merges` from one cluster into another.

The host that joins lists its rows with `outgoing`. Each becomes one command in its new cluster, which `apply_merge`
applies. The class's command sees only the changes that the cluster lacks, as `row_history` tells.

    [".merge", [command, cluster id, "row", [history, value, expiry, details]]]
    [".merge", [command, cluster id, "seen", {cluster id: position}]]    after all rows of the table

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value, pack
from raftcluster.errors import Rejected
from raftcluster.internal.machines.machine_parts import scan_lazily
from raftcluster.machine import ReadTables, Tables
from raftcluster.objects import row_history
from raftcluster.objects.encoding import Mismatch, Scope, encoding_of
from raftcluster.objects.keys import END
from raftcluster.objects.row_format import HEAD, ROWS, VALUE_IN_ROW
from raftcluster.objects.row_history import FINAL, MergeHistory, Position
from raftcluster.objects.rows import ObjectRows
from raftcluster.objects.table_type import TableType

MERGE: Final = ".merge"
ROW: Final = "row"
SEEN: Final = "seen"

_CREATED: Final = b""
"""Stands for the value of a renumbered row in its history."""
_HISTORY = tuple[bytes, bytes, bytes | None, list[tuple[str, int, Position, bytes | None, bytes | None]]]
_ROW: Final = encoding_of(tuple[_HISTORY, bytes, int, bytes], Scope())
_SEEN: Final = encoding_of(dict[str, Position], Scope())


class MergedTable(NamedTuple):
    """A table whose rows come along when their host joins a cluster."""

    stored: TableType
    """The table as this cluster stores it."""
    usual: TableType
    """The table in the form in which its values travel. See `stored_forms`."""
    command: str
    """The name of the command that merges a row."""
    is_renumbered: bool
    """Whether the command stores each row under a new key."""
    details: str
    """The name of the read whose result the command gets with a renumbered row, or ""."""
    dependents: tuple[str, ...]
    """The stored names of the other tables that the command keeps up to date."""

    def portable(self, row: bytes, tables: ReadTables) -> bytes:
        """Return a row without its expiry, and in a form that does not depend on this cluster."""
        _, version, _ = HEAD.unpack_from(row)
        plain = HEAD.pack(0, version, 0) + row[VALUE_IN_ROW]
        if self.stored is not self.usual or not plain.startswith(self.stored.lasting_head):
            with suppress(Exception):  # The program's `upgrade=` may raise anything. A corrected one gets the old row.
                return self.usual.to_row(self.stored.from_row(row, tables), 0)
        return plain


def end_cluster(table: MergedTable, tables: Tables, time: int, cluster: str, position: Position) -> None:
    """Close the changes of `cluster` in the tables of a stopped node, from which a new cluster is about to start."""
    name = table.stored.name
    rows = _with_histories(table, tables, time, cluster, position, row_history.read_histories(tables, name))
    row_history.delete_histories(tables, name)
    for _, history in rows:
        row_history.write_history(tables, name, history)
    row_history.add_seen(tables, name, {cluster: position})


def outgoing(
    table: MergedTable, tables: ReadTables, time: int, cluster: str, read_details: Callable[[bytes], Value]
) -> Iterator[tuple[str, Value]]:
    """Yield the last two arguments of each command that merges the table of `cluster`, which ends hereby."""
    name = table.stored.name
    for row, history in _with_histories(table, tables, time, cluster, FINAL, row_history.read_histories(tables, name)):
        expiry, _, _ = HEAD.unpack_from(row)
        details = pack(read_details(history.key)) if table.details else b""
        yield ROW, [history._replace(settled=None).plain(), table.portable(row, tables), expiry, details]
    yield SEEN, _SEEN.encode(row_history.read_seen(tables, name) | {cluster: FINAL})


def _with_histories(
    table: MergedTable,
    tables: ReadTables,
    time: int,
    cluster: str,
    position: Position,
    known: dict[bytes, MergeHistory],
) -> Iterator[tuple[bytes, MergeHistory]]:
    """Yield each unexpired row, and its history after the open change is closed."""
    rows = ObjectRows(tables, time)
    for key, row in scan_lazily(tables, ROWS, table.stored.prefix, table.stored.prefix + END):
        if not rows.has_expired(row):
            history = known.get(key) or MergeHistory(cluster.encode() + key if table.is_renumbered else key, key)
            value = _CREATED if table.is_renumbered else table.portable(row, tables)
            yield row, history if value == history.settled else history.closed(value, cluster, position)


def apply_merge(
    table: MergedTable, rows: ObjectRows, cluster: str, kind: Value, given: Value, call: Callable[..., Any]
) -> None:
    """Apply the command `.merge` in `cluster`. `call` takes a key, a value, and a known value or packed details."""
    try:
        decoded = (_ROW if kind == ROW else _SEEN).decode(given)
    except Mismatch:
        raise Rejected("malformed command", subject=table.stored.name) from None
    if kind != ROW:
        row_history.add_seen(rows.tables, table.stored.name, decoded)
        return
    history, value, expiry, details = decoded
    if not 0 < expiry <= rows.time:
        _merge_row(table, rows, cluster, MergeHistory.of(history), value, expiry, details, call)


def _merge_row(
    table: MergedTable,
    rows: ObjectRows,
    cluster: str,
    theirs: MergeHistory,
    value: bytes,
    expiry: int,
    details: bytes,
    call: Callable[..., Any],
) -> None:
    tables, name = rows.tables, table.stored.name
    ours = row_history.read_history(tables, name, theirs.identity) or MergeHistory(theirs.identity, theirs.key)
    lacking = ours.lacking(theirs, cluster, row_history.read_seen(tables, name))
    is_new = len(lacking) == len(theirs.changes) and not ours.has_part_of(theirs)
    if not lacking or (table.is_renumbered and not is_new):
        return
    key = table.stored.from_key(theirs.key)
    decode = table.usual.from_row
    if table.is_renumbered:
        new_key = call(key, decode(value, tables), details)
        ours = ours._replace(key=table.stored.to_key(new_key), settled=_CREATED)
        _keep_expiry(table.stored, rows, ours.key, [expiry])
    else:
        old = rows.get(ours.key)
        # Even an empty change is closed, because a host that has left may know it from a time when it was not empty.
        ours = ours.closed(old and table.portable(old, tables), cluster, FINAL)
        steps = [(None, value)] if is_new else [(each.before, each.after) for each in map(ours.rest_of, lacking)]
        for before, after in steps:
            if after is not None and after != before:
                call(key, decode(after, tables), before and decode(before, tables))
        _keep_expiry(table.stored, rows, ours.key, [expiry] if old is None else [expiry, HEAD.unpack_from(old)[0]])
        new = rows.get(ours.key)
        ours = ours._replace(settled=new and table.portable(new, tables))
    row_history.write_history(tables, name, ours.extended(lacking))


def _keep_expiry(table: TableType, rows: ObjectRows, key: bytes, expiries: list[int]) -> None:
    """Give a merged row that has no expiry the latest of `expiries`, unless one of those is 0 for never."""
    if all(expiries) and (row := rows.get(key)):
        expiry, version, _ = HEAD.unpack_from(row)
        if not expiry:
            rows.write(table.prefix, key, HEAD.pack(max(expiries), version, max(expiries)) + row[VALUE_IN_ROW])
