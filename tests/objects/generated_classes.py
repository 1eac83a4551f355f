"""Random types that change between two versions of a class, and random values of them.

Each type has an annotation for version 1 and one for version 2. A value is made for both versions at once, so that a
test knows what version 2 must read after version 1 has written it, without asking the library.
"""

import enum
from collections.abc import Callable
from dataclasses import field, make_dataclass
from itertools import count
from random import Random
from typing import Any, Final, Literal, NamedTuple, NotRequired, TypedDict

_numbers: Final = count()


class Sample(NamedTuple):
    """One value in the types of both versions."""

    old: Any
    """The value for version 1. It has no meaning unless `is_old` is true."""
    new: Any
    is_old: bool = True
    """True if version 1 can represent the value."""
    has_new_field: bool = False
    """True if a field that version 1 lacks has something else than its default."""


class Changing(NamedTuple):
    """A type in both versions."""

    old: Any
    new: Any
    sample: Callable[[], Sample]


def changing_type(random: Random, depth: int) -> Changing:
    """Return a random type, in which containers and records nest at most `depth` deep."""
    if depth == 0:
        return random.choice([_number, _text, _enumeration, _flags, _literal, _widened])(random)
    kinds = [_dataclass, _dataclass, _typed_dict, _list, _dict, _pair, _optional, _union]
    return random.choice(kinds)(random, depth - 1)


def _combined(parts: list[Sample], old: Callable[[list[Any]], Any], new: Callable[[list[Any]], Any]) -> Sample:
    return Sample(
        old([each.old for each in parts]),
        new([each.new for each in parts]),
        all(each.is_old for each in parts),
        any(each.has_new_field for each in parts),
    )


def _same(value: Any) -> Sample:
    return Sample(value, value)


def _number(random: Random) -> Changing:
    return Changing(int, int, lambda: _same(random.randrange(1000)))


def _text(random: Random) -> Changing:
    return Changing(str, str, lambda: _same(random.choice(["", "anna", "björn"])))


def _widened(random: Random) -> Changing:
    """Version 2 adds None or `str` to `int`."""
    added, value = random.choice([(None, None), (str, "many")])
    return Changing(int, int | added, lambda: random.choice([_same(7), _same(8), Sample(0, value, is_old=False)]))


def _literal(random: Random) -> Changing:
    samples = [_same("a"), _same("b"), Sample("a", "c", is_old=False)]
    return Changing(Literal["a", "b"], Literal["a", "b", "c"], lambda: random.choice(samples))


def _enumeration(random: Random) -> Changing:
    old = enum.Enum("Colour", "RED GREEN")
    new = enum.Enum("Colour", "RED GREEN BLUE")
    samples = [Sample(old.RED, new.RED), Sample(old.GREEN, new.GREEN), Sample(old.RED, new.BLUE, is_old=False)]
    return Changing(old, new, lambda: random.choice(samples))


def _flags(random: Random) -> Changing:
    old = enum.Flag("Rights", "READ WRITE")
    new = enum.Flag("Rights", "READ WRITE DELETE")
    samples = [Sample(old(bits & 3), new(bits), is_old=bits < 4) for bits in (1, 2, 3, 5)]
    return Changing(old, new, lambda: random.choice(samples))


def _list(random: Random, depth: int) -> Changing:
    item = changing_type(random, depth)

    def sample() -> Sample:
        return _combined([item.sample() for _ in range(random.randrange(3))], list, list)

    return Changing(list[item.old], list[item.new], sample)


def _dict(random: Random, depth: int) -> Changing:
    item = changing_type(random, depth)

    def by_position(values: list[Any]) -> dict[int, Any]:
        return dict(enumerate(values))

    def sample() -> Sample:
        return _combined([item.sample() for _ in range(random.randrange(3))], by_position, by_position)

    return Changing(dict[int, item.old], dict[int, item.new], sample)


def _pair(random: Random, depth: int) -> Changing:
    first = changing_type(random, depth)
    second = changing_type(random, 0)

    def sample() -> Sample:
        return _combined([first.sample(), second.sample()], tuple, tuple)

    return Changing(tuple[first.old, second.old], tuple[first.new, second.new], sample)


def _optional(random: Random, depth: int) -> Changing:
    record = _dataclass(random, depth)
    return Changing(record.old | None, record.new | None, lambda: random.choice([record.sample(), _same(None)]))


def _union(random: Random, depth: int) -> Changing:
    """Version 2 adds a third record to a union of two."""
    first = _dataclass(random, depth)
    second = _dataclass(random, 0)
    third = _dataclass(random, 0)

    def sample() -> Sample:
        return random.choice([first.sample(), second.sample(), third.sample()._replace(is_old=False)])

    return Changing(first.old | second.old, first.new | second.new | third.new, sample)


def _dataclass(random: Random, depth: int) -> Changing:
    """Version 2 mostly adds a field with a default."""
    name = f"Record{next(_numbers)}"
    inner = changing_type(random, depth)
    added = random.choice([None, (bool, False, True), (int, 100, 0), (str | None, None, ""), (list[int], [], [1])])
    old = make_dataclass(name, [("inner", inner.old)])
    if added is None:
        same = make_dataclass(name, [("inner", inner.new)])
        return Changing(old, same, lambda: _combined([inner.sample()], lambda v: old(*v), lambda v: same(*v)))
    kind, default, other = added
    declared = field(default_factory=list) if default == [] else field(default=default)
    new = make_dataclass(name, [("inner", inner.new), ("added", kind, declared)])

    def sample() -> Sample:
        extra = random.choice([_same(default), _same(default), Sample(None, other, is_old=False, has_new_field=True)])
        return _combined([inner.sample(), extra], lambda values: old(values[0]), lambda values: new(*values))

    return Changing(old, new, sample)


def _typed_dict(random: Random, depth: int) -> Changing:
    """Version 2 adds a key that may be left out."""
    inner = changing_type(random, depth)
    old_keys = {"inner": inner.old}
    new_keys = {"inner": inner.new, "added": NotRequired[int]}

    def by_name(values: list[Any]) -> dict[str, Any]:
        return dict(zip(["inner", "added"], values, strict=False))

    def sample() -> Sample:
        extra = random.choice([[], [], [Sample(None, 1, is_old=False, has_new_field=True)]])
        return _combined([inner.sample(), *extra], lambda values: by_name(values[:1]), by_name)

    return Changing(TypedDict("Keys", old_keys), TypedDict("Keys", new_keys), sample)
