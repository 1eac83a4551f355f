"""Validation of values against a subset of JSON Schema (draft 2020-12), extended with the type `bytes`.

A document describes the keys below a prefix, as `{"properties": {name: schema, ...}, ...}`. For example,
`antispam/threshold` is the property `threshold` in the document for `antispam`. A document with an unsupported keyword
is rejected.

`pattern` is checked by the node on which a change is made, not by the state machine, because a regular expression can
take very long and its syntax depends on the Python version.

This module does no I/O.
"""

import operator
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.rules import InvalidValue, canonical

SCHEMA_STEPS: Final = 100_000
"""Maximum number of steps for validating the values of one transaction. That many steps take about 0.2 s."""

assert limits.CONFIG_VALUE_ITEMS < SCHEMA_STEPS, "The largest value can be validated."


Document = Mapping[str, Any]

_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "number": (int, float),
    "string": (str,),
    "bytes": (bytes,),
    "array": (list,),
    "object": (dict,),
}
_NUMBERS: Final[dict[str, Callable[[float, float], bool]]] = {
    "minimum": operator.ge,
    "maximum": operator.le,
    "exclusiveMinimum": operator.gt,
    "exclusiveMaximum": operator.lt,
    "multipleOf": lambda value, step: value % step == 0,
}
_COUNTS: Final = ("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties")
_NOTES: Final = ("title", "description", "default", "examples", "format", "deprecated")
_SEGMENT: Final = re.compile(r"[a-z0-9_.-]+", re.ASCII)


def check_document(document: Value, *, patterns: bool = False) -> None:
    """Raise `InvalidValue` unless `document` is a valid schema document for the settings below a prefix.

    If `patterns` is true, also raise it for a regular expression that this Python version cannot compile.
    """
    if type(document) is not dict or type(document.get("properties")) is not dict:
        raise _invalid("a schema describes the settings below a prefix, by name")
    if unknown := set(document) - {"properties", "title", "description", "type", "required", "additionalProperties"}:
        raise _invalid(f"{min(map(str, unknown))} is no keyword of a schema of settings")
    for name, schema in document["properties"].items():
        if type(name) is not str or not _SEGMENT.fullmatch(name):
            raise _invalid(f"{name!a:.80} cannot be the last part of a key")
        _check_schema(schema, name, patterns)


class Validation:
    """State of one validation run over one or more values: whether to check patterns, and the step budget."""

    def __init__(self, *, patterns: bool = False) -> None:
        self.patterns = patterns
        self._steps_left = SCHEMA_STEPS

    def step(self) -> None:
        """Count one step. Raise `InvalidValue` beyond `SCHEMA_STEPS`, so that validation cannot stall the node."""
        self._steps_left -= 1
        if self._steps_left < 0:
            raise InvalidValue(
                f"what is set takes more than {SCHEMA_STEPS} steps to be judged",
                subject="schema",
                remedy="fewer items at once, or fewer kinds of them",
            )


def check_setting(document: Document, prefix: str, key: str, value: Value, validation: Validation) -> None:
    """Raise `InvalidValue` unless `value` is valid for `key`. The message names the key, path and violated bound."""
    name = key.removeprefix(f"{prefix}/")
    schema = document["properties"].get(name)
    if schema is None:
        known = ", ".join(sorted(document["properties"])[:20])
        raise InvalidValue(f"{prefix} has no setting {name}", subject=key, remedy=f"there are {known}")
    problem = _problem(schema, value, validation)
    if problem is not None:
        raise InvalidValue(f"{key}{problem}", subject=key)


def _problem(schema: Document, value: Value, validation: Validation) -> str | None:
    """Return the first validation problem, prefixed with its path in the value, or None if the value is valid."""
    validation.step()
    types = schema.get("type")
    if types is not None:
        names = [types] if type(types) is str else types
        if not any(type(value) in _TYPES[name] for name in names):
            return f" takes {' or '.join(names)}, not {value!a:.60}"
    for keyword in ("enum", "const"):
        if keyword in schema:
            allowed = schema["enum"] if keyword == "enum" else [schema["const"]]
            if canonical(value) not in map(canonical, allowed):
                return f" takes one of {', '.join(ascii(each) for each in allowed)}, not {value!a:.60}"
    if either := schema.get("anyOf"):
        problems = [_problem(each, value, validation) for each in either]
        if None not in problems:
            return problems[0]
    if (one := schema.get("oneOf")) is not None:
        fitting = sum(_problem(each, value, validation) is None for each in one)
        if fitting != 1:
            return f" fits {fitting} of its kinds, not one: {value!a:.60}"
    if type(value) in (int, float):
        for keyword, is_within in _NUMBERS.items():
            if keyword in schema and not is_within(value, schema[keyword]):
                return f" is {value}, out of range: {keyword} {schema[keyword]}"
    if isinstance(value, str | bytes):
        return _count_problem(schema, "Length", len(value)) or _pattern_problem(schema, value, validation)
    if isinstance(value, list):
        return _count_problem(schema, "Items", len(value)) or _items_problem(schema, value, validation)
    if isinstance(value, dict):
        return _count_problem(schema, "Properties", len(value)) or _fields_problem(schema, value, validation)
    return None


