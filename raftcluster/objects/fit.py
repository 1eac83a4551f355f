"""Finds the arguments that another version of a class would take, but would change on the way.

Decoding is lenient, because a class must read old rows: it ignores an unknown field, and fills in a missing one. For an
argument that would be a silent loss. A newer caller's field would be dropped, and an older caller would reset a field
that it has never seen.

A node may not have the caller's class. So a handle adds a `Note` to each encoded record, which says what that class
knows. The node checks the arguments with these notes, and removes them before the command enters the log. A node of
release 0.2 ignores them like any unknown field.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from itertools import pairwise
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value, pack
from raftcluster.objects.encoding import Encoding, Mismatch

_NOTE: Final = "\0raftcluster"
"""A record has its note under this key, which cannot be the name of a field."""
_EXACT_WORDS: Final = frozenset({"None", "bool", "int", "str", "bytes", "list", "tuple", "dict"})
"""A type whose text has only these words either refuses a value or keeps it as it is."""

Parameters = Mapping[str, Encoding]
"""The encodings of a method's parameters by name."""


class Misfit(Exception):
    """The class would change an argument. The text leads to the place, as in "value: blocked is unknown"."""


class Note(NamedTuple):
    """What the caller's class says about one record. It is sent as a list."""

    version: int
    """The version of the caller's class."""
    converted: int
    """The last version whose rows that class converts with `upgrade=`, or 0.

    An upgrade may give a new field something else than its default, so such a version cannot do without the field.
    """
    spare: list[str]
    """The fields that have their defaults, and the keys of a typed dict that were left out."""


def can_change(encoding: Encoding) -> bool:
    """Return whether a value of another version might be changed by this encoding. Others need no check."""
    return encoding.fields is not None or not set(re.findall(r"\w+|\{", encoding.text)) <= _EXACT_WORDS


def add_notes(parameters: Parameters, given: dict[str, Value], version: int, converted: int) -> None:
    """Add a note to each record among the encoded arguments `given`. `Note` describes the other arguments."""

    def add(encoding: Encoding, plain: Any) -> None:
        if encoding.fields is not None and type(plain) is dict:
            spare = [name for name in encoding.fields if name not in plain or _has_default(encoding, name, plain[name])]
            plain[_NOTE] = [version, converted, spare]

    _visit_each(parameters, given, add)


def has_notes(given: dict[str, Value]) -> bool:
    """Return whether any record among the encoded arguments has a note."""
    return bool(_noted_within(given))


def check_and_remove_notes(parameters: Parameters, given: dict[str, Value], version: int, *, is_command: bool) -> None:
    """Check the encoded arguments `given` for the class of this version, and then remove their notes.

    What the class refuses by itself passes here, such as an unknown member of an enum.

    Raises:
        Misfit: The class would change an argument. The arguments are left as they were.
    """
    noted: list[dict[str, Value]] = []

    def check(encoding: Encoding, plain: Any) -> None:
        if encoding.text == "Any":
            noted.extend(_noted_within(plain))
        elif encoding.fields is not None and type(plain) is dict:
            noted.append(plain)
            if plain.keys() - {_NOTE} != encoding.fields.keys():
                note = _note_of(plain)
                _check_unknown_fields(encoding, plain, note, version)
                if is_command:
                    _check_missing_fields(encoding, plain, note, version)
        elif encoding.form in ("set", "frozenset") and type(plain) is list:
            _check_set(encoding, plain)
        elif type(plain) in (int, str) and encoding.text not in _EXACT_WORDS:
            _check_single_value(encoding, plain)

    _visit_each(parameters, given, check)
    for record in noted:
        record.pop(_NOTE, None)


def _has_default(record: Encoding, name: str, plain: Value) -> bool:
    if name not in record.defaults:
        return False
    default = record.defaults[name]
    # The packed values are compared, because 0, 0.0 and False are equal in Python.
    return plain is default or pack(default) == pack(_without_notes(plain))


def _note_of(record: dict[str, Value]) -> Note | None:
    """Return the note of an encoded record. It has none if the caller is of release 0.2."""
    match record.get(_NOTE):
        case [int(version), int(converted), list(spare), *_]:
            return Note(version, converted, spare)
    return None


