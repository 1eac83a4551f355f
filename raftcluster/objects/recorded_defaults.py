"""The defaults that old rows get for fields that were added after they were written.

If such a field got the default of the reading class, editing that default would change the stored data, and nodes with
different programs would disagree. Nodes therefore add their class's defaults to their announcement. The cluster records
each field's default once, when the first version with that field is enabled. The node completes an old row whenever it
is read, and before it goes to a handle.

A default is recorded with the *path* of its field, so that a row can be completed without knowing its class. A path is
a list of steps into the plain value, and ends with the name of the field:

    "name"    a field of a record
    None      each item of a collection, or each pair of a dict
    0, 1      one item of a tuple, or the key or the value of a pair
    ["Tag"]   the value of this member of a union

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value, pack, unpack
from raftcluster.machine import ReadTables, Tables
from raftcluster.objects.encoding import Encoding, Scope, encoding_of
from raftcluster.objects.row_format import FACTS, HEAD, VALUE_IN_ROW

Path = list[Any]


class FieldDefault(NamedTuple):
    """The default that one version of a class has for a field that older rows may lack."""

    version: int
    """The version of the class."""
    prefix: bytes
    """The prefix of the table."""
    row_version: int
    """The version that wrote the rows."""
    path: Path
    value: bytes
    """The packed default."""


FIELD_DEFAULTS: Final = encoding_of(list[FieldDefault], Scope())


def defaults_within(encoding: Encoding) -> Iterator[tuple[Path, bytes]]:
    """Yield the path and the packed default of each field within a type that has a constant default."""
    for name, value in encoding.defaults.items():
        yield [name], pack(value)
    for steps, inner in steps_into(encoding):
        for path, packed in defaults_within(inner):
            yield [*steps, *path], packed


def steps_into(encoding: Encoding) -> list[tuple[Path, Encoding]]:
    """Return the types directly within a type, each with the steps that lead to it."""
    if encoding.fields is not None:
        return [([name], each) for name, each in encoding.fields.items()]
    match encoding.form:
        case "union":
            return [([], each) for each in encoding.parts]
        case "tagged":
            tag, _, _ = encoding.text.partition(" ")
            return [([[tag]], each) for each in encoding.parts]
        case "fixed tuple":
            return [([position], each) for position, each in enumerate(encoding.parts)]
        case "dict":
            return [([None, position], each) for position, each in enumerate(encoding.parts)]
    return [([None], each) for each in encoding.parts]


def unrecorded(tables: ReadTables, defaults: Iterable[FieldDefault]) -> list[FieldDefault]:
    """Return those of `defaults` whose fields have no recorded default."""
    return [
        each
        for each in defaults
        if all(path != each.path for path, _ in _recorded(tables, each.prefix, each.row_version))
    ]


def record(tables: Tables, defaults: Iterable[FieldDefault]) -> None:
    """Record each of `defaults`, unless its field has a recorded default."""
    for each in defaults:
        if each.path and unrecorded(tables, [each]):
            recorded = [*_recorded(tables, each.prefix, each.row_version), [each.path, each.value]]
            tables.put(FACTS, _key(each.prefix, each.row_version), pack(recorded))


def complete_value(tables: ReadTables, prefix: bytes, row_version: int, plain: Value) -> None:
    """Add the recorded defaults of the fields that it lacks to the unpacked value of a row."""
    for path, default in _recorded(tables, prefix, row_version):
        _fill(plain, path, default)


def complete_row(tables: ReadTables, key: bytes, row: bytes | None, latest_version: int) -> bytes | None:
    """Return the row of `key` as a handle gets it, with the recorded defaults of the fields that it lacks."""
    if row is None or latest_version == 1:
        return row
    _, row_version, _ = HEAD.unpack_from(row)
    if row_version >= latest_version:
        return row
    prefix = key[: key.index(0) + 1]
    if not _recorded(tables, prefix, row_version):
        return row
    plain = unpack(row[VALUE_IN_ROW])
    complete_value(tables, prefix, row_version, plain)
    return row[: HEAD.size] + pack(plain)


def _fill(plain: Value, path: Path, default: bytes) -> None:
    *steps, field = path
    for each in values_at(plain, steps):
        if type(each) is dict and type(field) is str and field not in each:
            each[field] = unpack(default)


def values_at(plain: Value, path: Path) -> list[Value]:
    """Return the parts of an unpacked value to which `path` leads."""
    if not path:
        return [plain]
    step, *rest = path
    inner = []
    if type(plain) is dict and type(step) is str:
        inner = [plain.get(step)]
    elif type(plain) is list:
        if step is None:
            inner = plain
        elif type(step) is int:
            inner = plain[step : step + 1]
        elif step == plain[:1]:
            inner = plain[1:]
    return [found for each in inner for found in values_at(each, rest)]


def _recorded(tables: ReadTables, prefix: bytes, row_version: int) -> list[tuple[Path, bytes]]:
    """Return the paths and defaults for a table's rows of one version, oldest first. Do not modify them."""
    row = tables.get(FACTS, _key(prefix, row_version))
    return [] if row is None else _unpack_cached(row)


@lru_cache(256)
def _unpack_cached(row: bytes) -> list[tuple[Path, bytes]]:
    return list(unpack(row))


def _key(prefix: bytes, row_version: int) -> bytes:
    return b".defaults %b%d" % (prefix, row_version)
