"""Converts records to plain values, and back. A record is a named tuple or a dataclass.

Plain values are what the node's sockets carry, and what the command line prints.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from operator import itemgetter
from types import NoneType, UnionType
from typing import Any, Final, Union, cast, get_args, get_origin, get_type_hints

Decoder = Callable[[Any], Any]
"""Converts a result of `plain` back to the type that it had."""

_SCALARS: Final = frozenset((str, bytes, int, float, bool, NoneType))


def plain(value: object) -> Any:
    """Return `value` as plain values: records become dicts, sequences become lists, and sets become sorted lists."""
    if type(value) in _SCALARS:
        return value
    if type(value) is list:  # Fast path: checks have to wait while long pages of records are converted.
        return [each if type(each) in _SCALARS else plain(each) for each in value]
    if type(value) is dict and _SCALARS.issuperset(map(type, value)):
        return {key: each if type(each) in _SCALARS else plain(each) for key, each in value.items()}
    if isinstance(value, tuple) and hasattr(value, "_asdict") and _SCALARS.issuperset(map(type, value)):
        return cast(Any, value)._asdict()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if callable(named := getattr(value, "_asdict", None)):
        return plain(named())
    if isinstance(value, Mapping):
        return {plain(key): plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [plain(each) for each in value]
    if isinstance(value, set | frozenset):
        return sorted(plain(each) for each in value)
    return value


def plain_shell(value: Any) -> Any:
    """Like `plain`, but leave the items of a tuple or a named tuple as they are, for a packer that converts them."""
    if type(value) is tuple:
        return list(value)
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        return cast(Any, value)._asdict()
    return plain(value)


def unchanged(value: Any) -> Any:
    """The decoder of a type whose values are plain already."""
    return value


@cache
def decoder(kind: Any) -> Decoder:
    """Return the decoder for values of the annotated type `kind`. A `Sequence` becomes a list."""
    origin = get_origin(kind)
    parts = get_args(kind)
    if origin is None:
        is_record = dataclasses.is_dataclass(kind) or hasattr(kind, "_fields")
        return _record_decoder(kind) if is_record else unchanged
    if origin in (Union, UnionType):
        return _union_decoder(kind)
    if origin is tuple and parts[-1] is not ...:
        decoders = [decoder(part) for part in parts]
        return lambda items: tuple(decode(item) for decode, item in zip(decoders, items, strict=True))
    if origin in (tuple, set, frozenset):
        decode = decoder(parts[0])
        return lambda items: origin(map(decode, items))
    if origin in (list, Sequence) and (decode := decoder(parts[0])) is not unchanged:
        return lambda items: list(map(decode, items))
    if origin in (dict, Mapping) and (decode := decoder(parts[1])) is not unchanged:
        return lambda items: {key: decode(item) for key, item in items.items()}
    return unchanged


def _union_decoder(kind: Any) -> Decoder:
    decoders = [decoder(part) for part in get_args(kind) if part is not NoneType]
    if all(each is unchanged for each in decoders):
        return unchanged
    if len(decoders) > 1:
        raise TypeError(f"a plain value does not tell which type of {kind} it had")
    (decode,) = decoders
    return lambda value: None if value is None else decode(value)


def _record_decoder(kind: Any) -> Decoder:
    """Return the decoder of a record.

    The sender may run another release. Fields that only it knows are dropped, and those that it lacks get defaults.
    """
    hints = get_type_hints(kind)
    is_tuple = tuple in kind.__mro__
    names = kind._fields if is_tuple else [field.name for field in dataclasses.fields(kind)]
    decoders = {name: decoder(hints[name]) for name in names}

    def decode_fields(fields: Mapping[str, Any]) -> Any:
        known = {name: decode(fields[name]) for name, decode in decoders.items() if name in fields}
        return kind(**known) if is_tuple else _restored(kind, known)

    if not is_tuple or len(names) < 2:  # For one name, `itemgetter` returns no tuple.
        return decode_fields
    in_order = itemgetter(*names)
    nested = {name: decode for name, decode in decoders.items() if decode is not unchanged}

    def decode_tuple(fields: Mapping[str, Any]) -> Any:
        """The fast path for the rows of long listings. The constructor costs several times as much."""
        try:
            if not nested:
                return tuple.__new__(kind, in_order(fields))
            decoded = {name: decode(fields[name]) for name, decode in nested.items()}
            return tuple.__new__(kind, in_order({**fields, **decoded}))
        except KeyError:  # The sender lacks a field.
            return decode_fields(fields)

    return decode_tuple


def _restored(kind: Any, values: Mapping[str, Any]) -> Any:
    """Create a dataclass without its validation, which may refuse a redacted value or one of a later release."""
    record = object.__new__(kind)
    for field in dataclasses.fields(kind):
        if field.name in values:
            value = values[field.name]
        elif field.default_factory is not dataclasses.MISSING:
            value = field.default_factory()
        elif field.default is not dataclasses.MISSING:
            value = field.default
        else:
            raise TypeError(f"{kind.__name__} lacks the field {field.name}")
        object.__setattr__(record, field.name, value)
    return record
