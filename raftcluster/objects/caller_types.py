"""Compatibility check between a running method and a caller that has another version of the class.

`upgrade=` converts a value when it is read from a row. A value passed between the two versions as an argument or a
result would be converted twice, or never, except for the results that `earlier_results` converts. In addition, a
command must not run if its caller could not read the result.

The node may not have the caller's class, so a handle sends its method's `MethodTypes` along with the call, and the node
compares them with those of the running class. They never enter the log. A command needs no such check if the node has
only the caller's version of the class.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from raftcluster.codec import Value, pack, unpack
from raftcluster.objects.encoding import ANY, Encoding
from raftcluster.objects.type_changes import faults


class MethodTypes(NamedTuple):
    """Type information about one method in one version of a class."""

    version: int
    tables: dict[str, int]
    """The tables whose values may appear in the arguments or the result.

    Maps each stored table name to the last version whose rows the table's `upgrade=` converts, or 0.
    """
    result: Encoding
    earlier_results: dict[int, Encoding]
    """The types as which the caller reads the results of earlier versions, by the last version that they serve."""
    value_parameters: frozenset[str] | None
    """The parameters that may contain values which `upgrade=` converts. None for a caller of release 2.0."""

    def packed(self) -> bytes:
        """Return the wire format in which a handle sends these types."""
        earlier = {last: _to_value(each) for last, each in self.earlier_results.items()}
        return pack([self.version, self.tables, _to_value(self.result), earlier, sorted(self.value_parameters or ())])

    def converted_as(self, version: int) -> int:
        """Return the key in `earlier_results` that serves a result of `version`, or 0 if there is none."""
        return min((last for last in self.earlier_results if version <= last), default=0)


class TypedCall(NamedTuple):
    """A command or batch with its caller's packed `MethodTypes`, for `screening.Screening` to check."""

    command: Value
    caller: bytes


@lru_cache(maxsize=1024)
def objection(caller_types: bytes, running_types: bytes, *, is_command: bool, has_values: bool) -> str:
    """Return why the caller's version of a method is incompatible with the cluster's, or an empty string.

    `has_values` says whether the call has an argument for one of the caller's `value_parameters`.
    """
    caller = unpack_types(caller_types)
    running = unpack_types(running_types)
    if not has_values and (last := caller.converted_as(running.version)):
        if _can_read(caller.earlier_results[last], running.result):
            return ""
    earlier, later = sorted([caller, running], key=lambda each: each.version)
    if any(later.tables.get(table, 0) >= earlier.version for table in earlier.tables):
        return f"values of version {caller.version}, which upgrade= would convert twice or not at all"
    if is_command and caller.version != running.version and not _can_read(caller.result, running.result):
        return f"a result of version {caller.version}, which cannot hold all that the command may return"
    return ""


def _can_read(reader: Encoding, result: Encoding) -> bool:
    return reader is ANY or all(each.kind == "dropped" for each in faults(result.text, reader))


@lru_cache(maxsize=1024)
def unpack_types(packed: bytes) -> MethodTypes:
    """Unpack the output of `MethodTypes.packed`.

    Its encodings can be used only to compare types, not to convert values.
    """
    version, tables, result, *more = unpack(packed)
    earlier, parameters, *_ = more or ({}, None)
    return MethodTypes(
        int(version),
        {name: int(last) for name, last in tables.items()},
        _from_value(result),
        {int(last): _from_value(each) for last, each in earlier.items()},
        None if parameters is None else frozenset(parameters),
    )


def can_contain(outer: Encoding, inner: Encoding) -> bool:
    """Return whether a value of type `outer` may be, or contain, a value of type `inner` other than None."""
    if inner.form in ("union", "tagged"):
        return any(can_contain(outer, each) for each in inner.parts)
    return inner.text != "None" and inner.text in _texts_within(outer)


def _texts_within(encoding: Encoding) -> Iterator[str]:
    yield encoding.text
    for part in (*encoding.parts, *(encoding.fields or {}).values()):
        yield from _texts_within(part)


def _to_value(encoding: Encoding) -> Value:
    fields = None if encoding.fields is None else {name: _to_value(each) for name, each in encoding.fields.items()}
    needed = sorted(encoding.required | encoding.varying)
    return [encoding.text, encoding.form, list(map(_to_value, encoding.parts)), fields, needed]


def _from_value(value: Value) -> Encoding:
    text, form, parts, fields, needed = value
    if text == ANY.text:
        return ANY
    return ANY._replace(
        text=str(text),
        form=str(form),
        parts=tuple(map(_from_value, parts)),
        fields=None if fields is None else {name: _from_value(each) for name, each in fields.items()},
        required=frozenset(needed),
    )