def _check_unknown_fields(record: Encoding, plain: dict[str, Value], note: Note | None, version: int) -> None:
    """Raise `Misfit` for a field that would be dropped, unless the caller's class would fill in the same again."""
    spare = note.spare if note is not None and note.converted < version else ()
    for name in plain:
        if name not in (record.fields or ()) and name != _NOTE and name not in spare:
            raise Misfit(f"{name!s:.80} would be dropped")


def _check_missing_fields(record: Encoding, plain: dict[str, Value], note: Note | None, version: int) -> None:
    """Raise `Misfit` for a field that the caller does not know, because its default could replace a stored value."""
    if note is not None and note.version > version:
        return  # The next version has dropped the field on purpose.
    for name in record.fields or ():
        if name in plain:
            continue
        if note is None:
            # A typed dict has no defaults. Without a note, a key that it lacks may have been left out on purpose.
            is_unknown = version > 1 and (name in record.defaults or name in record.varying)
        else:
            is_unknown = name not in note.spare
        if is_unknown:
            raise Misfit(f"{name} is missing, and would be reset")


def _check_set(encoding: Encoding, items: list[Value]) -> None:
    """Raise `Misfit` unless the items are sorted and distinct, as they are if the caller has a set, too."""
    packed = [pack(_without_notes(each)) for each in items]
    if any(earlier > later for earlier, later in pairwise(packed)) or _has_repetition(items):
        raise Misfit(f"{encoding.text} would lose the order or the repetitions of a list")


def _has_repetition(items: list[Value]) -> bool:
    """Return whether a text or a whole number occurs twice. Other items of a set, as NaNs, may be encoded alike."""
    return any(type(earlier) in (int, str) and earlier == later for earlier, later in pairwise(items))


def _check_single_value(encoding: Encoding, plain: Value) -> None:
    """Raise `Misfit` if the value comes back changed, as unknown flags do, or a large `int` from a `float`."""
    try:
        is_kept = encoding.encode(encoding.decode(plain)) == plain
    except Mismatch:
        return
    if not is_kept:
        raise Misfit(f"{encoding.text} would change the value")


def _noted_within(plain: Value) -> list[dict[str, Value]]:
    """Return all dicts in a plain value that have a note."""
    found = []
    unseen = [plain]
    while unseen:
        value = unseen.pop()
        if type(value) is list:
            unseen += value
        elif type(value) is dict:
            unseen += value.values()
            if _NOTE in value:
                found.append(value)
    return found


def _without_notes(plain: Value) -> Value:
    if type(plain) is list:
        return list(map(_without_notes, plain))
    if type(plain) is dict:
        return {name: _without_notes(each) for name, each in plain.items() if name != _NOTE}
    return plain


# ---- the walk through an encoded value


def _visit_each(encodings: Parameters, values: dict[str, Value], visit: Callable[[Encoding, Any], None]) -> None:
    """Walk through those of the named values that have an encoding. A `Misfit` gets the name in front."""
    for name, encoding in encodings.items():
        if name in values and encoding.text not in _EXACT_WORDS:
            try:
                _walk(encoding, values[name], visit)
            except Misfit as misfit:
                raise Misfit(f"{name}: {misfit}") from None


def _walk(encoding: Encoding, plain: Any, visit: Callable[[Encoding, Any], None]) -> None:
    """Call `visit` for the value and for all that is in it, as far as it has the form of the encoding."""
    visit(encoding, plain)
    if type(plain) is dict and encoding.fields is not None:
        _visit_each(encoding.fields, plain, visit)
    elif type(plain) in (list, dict):
        for part, item in _contents(encoding, plain):
            _walk(part, item, visit)


def _contents(encoding: Encoding, plain: Any) -> list[tuple[Encoding, Any]]:
    """Return the values in an encoded container, each with its encoding."""
    parts = encoding.parts
    if encoding.form == "union":
        return [(each, plain) for each in parts]  # At most one member has the form of a list or dict, or its tag.
    if not parts or type(plain) is not list:
        return []
    if encoding.form == "tagged":
        has_tag = len(plain) == 2 and encoding.text == f"{plain[0]} {parts[0].text}"
        return [(parts[0], plain[1])] if has_tag else []
    if encoding.form == "dict":
        return [each for pair in plain if type(pair) is list for each in zip(parts, pair, strict=False)]
    if encoding.form == "fixed tuple":
        return list(zip(parts, plain, strict=False))
    return [(parts[0], each) for each in plain]
