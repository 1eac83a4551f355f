"""Conversion of the results that an earlier version of a class returns to a caller with a later one.

Until the switch, an upgraded host calls the commands of the old class. A table's value in such a result passes through
the table's `upgrade=`, as a row does when it is read:

1. The caller's `MethodTypes` say as which type it would read the result of each earlier version.
2. The node accepts the call if the running version's result fits that type, and marks the result with its version.
3. The handle decodes a marked result with the encoding that `earlier_results` has built for that version.

A value is converted only where it is certain to be a table's. In a ready-made object, that is wherever the annotation
has `V`. In another method, it is wherever the result has the table's type, provided that this contains a record before
and after the upgrade. An `int` in a result may mean anything.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import NoneType
from typing import Any, Final, TypeVar, Union, get_args, get_origin

from raftcluster.codec import Value
from raftcluster.objects.caller_types import can_contain
from raftcluster.objects.encoding import Encoding, Mismatch, encoding_of
from raftcluster.objects.methods import Signature
from raftcluster.objects.table_type import TableType

_MARK: Final = "\0raftcluster result"
"""The only key of a marked result. It cannot collide with a field name."""


def marked(result: Value, last_version: int) -> Value:
    """Return the result of a version up to `last_version`, in the form in which it is sent to a later caller."""
    return {_MARK: [last_version, result]}


def decode_result(plain: Value, own: Encoding, earlier: dict[int, Encoding]) -> Any:
    """Decode a result with the encoding of the caller's version, or with one of `earlier` if it is marked."""
    if type(plain) is dict and _MARK in plain:
        last_version, result = plain[_MARK]
        return earlier[last_version].decode(result)
    return own.decode(plain)


def earlier_results(method: Signature, tables: Sequence[TableType], version: int) -> dict[int, Encoding]:
    """Return the encodings that read and convert a method's earlier results, by the last version that they serve.

    `tables` and `version` are those of the method's class. The result is empty if a value's table is uncertain.
    """
    reader_of = _ready_made_reader if method.is_ready_made else _own_reader
    found = {}
    for last_version in sorted({each for table in tables for each in table.last_versions}):
        reader = reader_of(method, tables, version, last_version)
        if reader is None:
            return {}
        found[last_version] = reader
    return found


def _ready_made_reader(method: Signature, tables: Sequence[TableType], version: int, last: int) -> Encoding | None:
    annotation, scope = method.result_annotation
    items = next((table for table in tables if table.label != table.name), None)
    if items is None:  # A subclass has declared the table again.
        return None
    result = scope.resolve(annotation, opens_names=False).type
    is_optional_value = get_origin(result) is Union and any(isinstance(each, TypeVar) for each in get_args(result))
    if is_optional_value and NoneType in items.reader_of(last).scalars:
        return None  # None may be a value to convert, or mean that there is none.
    values = {each: (_converting(items, last), scope) for each in scope.variables if each.__name__ == "V"}
    return encoding_of(annotation, replace(scope, variables={**scope.variables, **values}))


def _own_reader(method: Signature, tables: Sequence[TableType], version: int, last: int) -> Encoding | None:
    annotation, scope = method.result_annotation
    by_type: dict[tuple[Any, ...], list[TableType]] = {}
    for table in tables:
        by_type.setdefault(_identity(table.reader_of(version)), []).append(table)
    readers = {
        identity: _converting(table, last)
        for identity, (table, *others) in by_type.items()
        if _is_recognizable(table, last, version) and all(table.converts_like(each, last) for each in others)
    }

    def with_values_as(substitutes: Mapping[tuple[Any, ...], Encoding]) -> Encoding:
        return encoding_of(annotation, replace(scope, substitute=lambda each: substitutes.get(_identity(each))))

    rest = with_values_as(dict.fromkeys(readers, encoding_of(None, scope)))
    if any(table.converted >= last and can_contain(rest, table.reader_of(version)) for table in tables):
        return None
    return with_values_as(readers)


def _identity(encoding: Encoding) -> tuple[Any, ...]:
    """Return a key that tells apart two record classes with the same fields."""
    return encoding.text, *(each.record for each in encoding.walk())


def _is_recognizable(table: TableType, last_version: int, version: int) -> bool:
    """Return whether a value of the table's type in a result must be meant as one of its values."""
    old, new = table.reader_of(last_version), table.reader_of(version)
    # A union merges with the one around it, and so cannot be found there.
    return new.form != "union" and all(any(each.record for each in kind.walk()) for kind in (old, new))


def _converting(table: TableType, last_version: int) -> Encoding:
    """Return the encoding of the table's values in `last_version`, with a decoder that also upgrades them."""
    old = table.reader_of(last_version)

    def decode(plain: Value) -> Any:
        value = old.decode(plain)
        try:
            return table.upgraded(value, last_version)
        except Exception as error:  # The command was applied, which the caller has to be told.
            raise Mismatch(f"a value for which upgrade= raises {type(error).__name__}") from error

    return old._replace(decode=decode, scalars=frozenset(), members=(), choices=())
