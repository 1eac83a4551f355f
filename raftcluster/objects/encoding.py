"""Annotated values as plain ones, and back. Pure.

The result is replicated state, so it depends on this file alone: neither on the version of Python nor on that of a library.
Records are maps by the names of their fields, so that a later version of a class can read them.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import types
import typing
from collections import abc
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from operator import attrgetter
from typing import Any, Final, NamedTuple
from uuid import UUID

from raftcluster.codec import Value, check_nesting, pack, unpack
from raftcluster.errors import FrameError

SUPPORTED: Final = (
    "use None, bool, int, float, str, bytes, datetime, date, timedelta, Decimal, UUID, enums, literals, dataclasses, named "
    "tuples, typed dicts, and lists, tuples, sets, dicts and unions of these"
)


class Mismatch(Exception):
    """A value does not have its annotated type, or a type cannot be encoded."""

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(text)
        self.remedy = remedy


class Encoding(NamedTuple):
    """The two conversions of one type. Both raise `Mismatch`."""

    text: str
    """The type's structure. Two programs with equal texts store equal bytes."""
    encode: Callable[[Any], Value]
    decode: Callable[[Value], Any]
    fields: Mapping[str, Any] | None = None
    """Of a record: name -> `Encoding`."""
    required: frozenset[str] = frozenset()
    """The fields without a default."""

    def can_read(self, old: Encoding) -> bool:
        """True if it decodes all that `old` has written: the same type, or a record with new defaults or fewer fields."""
        if self.fields is None or old.fields is None:
            return self.text == old.text
        shared = self.fields.keys() & old.fields.keys()
        return self.required <= shared and all(self.fields[name].can_read(old.fields[name]) for name in shared)


class Scope(NamedTuple):
    """What an annotation may refer to."""

    names: Mapping[str, Any] = {}
    """Those of the function in which the class is defined."""
    variables: Mapping[Any, Encoding] = {}
    """Type variable -> the type that it stands for."""
    records: tuple[type, ...] = ()
    """The classes whose fields are being read."""

    def hints(self, owner: Any) -> dict[str, Any]:
        """The annotations of a function or class, evaluated."""
        try:
            return typing.get_type_hints(owner, localns=dict(self.names) or None)
        except NameError as error:
            raise Mismatch(f"{error} when the class is defined", "define or import it before") from None

    def within(self, generic: Any) -> Scope:
        """The scope inside a class such as `Pair[int]`."""
        parameters = getattr(typing.get_origin(generic), "__parameters__", ())
        given = [encoding_of(each, self) for each in typing.get_args(generic)]
        return self._replace(variables=dict(zip(parameters, given, strict=False)))


def encoding_of(annotation: Any, scope: Scope) -> Encoding:
    """Raises `Mismatch` for a type that cannot be encoded."""
    origin, arguments = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if isinstance(annotation, typing.TypeVar):
        return scope.variables.get(annotation, ANY)
    if isinstance(annotation, typing.NewType):
        return encoding_of(annotation.__supertype__, scope)
    if type(origin).__name__ == "TypeAliasType":  # the statement `type` of Python 3.12
        return encoding_of(origin.__value__, scope.within(annotation))
    if origin is typing.Annotated:
        return encoding_of(arguments[0], scope)
    if origin is typing.Literal:
        return _literal(arguments)
    if origin in (typing.Union, types.UnionType):
        return _union(arguments, scope)
    if isinstance(origin, abc.Hashable) and origin in _SIMPLE:
        return _SIMPLE[origin]
    if origin is tuple and arguments and arguments[-1] is not Ellipsis:
        return _tuple([encoding_of(each, scope) for each in arguments])
    if origin in (list, tuple, set, frozenset, abc.Sequence, abc.Set):
        return _collection(origin, encoding_of(arguments[0], scope) if arguments else ANY)
    if origin in (dict, abc.Mapping):
        return _mapping(*[encoding_of(each, scope) for each in arguments or (Any, Any)])
    if isinstance(origin, type) and issubclass(origin, enum.Enum):
        return _enumeration(origin)
    if dataclasses.is_dataclass(origin) or typing.is_typeddict(origin) or hasattr(origin, "_fields"):
        return _record(origin, scope.within(annotation))
    raise Mismatch(f"{getattr(annotation, '__name__', annotation)} cannot be encoded", SUPPORTED)


