"""Deletion of the tables and fields that a class lists in `dropped=`, once that version runs.

The leader proposes `[".sweep", path]` until the command returns False. Each command handles a bounded number of rows,
and stores how far it has come. It goes by the catalog and the types, and so never deletes what the class can read.

A row that `upgrade=` converts is stored in its converted form, because the function may need the dropped field.

This module is pure: it uses no clock and does no input or output.
"""

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from raftcluster.codec import Value, pack, unpack
from raftcluster.internal.machines.confinement import has_strict_guarantees
from raftcluster.machine import ReadTables
from raftcluster.objects.catalog import Catalog
from raftcluster.objects.encoding import Encoding
from raftcluster.objects.keys import END
from raftcluster.objects.recorded_defaults import steps_into, values_at
from raftcluster.objects.row_format import CHANGES, FACTS, HEAD, ROWS, VALUE_IN_ROW
from raftcluster.objects.row_history import delete_histories
from raftcluster.objects.rows import OBJECT_SWEEP_ROWS, ObjectRows, table_prefix
from raftcluster.objects.table_type import TableType

_STAGES: Final = (ROWS, CHANGES)
"""The stored tables that hold values. The retained changes of a watched table are copies of its rows."""


def is_deleted(tables: ReadTables, version: int, path: str) -> bool:
    """Return whether `delete_some` has finished with `path` under this version of the class."""
    stage, _ = _progress(tables, version, path)
    return stage == len(_STAGES)


def delete_some(rows: ObjectRows, version: int, declared: Iterable[TableType], path: str) -> bool:
    """Delete a part of the dropped table or field `path`, and return whether there may be more."""
    catalog = Catalog.read(rows.tables)
    stage, start = _progress(rows.tables, version, path)
    if stage == len(_STAGES) or version not in catalog.enabled:
        return False
    name, *fields = path.split(".")
    table = next((each for each in declared if each.label == name and each.name in catalog.enabled[version]), None)
    prefix = table.prefix if fields and table else table_prefix(name)
    is_dropped = table is not None if fields else not _is_in_use(catalog, version, name)
    if has_strict_guarantees() and is_dropped and not fields and delete_histories(rows.tables, name, OBJECT_SWEEP_ROWS):
        return True
    found = rows.stored_page(_STAGES[stage], prefix + start, prefix + END) if is_dropped else []
    for key, stored in found:
        if not fields:
            rows.erase(_STAGES[stage], prefix, key)
        elif table is not None and _STAGES[stage] == ROWS:
            if (row := _without_field(stored, table, fields, rows.tables)) != stored:
                rows.tables.put(ROWS, key, row)  # No reader sees a difference, so this is no change.
        elif table is not None:
            changed_key, row = unpack(stored)
            row = row and _without_field(row, table, fields, rows.tables)
            rows.replace_change(prefix, key, pack([changed_key, row]))
    stage, start = (stage, found[-1][0].removeprefix(prefix) + b"\0") if found else (stage + 1, b"")
    rows.tables.put(FACTS, _key(version, path), pack([stage, start]))
    return stage < len(_STAGES)


def _is_in_use(catalog: Catalog, version: int, name: str) -> bool:
    """Return whether the running class of any member has a table with this stored name."""
    classes = [catalog.enabled[version], *(versions.get(version, {}) for versions in catalog.announced.values())]
    return any(each.get(name, "").startswith("Table[") for each in classes)


def _without_field(row: bytes, table: TableType, fields: list[str], tables: ReadTables) -> bytes:
    _, row_version, _ = HEAD.unpack_from(row)
    if has_strict_guarantees() and row_version <= table.converted:
        # The function may raise anything. The row then has no replacement, and must keep what a corrected one needs.
        with suppress(Exception):
            converted = table.to_row(table.from_row(row, tables), 0)
            _, version, _ = HEAD.unpack_from(converted)
            expiry, _, due = HEAD.unpack_from(row)
            return HEAD.pack(expiry, version, due) + converted[VALUE_IN_ROW]
    plain: Value = unpack(row[VALUE_IN_ROW])
    records = _records(plain, table.reader_of(row_version), fields)
    holders = [each for each in records if type(each) is dict and fields[-1] in each]
    for each in holders:
        del each[fields[-1]]
    return row[: HEAD.size] + pack(plain) if holders else row


def _records(plain: Value, encoding: Encoding, fields: list[str]) -> Iterator[Value]:
    """Yield the records within `plain` that `fields` lead to, and whose type no longer has the last of these fields."""
    first, *rest = fields
    if has_strict_guarantees() and (encoding.target is not None or encoding.form == "recursive"):
        yield from _records(plain, encoding.parts[0] if encoding.target is None else encoding.target(), fields)
    elif encoding.fields is None:
        for steps, inner in steps_into(encoding):
            for each in values_at(plain, steps):
                yield from _records(each, inner, fields)
    elif rest and first in encoding.fields:
        for each in values_at(plain, [first]):
            yield from _records(each, encoding.fields[first], rest)
    elif not rest and first not in encoding.fields:
        yield plain


def _progress(tables: ReadTables, version: int, path: str) -> tuple[int, bytes]:
    """Return the position in `_STAGES`, and the key within the table at which the deletion continues."""
    row = tables.get(FACTS, _key(version, path))
    stage, start = (0, b"") if row is None else unpack(row)
    return stage, start


def _key(version: int, path: str) -> bytes:
    # Release 3.0 has left some fields behind, so what it has finished is done again.
    kind = b".deleted" if has_strict_guarantees() else b".dropped"
    return kind + b" %d %b" % (version, hashlib.sha256(path.encode()).digest())
