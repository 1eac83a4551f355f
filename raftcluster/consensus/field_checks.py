"""Checks for the values of message fields, and their derivation from the types in `messages`."""

from collections.abc import Callable
from dataclasses import dataclass
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NotRequired, Union, get_args, get_origin

from raftcluster.consensus.cluster_time import CEILING_MS
from raftcluster.consensus.receipts import Evidence
from raftcluster.internal import limits

Check = Callable[[Any], bool]

_MAX_ITEMS = 2 * limits.TABLES
"""Maximum length of a list whose type has no `MaxItems`."""
_MAX = 2**62
_ARRAY = (list, tuple)
LEAST_BYTES = 24
"""Minimum size of a packed operation in bytes. The operation's id alone takes 16.

Without a minimum, a frame full of tiny items would tie up the leader.
"""


@dataclass(frozen=True)
class MaxItems:
    """The maximum length of a list, as in `Annotated[list[Name], MaxItems(3)]`."""

    count: int


def derive(field_type: object) -> Check:
    """Return the check for a field of this type. For `Annotated[T, check]`, that is `check` alone.

    Raises `TypeError` for an unsupported type. That includes a bare `int`, `float` or `str`, which would be unbounded.
    """
    origin = get_origin(field_type)
    arguments = get_args(field_type)
    if field_type is bool:
        return _is_flag
    if field_type is bytes:
        return _is_bytes
    if origin is NotRequired:
        return derive(arguments[0])
    if origin is Literal:
        return lambda value: value in arguments
    if origin in (Union, UnionType) and arguments[1:] == (NoneType,):
        return _or_none(derive(arguments[0]))
    if origin is tuple:
        return _row_of(*map(derive, arguments))
    if origin is list:
        return _list_of(derive(arguments[0]))
    if origin is Annotated:
        constraint: Check | MaxItems = arguments[1]
        if isinstance(constraint, MaxItems):
            (item_type,) = get_args(arguments[0])
            return _list_of(derive(item_type), constraint.count)
        return constraint
    raise TypeError(f"a message field of type {field_type} has no check: use `Annotated`, as `messages.Number` does")


def is_number(value: Any) -> bool:
    return type(value) is int and 0 <= value < _MAX


def _is_flag(value: Any) -> bool:
    return type(value) is bool


def is_time(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value <= CEILING_MS


def is_name(value: Any) -> bool:
    return isinstance(value, str) and 0 < len(value) <= 64


def is_number_pair(value: Any) -> bool:
    """Return True for a pair of non-negative integers, such as [index, term] or [index, digest]."""
    if not isinstance(value, _ARRAY) or len(value) != 2:
        return False
    first, second = value
    return is_number(first) and is_number(second)


def is_known_time(value: Any) -> bool:
    """Return True if `value` is a valid `[time, term]` encoding of a `cluster_time.Known`. The term may be -1."""
    if not isinstance(value, _ARRAY) or len(value) != 2:
        return False
    time, term = value
    return is_time(time) and type(term) is int and -1 <= term < _MAX


def is_entry_list(value: Any) -> bool:
    if not isinstance(value, _ARRAY):
        return False
    for entry in value:
        if not isinstance(entry, _ARRAY) or len(entry) != 3:
            return False
        command, index, term = entry
        if not isinstance(command, bytes) or not 0 < len(command) < limits.APPEND_BYTES:
            return False
        if not is_number(index) or not is_number(term):
            return False
    return True


def is_operation_list(value: Any) -> bool:
    if not isinstance(value, _ARRAY):
        return False
    return all(isinstance(packed, bytes) and len(packed) >= LEAST_BYTES for packed in value)


def _is_bytes(value: Any) -> bool:
    return isinstance(value, bytes)


def is_evidence(value: Any) -> bool:
    return Evidence.from_value(value) is not None


def is_text(value: Any) -> bool:
    """Return True for a short string that is safe to log, such as a table's name or a node's id."""
    return isinstance(value, str) and 0 < len(value) <= 128 and value.isprintable()


def _is_key(value: Any) -> bool:
    """Return True for a table key. One extra byte is allowed, since a range may end at a key's immediate successor."""
    return isinstance(value, bytes) and len(value) <= limits.KEY_BYTES + 1


def is_span(value: Any) -> bool:
    """Return True if `value` is a valid `[table, start, stop]` encoding of a `table_comparer.KeySpan`."""
    match value:
        case [table, start, stop]:
            if not is_text(table) or not _is_key(start):
                return False
            return stop is None or (_is_key(stop) and start < stop)
    return False


def is_disagreement(value: Any) -> bool:
    """Return True if `value` is a valid `[span, groups, copies]` encoding of a `table_comparer.Disagreement`."""
    match value:
        case [span, list(groups), copies]:
            is_node_list = _list_of(is_text)
            return is_span(span) and all(map(is_node_list, groups)) and is_node_list(copies)
    return False


def is_line(value: Any) -> bool:
    return isinstance(value, str) and len(value) <= limits.ALARM_TEXT_LENGTH and value.isprintable()


def _list_of(check: Check, most: int = _MAX_ITEMS) -> Check:
    """Return a check for a list of at most `most` items, each of which passes `check`."""
    return lambda value: isinstance(value, list) and len(value) <= most and all(map(check, value))


def _row_of(*checks: Check) -> Check:
    """Return a check for a fixed-length list whose items pass the corresponding `checks`."""
    return lambda value: (
        isinstance(value, list)
        and len(value) == len(checks)
        and all(is_valid(part) for is_valid, part in zip(checks, value, strict=True))
    )


def _or_none(check: Check) -> Check:
    """Return a check that accepts None and any value that passes `check`."""
    return lambda value: value is None or check(value)