def _count_problem(schema: Document, what: str, count: int) -> str | None:
    least = schema.get(f"min{what}", 0)
    most = schema.get(f"max{what}", count)
    return None if least <= count <= most else f" has a length of {count}, out of range: {least} to {most}"


def _pattern_problem(schema: Document, value: str | bytes, validation: Validation) -> str | None:
    if "pattern" not in schema or not validation.patterns or isinstance(value, bytes):
        return None
    if not _compiles(schema["pattern"]):
        return f" cannot be judged here: this Python cannot read the pattern {schema['pattern']!a:.60}"
    return None if re.search(schema["pattern"], value) else f" does not match {schema['pattern']}: {value!a:.60}"


def _items_problem(schema: Document, value: list[Value], validation: Validation) -> str | None:
    first = schema.get("prefixItems", [])
    rest = schema.get("items", True)
    for place, item in enumerate(value):
        each = first[place] if place < len(first) else rest
        if each is False:
            return f"[{place}] is one too many"
        if each is not True and (problem := _problem(each, item, validation)):
            return f"[{place}]{problem}"
    return None


def _fields_problem(schema: Document, value: dict[str, Value], validation: Validation) -> str | None:
    for name in schema.get("required", []):
        if name not in value:
            return f" lacks {name}"
    properties = schema.get("properties", {})
    other = schema.get("additionalProperties", True)
    for name, item in value.items():
        each = properties.get(name, other)
        if each is False:
            return f" has no field {name}"
        if each is not True and (problem := _problem(each, item, validation)):
            return f".{name}{problem}"
    return None


def _check_schema(schema: Value, place: str, patterns: bool) -> None:
    """Raise `InvalidValue` unless `schema` is a valid schema for a single value."""
    if type(schema) is not dict:
        raise _invalid(f"{place}: a schema is a dict, not {schema!a:.60}")
    for keyword, given in schema.items():
        if keyword in _NOTES or keyword == "const":
            continue
        if keyword == "type":
            names = [given] if type(given) is str else given
            good = type(names) is list and bool(names) and all(type(name) is str and name in _TYPES for name in names)
        elif keyword in _NUMBERS:
            good = type(given) in (int, float) and (keyword != "multipleOf" or given > 0)
        elif keyword in _COUNTS:
            good = type(given) is int and given >= 0
        elif keyword == "pattern":
            good = type(given) is str and (not patterns or _compiles(given))
        elif keyword in ("enum", "required"):
            good = type(given) is list and (keyword == "enum" or all(type(each) is str for each in given))
        elif keyword in ("anyOf", "oneOf", "prefixItems"):
            good = type(given) is list and (bool(given) or keyword == "prefixItems")
            for number, each in enumerate(given if good else []):
                _check_schema(each, f"{place}.{keyword}[{number}]", patterns)
        elif keyword == "properties":
            good = type(given) is dict
            for name, each in (given if good else {}).items():
                _check_schema(each, f"{place}.{name}", patterns)
        elif keyword in ("items", "additionalProperties"):
            good = True
            if type(given) is not bool:
                _check_schema(given, f"{place}.{keyword}", patterns)
        else:
            raise _invalid(f"{place}: {keyword!a:.60} is no keyword that every node can judge")
        if not good:
            raise _invalid(f"{place}: {keyword} cannot be {given!a:.60}")


def _compiles(pattern: str) -> bool:
    try:
        re.compile(pattern)
    except re.error, RecursionError, OverflowError:
        return False
    return True


def _invalid(problem: str) -> InvalidValue:
    return InvalidValue(problem, subject="schema")
