"""The recipes of docs/python/changing-a-class.md, as functions from one release of a generated class to the next.

Tables and fields are identified by their stored names. A recipe changes the last table, and takes the first one if it
removes a table. So the second recipe of a pair meets what the first has left behind.
"""

import json
import types
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass, replace
from itertools import pairwise
from typing import Annotated, Any

from raftcluster import Migration
from raftcluster.objects import Replicated, StoredAs, Table, command

Row = dict[str, Any]
Rows = dict[str, dict[str, Row]]
"""The rows of each table, by the text of their keys."""


@dataclass(frozen=True)
class Field:
    stored: str
    name: str
    kind: Any = str
    default: str | None = None


@dataclass(frozen=True)
class Layout:
    stored: str
    name: str
    fields: tuple[Field, ...]
    key: Any = str
    upgrades: tuple[tuple[int, tuple[Field, ...]], ...] = ()
    """The last version and the fields of each type that `upgrade=` converts."""


@dataclass(frozen=True)
class Copy:
    """An upgrade step that copies a table, or one of its fields, in commands."""

    source: str
    target: str


@dataclass(frozen=True)
class Release:
    number: int
    version: int
    tables: tuple[Layout, ...]
    dropped: tuple[str, ...] = ()
    step: Copy | None = None
    commands: tuple[str, ...] = ()

    def next(self, *tables: Layout, dropped: str = "", step: Copy | None = None) -> Release:
        """Return a release with the next version, and these tables."""
        return Release(self.number + 1, self.version + 1, tables, (dropped,) if dropped else (), step, self.commands)

    def amended(self, *tables: Layout, step: Copy | None = None) -> Release:
        """Return a release with the same version, and these tables."""
        return replace(self, number=self.number + 1, tables=tables, step=step)

    def with_last(self, **changes: Any) -> tuple[Layout, ...]:
        return (*self.tables[:-1], replace(self.last, **changes))

    @property
    def last(self) -> Layout:
        return self.tables[-1]


_FIELDS = tuple(Field(name, name) for name in ("a", "b", "c"))
FIRST = Release(1, 1, tuple(Layout(name, name, _FIELDS) for name in ("notes", "cards", "users")))

# ---- recipes


def add_command(old: Release) -> Release:
    return replace(old.amended(*old.tables), commands=(*old.commands, f"command{old.number}"))


def _new_table(old: Release, key: Any) -> Layout:
    return Layout(f"table{old.number}", f"table{old.number}", old.last.fields, key)


def add_table_and_copy(old: Release) -> Release:
    new = _new_table(old, int)
    return old.amended(*old.tables, new, step=Copy(old.tables[0].stored, new.stored))


def rename_table(old: Release) -> Release:
    return old.amended(*old.with_last(name=f"renamed{old.number}"))


def rename_field(old: Release) -> Release:
    first, *others = old.last.fields
    return old.amended(*old.with_last(fields=(replace(first, name=f"renamed{old.number}"), *others)))


def add_field(old: Release) -> Release:
    name = f"field{old.number}"
    return old.next(*old.with_last(fields=(*old.last.fields, Field(name, name, default="default"))))


def add_field_and_copy(old: Release) -> Release:
    new = add_field(old)
    source, target = (f"{old.last.stored}.{new.last.fields[at].stored}" for at in (0, -1))
    return replace(new, step=Copy(source, target))


def widen_field(old: Release) -> Release:
    first, *others = old.last.fields
    return old.next(*old.with_last(fields=(replace(first, kind=first.kind | None), *others)))


def widen_keys(old: Release) -> Release:
    return old.next(*old.with_last(key=str | int))


def convert_field(old: Release) -> Release:
    *others, last = old.last.fields
    upgrades = (*old.last.upgrades, (old.version, old.last.fields))
    return old.next(*old.with_last(fields=(*others, replace(last, kind=list[str], default=None)), upgrades=upgrades))


