"""Detection of arguments that another version of a class would accept but silently alter.

Decoding is lenient, because a class must be able to read old rows: it ignores unknown fields and fills in missing ones.
For an argument, that would mean silent data loss. A newer caller's field would be dropped, and an older caller would
reset a field that it does not know about.

The node may not have the caller's class, so a handle attaches a `Note` to each encoded record, describing what that
class knows. The node uses the notes to check the arguments, and strips them before the command enters the log.

This module is pure: it uses no clock and does no input or output.
"""

import re
from collections.abc import Callable, Mapping
from itertools import pairwise
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value, pack
from raftcluster.internal.retries.fingerprints import NOTE_KEY
from raftcluster.objects.encoding import Encoding, Mismatch

_EXACT_WORDS: Final = frozenset({"None", "bool", "int", "str", "bytes", "list", "tuple", "dict"})
"""Names of the types whose decoding never alters a value.

A type that is built only from these either rejects a value or keeps it intact.
"""

Parameters = Mapping[str, Encoding]
"""The encodings of a method's parameters by name."""


class Misfit(Exception):
    """The class would alter an argument. The message gives the path, as in "value: blocked is unknown"."""


class Note(NamedTuple):
    """Metadata about one encoded record, from the caller's class. Sent as a list."""

    version: int
    """The version of the caller's class."""
    converted: int
    """The last version whose rows the caller's class converts with `upgrade=`, or 0.

    An upgrade may set a new field to something other than its default. A node that runs version `converted` or an
    earlier one therefore must not drop the field, even if the field is listed in `spare`.
    """
    spare: list[str]
    """The fields that have their default values or that a typed dict omits. Dropping them loses no data."""


def can_change(encoding: Encoding) -> bool:
    """Return whether decoding with `encoding` might silently alter a value from another version of the class."""
    return encoding.fields is not None or not set(re.findall(r"\w+|\{", encoding.text)) <= _EXACT_WORDS


def add_notes(parameters: Parameters, given: dict[str, Value], version: int, converted: int) -> None:
    """Add a note to each record in the encoded arguments `given`. See `Note` for `version` and `converted`."""

    def add(encoding: Encoding, plain: Any) -> None:
        if encoding.fields is not None and type(plain) is dict:
            spare = [name for name in encoding.fields if name not in plain or _has_default(encoding, name, plain[name])]
            plain[NOTE_KEY] = [version, converted, spare]

    _visit_each(parameters, given, add)


def has_notes(given: dict[str, Value]) -> bool:
    """Return whether any record among the encoded arguments has a note."""
    return bool(_noted_within(given))


def check_and_remove_notes(parameters: Parameters, given: dict[str, Value], version: int, *, is_command: bool) -> None:
    """Check the encoded arguments `given` against this version of the class, and then strip their notes.

    Values that the class rejects anyway, such as an unknown enum member, pass this check. Missing fields are checked
    only if `is_command` is true, because a read stores nothing.

    Raises:
        Misfit: The class would alter an argument. The arguments are left untouched.
    """
    noted: list[dict[str, Value]] = []

    def check(encoding: Encoding, plain: Any) -> None:
        if encoding.text == "Any":
            noted.extend(_noted_within(plain))
        elif encoding.fields is not None and type(plain) is dict:
            noted.append(plain)
            if plain.keys() - {NOTE_KEY} != encoding.fields.keys():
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
        record.pop(NOTE_KEY, None)


def _has_default(record: Encoding, name: str, plain: Value) -> bool:
    if name not in record.defaults:
        return False
    default = record.defaults[name]
    # The packed values are compared, because 0, 0.0 and False are equal in Python.
    return plain is default or pack(default) == pack(_without_notes(plain))


def _note_of(record: dict[str, Value]) -> Note | None:
    """Return the note of an encoded record, or None if it has none, as in a call made without a handle."""
    match record.get(NOTE_KEY):
        case [int(version), int(converted), list(spare), *_]:
            return Note(version, converted, spare)
    return None


def _check_unknown_fields(record: Encoding, plain: dict[str, Value], note: Note | None, version: int) -> None:
    """Raise `Misfit` for a field that would be dropped, unless the caller's class would restore the same value."""
    spare = note.spare if note is not None and note.converted < version else ()
    for name in plain:
        if name not in (record.fields or ()) and name != NOTE_KEY and name not in spare:
            raise Misfit(f"{name!s:.80} would be dropped")


def _check_missing_fields(record: Encoding, plain: dict[str, Value], note: Note | None, version: int) -> None:
    """Raise `Misfit` for a field that the caller does not know, because its default could replace a stored value.

    A caller with a newer version of the class may omit any field.
    """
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
    """Raise `Misfit` unless the items are sorted and distinct, as they are if the caller also uses a set."""
    packed = [pack(_without_notes(each)) for each in items]
    if any(earlier > later for earlier, later in pairwise(packed)) or _has_duplicates(items):
        raise Misfit(f"{encoding.text} would lose the order or the repetitions of a list")


def _has_duplicates(items: list[Value]) -> bool:
    """Return whether the sorted `items` contain a duplicate string or integer.

    Other types are ignored, because distinct set items, such as two NaNs, may have the same encoding.
    """
    return any(type(earlier) in (int, str) and earlier == later for earlier, later in pairwise(items))


def _check_single_value(encoding: Encoding, plain: Value) -> None:
    """Raise `Misfit` if decoding and re-encoding would change the value.

    That happens with unknown flags, for example, or with a large `int` that is read as a `float`.
    """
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
            if NOTE_KEY in value:
                found.append(value)
    return found


def _without_notes(plain: Value) -> Value:
    if type(plain) is list:
        return list(map(_without_notes, plain))
    if type(plain) is dict:
        return {name: _without_notes(each) for name, each in plain.items() if name != NOTE_KEY}
    return plain


# ---- traversal of an encoded value


def _visit_each(encodings: Parameters, values: dict[str, Value], visit: Callable[[Encoding, Any], None]) -> None:
    """Call `_walk` on each of `values` with the encoding of the same name.

    Values that have no encoding, or whose type is one of `_EXACT_WORDS`, are skipped. The message of a `Misfit` is
    prefixed with the value's name.
    """
    for name, encoding in encodings.items():
        if name in values and encoding.text not in _EXACT_WORDS:
            try:
                _walk(encoding, values[name], visit)
            except Misfit as misfit:
                raise Misfit(f"{name}: {misfit}") from None


def _walk(encoding: Encoding, plain: Any, visit: Callable[[Encoding, Any], None]) -> None:
    """Call `visit` on the value and, recursively, on its contents, as far as its shape matches the encoding."""
    visit(encoding, plain)
    if type(plain) is dict and encoding.fields is not None:
        _visit_each(encoding.fields, plain, visit)
    elif type(plain) in (list, dict):
        for part, item in _contents(encoding, plain):
            _walk(part, item, visit)


def _contents(encoding: Encoding, plain: Any) -> list[tuple[Encoding, Any]]:
    """Return the values in an encoded container, each with its encoding."""
    parts = encoding.parts
    if encoding.target is not None:
        return [(encoding.target(), plain)]
    if encoding.form in ("union", "recursive"):
        return [(each, plain) for each in parts]  # At most one member matches the value's shape or tag.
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