def convert_field(name: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """`convert(value)`, with the name in its error."""
    try:
        return convert(value)
    except Mismatch as error:
        raise Mismatch(f"{name}: {error}", error.remedy) from None


def _mismatch(value: object, wanted: str) -> Mismatch:
    """Without the value, which may be a secret, and whose `repr` may differ between nodes."""
    return Mismatch(f"{'None' if value is None else type(value).__name__} where {wanted} is expected")


# ---- single values


def _none(value: object) -> None:
    if value is not None:
        raise _mismatch(value, "None")


def _bool(value: object) -> bool:
    if type(value) is not bool:
        raise _mismatch(value, "bool")
    return value


def _int(value: object) -> int:
    if not isinstance(value, int):
        raise _mismatch(value, "int")
    if not -0x8000_0000_0000_0000 <= value <= 0xFFFF_FFFF_FFFF_FFFF:
        raise Mismatch("an int of more than 64 bits")
    return value if type(value) is int else int(value)


def _float(value: object) -> float:
    if not isinstance(value, float | int):
        raise _mismatch(value, "float")
    return float(value if isinstance(value, float) else _int(value))


def _str(value: object) -> str:
    if type(value) is str and value.isascii():
        return value
    if not isinstance(value, str):
        raise _mismatch(value, "str")
    try:
        return value.encode().decode()
    except UnicodeEncodeError:
        raise Mismatch("a str with surrogates, which only bytes can hold") from None


def _bytes(value: object) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise _mismatch(value, "bytes")
    return bytes(value)


def _plain(value: object) -> Value:
    try:
        copy = unpack(pack(value))
        check_nesting(copy)
    except (TypeError, ValueError, OverflowError, FrameError):
        raise _mismatch(value, "a plain value, as the type is not annotated,") from None
    return copy


def _converted(kind: type, to_plain: Callable[[Any], Value], from_plain: Callable[[Value], Any]) -> Encoding:
    def encode(value: object) -> Value:
        if not isinstance(value, kind) or (kind is date and isinstance(value, datetime)):
            raise _mismatch(value, kind.__name__)
        return to_plain(value)

    def decode(value: Value) -> Any:
        try:
            return from_plain(value)
        except (TypeError, ValueError, ArithmeticError, LookupError):
            raise _mismatch(value, kind.__name__) from None

    return Encoding(kind.__name__, encode, decode)


ANY: Final = Encoding("Any", _plain, lambda value: value)
_SCALARS: Final[Mapping[Any, Encoding]] = {
    None: Encoding("None", _none, _none),
    type(None): Encoding("None", _none, _none),
    bool: Encoding("bool", _bool, _bool),
    int: Encoding("int", _int, _int),
    float: Encoding("float", _float, _float),
    str: Encoding("str", _str, _str),
    bytes: Encoding("bytes", _bytes, _bytes),
}
"""Those that a plain value tells apart, in the order in which a union tries them."""
_SIMPLE: Final[Mapping[Any, Encoding]] = {
    **_SCALARS,
    Any: ANY,
    datetime: _converted(datetime, datetime.isoformat, datetime.fromisoformat),
    date: _converted(date, date.isoformat, date.fromisoformat),
    timedelta: _converted(timedelta, lambda it: [it.days, it.seconds, it.microseconds], lambda it: timedelta(*it)),
    Decimal: _converted(Decimal, lambda it: str(it).upper(), lambda it: Decimal(_str(it))),
    UUID: _converted(UUID, attrgetter("bytes"), lambda it: UUID(bytes=_bytes(it))),
}


def _enumeration(kind: type[enum.Enum]) -> Encoding:
    if issubclass(kind, enum.Flag):
        found = _converted(kind, attrgetter("value"), kind)
        return found._replace(text=f"flags({', '.join(f'{each.name}={each.value}' for each in kind)})")
    found = _converted(kind, attrgetter("name"), kind.__getitem__)
    return found._replace(text=f"enum({', '.join(sorted(kind.__members__))})")


def _literal(choices: tuple[Any, ...]) -> Encoding:
    if not all(type(each) in _SCALARS for each in choices):
        raise Mismatch("a literal of enum members cannot be encoded", "annotate the enum")
    text = " | ".join(sorted(map(ascii, choices)))

    def check(value: Any) -> Any:
        if not any(type(value) is type(each) and value == each for each in choices):
            raise _mismatch(value, f"one of {text}")
        return value

    return Encoding(text, check, check)


# ---- containers


def _items(value: Any, kinds: Any, text: str) -> Any:
    if not isinstance(value, kinds) or isinstance(value, str | bytes):
        raise _mismatch(value, text)
    return value


def _collection(origin: Any, item: Encoding) -> Encoding:
    kind = {abc.Sequence: list, abc.Set: frozenset}.get(origin, origin)
    text, is_set = f"{kind.__name__}[{item.text}{', ...' * (kind is tuple)}]", kind in (set, frozenset)

    def encode(value: Any) -> Value:
        items = list(map(item.encode, _items(value, abc.Set if is_set else abc.Sequence, text)))
        return sorted(items, key=pack) if is_set else items  # The order of a set differs between processes.

    return Encoding(text, encode, lambda value: kind(map(item.decode, _items(value, list, text))))


def _tuple(items: list[Encoding]) -> Encoding:
    text = f"tuple[{', '.join(each.text for each in items)}]"

    def paired(value: Any) -> abc.Iterator[tuple[Encoding, Any]]:
        if len(_items(value, tuple | list, text)) != len(items):
            raise Mismatch(f"{len(value)} items where {text} is expected")
        return zip(items, value, strict=True)

    return Encoding(
        text,
        lambda value: [kind.encode(each) for kind, each in paired(value)],
        lambda value: tuple(kind.decode(each) for kind, each in paired(value)),
    )


def _mapping(key: Encoding, item: Encoding) -> Encoding:
    """As pairs, because a plain map cannot have a tuple as its key."""
    text, pair = f"dict[{key.text}, {item.text}]", _tuple([key, item])

    def encode(value: Any) -> Value:
        pairs = list(map(pair.encode, _items(value, Mapping, text).items()))
        if key is ANY and any(isinstance(each, list) for each, _ in pairs):
            raise Mismatch("a tuple as the key of a dict whose type of keys is not annotated")
        return pairs

    return Encoding(text, encode, lambda value: dict(map(pair.decode, _items(value, list, text))))


def _record(kind: Any, scope: Scope) -> Encoding:
    """A dataclass, a named tuple or a typed dict. Fields that it lacks are ignored, and missing ones get their defaults."""
    if kind in scope.records:
        raise Mismatch(f"{kind.__name__} contains itself", "give each one a row, and refer to it by its key")
    hints, is_dict = scope.hints(kind), typing.is_typeddict(kind)
    names = list(getattr(kind, "_fields", hints))
    if hasattr(kind, "__dataclass_fields__"):
        names = [each.name for each in dataclasses.fields(kind)]
        if not all(each.init for each in dataclasses.fields(kind)):
            raise Mismatch(f"{kind.__name__} has a field with init=False", "make that a property")
    inner = scope._replace(records=(*scope.records, kind))
    fields = {
        name: convert_field(name, lambda hint: encoding_of(hint, inner), hints.get(name, Any)) for name in sorted(names)
    }

    if is_dict:
        required = frozenset(kind.__required_keys__)
    else:
        required = frozenset(name for name, it in inspect.signature(kind).parameters.items() if it.default is it.empty)

    def check_keys(given: abc.Set[str]) -> None:
        if is_dict and not required <= given <= fields.keys():
            raise Mismatch(f"a dict with other keys than {kind.__name__} has")

    def encode(value: Any) -> Value:
        if type(value) is not (dict if is_dict else kind):  # The fields of a subclass would be lost.
            raise _mismatch(value, kind.__name__)
        given = value if is_dict else {name: getattr(value, name) for name in fields}
        check_keys(given.keys())
        return {name: convert_field(name, each.encode, given[name]) for name, each in fields.items() if name in given}

    def decode(value: Value) -> Any:
        given = _items(value, dict, kind.__name__)
        known = {name: convert_field(name, each.decode, given[name]) for name, each in fields.items() if name in given}
        check_keys(known.keys())
        try:
            return kind(**known)
        except TypeError:
            raise Mismatch(f"{kind.__name__} lacks {', '.join(sorted(required - known.keys()))}") from None

    text = ", ".join(f"{name}: {each.text}" for name, each in fields.items())
    return Encoding(f"{{{text}}}", encode, decode, fields, required)


def _union(members: tuple[Any, ...], scope: Scope) -> Encoding:
    """Scalars stand for themselves. Of several other types a value is [its type's name, itself]: `typing` keeps no order."""
    ranks = {each.text: rank for rank, each in enumerate(_SCALARS.values())}
    scalars, others = list[Encoding](), dict[str, Encoding]()
    for member in members:
        found, origin = encoding_of(member, scope), typing.get_origin(member) or member
        if found is ANY:
            return ANY
        if found.text in ranks or origin is typing.Literal:
            scalars.append(found)
        elif others.setdefault(origin.__name__, found) is not found:
            raise Mismatch(f"a union of two kinds of {origin.__name__} cannot be decoded", "give each a dataclass")
    scalars.sort(key=lambda each: (ranks.get(each.text, -1), each.text))
    is_tagged = len(others) > 1 or (bool(others) and any(each.text != "None" for each in scalars))
    options = [*scalars, *(_tagged(name, each) if is_tagged else each for name, each in sorted(others.items()))]
    text = " | ".join(each.text for each in options)

    def first(converters: list[Callable[[Any], Any]]) -> Callable[[Any], Any]:
        def convert(value: Any) -> Any:
            for each in converters[:-1]:
                with suppress(Mismatch):
                    return each(value)
            try:
                return converters[-1](value)
            except Mismatch:
                if len(others) == 1 and not is_tagged:
                    raise  # It names the field.
                raise _mismatch(value, text) from None

        return convert

    return Encoding(text, first([each.encode for each in options]), first([each.decode for each in options]))


def _tagged(name: str, inner: Encoding) -> Encoding:
    def decode(value: Value) -> Any:
        if type(value) is not list or len(value) != 2 or value[0] != name:
            raise _mismatch(value, name)
        return inner.decode(value[1])

    return Encoding(f"{name} {inner.text}", lambda value: [name, inner.encode(value)], decode)