def remove_field(old: Release) -> Release:
    first, *others = old.last.fields
    return old.next(*old.with_last(fields=tuple(others)), dropped=f"{old.last.stored}.{first.stored}")


def remove_field_and_convert(old: Release) -> Release:
    return remove_field(replace(old, tables=convert_field(old).tables))


def remove_table(old: Release) -> Release:
    first, *others = old.tables
    return old.next(*others, dropped=first.stored)


def change_keys_and_copy(old: Release) -> Release:
    new = _new_table(old, int)
    return old.next(old.last, *old.tables[:-1], new, step=Copy(old.last.stored, new.stored))


def change_keys_and_start_empty(old: Release) -> Release:
    return old.next(*old.tables[:-1], replace(_new_table(old, int), name=old.last.name), dropped=old.last.stored)


RECIPES: list[Callable[[Release], Release]] = [
    add_command,
    add_table_and_copy,
    rename_table,
    rename_field,
    add_field,
    add_field_and_copy,
    widen_field,
    widen_keys,
    convert_field,
    remove_field,
    remove_field_and_convert,
    remove_table,
    change_keys_and_copy,
    change_keys_and_start_empty,
]

# ---- programs


def fitted(row: Row, fields: tuple[Field, ...]) -> Row:
    """Return what a row becomes in a type with these fields."""
    values = {each: row.get(each.stored, each.default) for each in fields}
    return {
        each.stored: [value] if isinstance(value, str) and "list" in str(each.kind) else value
        for each, value in values.items()
    }


def row_of(record: Any, fields: tuple[Field, ...]) -> Row:
    return {each.stored: getattr(record, each.name) for each in fields}


class _Record:
    """The dataclass with some fields."""

    def __init__(self, fields: tuple[Field, ...]) -> None:
        self.fields = fields
        declared = [
            (
                each.name,
                Annotated[each.kind, StoredAs(each.stored)],
                field(default=each.default) if each.default else field(),
            )
            for each in fields
        ]
        self.kind = make_dataclass("Record", declared, kw_only=True)

    def create(self, row: Row) -> Any:
        values = fitted(row, self.fields)
        return self.kind(**{each.name: values[each.stored] for each in self.fields})

    def upgrade_to(self, new: _Record) -> Callable[[Any], Any]:
        def upgrade(old: Any) -> Any:
            return new.create(row_of(old, self.fields))

        upgrade.__annotations__ = {"old": self.kind}
        return upgrade


def class_of(release: Release) -> Any:
    """Return the replicated class of a release. Its command `store` takes a row as JSON."""
    layouts = {each.stored: each for each in release.tables}
    records = {each.stored: _Record(each.fields) for each in release.tables}

    def store(self: Any, table: str, key: str, row: str) -> None:
        layout = layouts[table]
        typed_key = int(key) if "int" in str(layout.key) else key
        getattr(self, layout.name)[typed_key] = records[table].create(json.loads(row))

    def nothing(self: Any) -> None: ...

    body: dict[str, Any] = {"store": command(store), **{name: command(nothing) for name in release.commands}}
    for each in release.tables:
        history = [*(_Record(fields) for _, fields in each.upgrades), records[each.stored]]
        functions = [old.upgrade_to(new) for old, new in pairwise(history)]
        upgrade = {version: function for (version, _), function in zip(each.upgrades, functions, strict=True)}
        body[each.name] = Table(history[-1].kind, key=each.key, stored_as=each.stored, upgrade=upgrade)
    words = {"name": "shop", "version": release.version, "dropped": release.dropped}
    return types.new_class("Shop", (Replicated,), words, lambda names: names.update(body))


def machines_of(*releases: Release) -> list[Any]:
    """Return the `machines=` of the last release, with a chain from the version of the first."""
    machines = [class_of(each)() for each in {each.version: each for each in releases}.values()]
    return [Migration(old=old, new=new) for old, new in pairwise(machines)] or machines
