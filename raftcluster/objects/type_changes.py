"""Recursive comparison of the type with which values were stored and the type that will read them.

The old type is given as its `Encoding.text`. The catalog stores that string, so the application does not need the old
class.

This module is pure: it uses no clock and does no input or output.
"""

import re
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from raftcluster.objects.encoding import ANY, Encoding

_QUOTED: Final = r"""b?'(?:[^'\\]|\\.)*'|b?"(?:[^"\\]|\\.)*\""""
_LITERALS: Final = {
    "None": "None",
    "bool": "True|False",
    "int": r"-?\d+",
    "float": r"-?\d+(\.\d+)?e[-+]\d+|-?\d+\.\d+",
    "str": "['\"].*",
    "bytes": "b['\"].*",
}
"""Maps each scalar type to the pattern of its literals."""
_READERS: Final = {
    "list": ("list", "tuple"),
    "tuple": ("list", "tuple"),
    "recursive": ("recursive",),
    "set": ("list", "tuple", "set", "frozenset"),
    "frozenset": ("list", "tuple", "set", "frozenset"),
}
"""Maps each collection type to the types that can read it losslessly.

A set cannot read a list or tuple, because the order and any duplicates would be lost.
"""


class Fault(NamedTuple):
    """An incompatibility between the type with which values were stored and the new type that reads them."""

    kind: Literal["unreadable", "dropped", "varying"]
    """The kind of fault.

    A value cannot be decoded ("unreadable"), a stored field is lost ("dropped"), or the default of a new field may
    differ between reads ("varying"). A new required field is "unreadable".
    """
    fields: tuple[str, ...] = ()
    """The path to the fault, as stored field names. Collections, dicts and unions add no name."""


def faults(old: str, new: Encoding) -> list[Fault]:
    """Return the faults that arise when `new` reads values stored as `old`. A harmless change has none."""
    if old == new.text:
        return []
    return [fault for option in _split(old, " | ") for fault in _faults_of_option(option, new)]


def table_types(signature: str) -> tuple[str, str]:
    """Return the descriptions of the key type and the value type in a table's `TableType.text`."""
    table = _split(signature, " of ")[0]
    key, *value = _split(table.removeprefix("Table[").removesuffix("]"), ", ")
    return key, ", ".join(value)


def upgraded_versions(signature: str) -> list[int]:
    """Return the versions that `upgrade=` names in a table's `TableType.text`."""
    found = re.finditer(rf"{_QUOTED}|, after version ([0-9]+) from ", signature)
    return [int(each[1]) for each in found if each[1]]


def field_paths(text: str) -> set[tuple[str, ...]]:
    """Return the paths of all fields within the type that `text` describes, in the form of `Fault.fields`."""
    paths = set()
    enclosing: list[str] = []
    for match in re.finditer(rf"{_QUOTED}|(\w+): |[{{}}]", text):
        if match[0] == "{":
            enclosing.append("")
        elif match[0] == "}":
            enclosing.pop()
        elif match[1]:
            enclosing[-1] = match[1]
            paths.add(tuple(enclosing))
    return paths


def _faults_of_option(old: str, new: Encoding) -> list[Fault]:
    """Return the faults of reading the non-union type `old` with whichever union member of `new` fits it best."""
    found = [_compare(old, option) for option in _options(new)]
    return min(found, key=lambda each: (Fault("unreadable") in each, len(each)))


def _options(encoding: Encoding) -> list[Encoding]:
    """Return the members of a union, or else the type itself."""
    if encoding.form != "union":
        return [encoding]
    return [option for part in encoding.parts for option in _options(part)]


def _compare(old: str, new: Encoding) -> list[Fault]:
    """Compare two non-union types. As an exception, `new` may be a literal with several choices."""
    if old in _split(new.text, " | ") or _is_scalar_of(old, new):
        return []
    if old.startswith("{") and new.fields is not None:
        return list(_faults_of_record(old, new))
    if new.form == "tagged":
        old_tag, _, old_inner = old.partition(" ")
        if new.text.startswith(f"{old_tag} "):
            return faults(old_inner, new.parts[0])
    elif match := re.fullmatch(r"(\w+)[\[(](.*)[\])]", old):
        kind = match[1]
        arguments = _split(match[2], ", ")
        if kind in ("enum", "flags") and new.text.startswith(f"{kind}("):
            members = _split(new.text.removeprefix(f"{kind}(").removesuffix(")"), ", ")
            if set(arguments) <= set(members):
                return []
        elif readers := _readers_of_items(kind, arguments, new):
            return [fault for text, reader in zip(arguments, readers, strict=False) for fault in faults(text, reader)]
    return [Fault("unreadable")]


def _is_scalar_of(old: str, new: Encoding) -> bool:
    """Return whether `old` is a scalar or a literal whose values `new` reads unchanged."""
    if new is ANY:
        return old in _LITERALS or any(re.fullmatch(pattern, old) for pattern in _LITERALS.values())
    return new.text in _LITERALS and re.fullmatch(_LITERALS[new.text], old) is not None


def _readers_of_items(kind: str, arguments: list[str], new: Encoding) -> tuple[Encoding, ...]:
    """Return the encodings with which `new` reads the items of an old container type, or () if it cannot read them."""
    if kind == "dict":
        return new.parts if new.form == "dict" else ()
    is_fixed = kind == "tuple" and arguments[-1] != "..."
    if new.form == "fixed tuple":
        return new.parts if is_fixed and len(arguments) == len(new.parts) else ()
    if new.form in _READERS.get(kind, ()):
        return new.parts * (len(arguments) if is_fixed else 1)
    return ()


def _faults_of_record(old: str, new: Encoding) -> Iterator[Fault]:
    new_fields = new.fields or {}
    pairs = (each.partition(": ") for each in _split(old[1:-1], ", ") if each)
    old_fields = {name: text for name, _, text in pairs}
    for name, text in old_fields.items():
        if name not in new_fields:
            yield Fault("dropped", (name,))
            continue
        for fault in faults(text, new_fields[name]):
            yield Fault(fault.kind, (name, *fault.fields))
    for name in sorted(new_fields.keys() - old_fields.keys()):
        if name in new.required:
            yield Fault("unreadable", (name,))
        elif name in new.varying:
            yield Fault("varying", (name,))


def _split(text: str, separator: str) -> list[str]:
    """Split the text at each separator that is outside brackets and quotes."""
    parts = []
    start = 0
    depth = 0
    for match in re.finditer(rf"{_QUOTED}|[\[({{}})\]]|{re.escape(separator)}", text):
        token = match[0]
        if token in ("[", "(", "{"):
            depth += 1
        elif token in ("]", ")", "}"):
            depth -= 1
        elif token == separator and depth == 0:
            parts.append(text[start : match.start()])
            start = match.end()
    return [*parts, text[start:]]
