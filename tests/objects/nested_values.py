"""Runs commands over random nested values of all supported types: `python -m tests.objects.nested_values CASES`.

It prints one line for each case, with all results and rows. The cases do not depend on the process's hash seed.
"""

import copy
import enum
import sys
from collections import abc
from collections.abc import Callable, Iterator
from dataclasses import field, fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from hashlib import sha256
from random import Random
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

from raftcluster.objects import Replicated, Table, command
from tests.objects.hosts import ObjectHost, reopened

Color = enum.Enum("Color", "RED GREEN BLUE BLACK WHITE")
Right = enum.Flag("Right", "READ WRITE OWN")


class Kind(NamedTuple):
    annotation: Any
    sample: Callable[[], Any]


def random_kind(random: Random, depth: int, *, is_hashable: bool = False) -> Kind:
    """Return a type in which containers and records nest `depth` deep."""
    if depth == 0:
        return _single(random)
    forms = ["frozenset", "frozenset", "tuple", "pair", "frozen", "named", "optional", "union"]
    form = random.choice(forms if is_hashable else [*forms, "set", "set", "Set", "list", "dict", "mutable", "typed"])
    key, new_key = random_kind(random, depth - 1, is_hashable=True)
    inner, new = random_kind(random, depth - 1, is_hashable=is_hashable)
    pair = [("left", key), ("right", inner)]
    frozen = make_dataclass("Frozen", pair, frozen=True)
    mutable = make_dataclass("Mutable", pair)
    named = NamedTuple("Named", pair)

    def several(sample: Callable[[], Any]) -> list[Any]:
        return [sample() for _ in range(random.choice([0, 3, 5]))]

    return {
        "set": Kind(set[key], lambda: set(several(new_key))),
        "frozenset": Kind(frozenset[key], lambda: frozenset(several(new_key))),
        "Set": Kind(abc.Set[key], lambda: frozenset(several(new_key))),
        "list": Kind(list[inner], lambda: several(new)),
        "tuple": Kind(tuple[inner, ...], lambda: tuple(several(new))),
        "pair": Kind(tuple[key, inner], lambda: (new_key(), new())),
        "dict": Kind(dict[key, inner], lambda: {each: new() for each in several(new_key)}),
        "frozen": Kind(frozen, lambda: frozen(new_key(), new())),
        "mutable": Kind(mutable, lambda: mutable(new_key(), new())),
        "named": Kind(named, lambda: named(new_key(), new())),
        "typed": Kind(TypedDict("Typed", dict(pair)), lambda: {"left": new_key(), "right": new()}),
        "optional": Kind(tuple[inner] | None, lambda: random.choice([None, (new(),)])),
        "union": Kind(
            frozen | frozenset[key] | int,
            lambda: random.choice([frozen(new_key(), new()), frozenset(several(new_key)), 1]),
        ),
    }[form]


def _single(random: Random) -> Kind:
    def number() -> int:
        return random.randrange(1000)

    return random.choice(
        [
            Kind(str, lambda: f"user{number()}"),
            Kind(bytes, lambda: random.randbytes(3)),
            Kind(int, number),
            Kind(float, lambda: random.choice([float("nan"), random.random()])),
            Kind(bool | None, lambda: random.choice([None, True, False])),
            Kind(Any, lambda: random.choice([None, number(), str(number()), b"x"])),
            Kind(datetime, lambda: datetime.fromtimestamp(number(), UTC)),
            Kind(date, lambda: date.fromordinal(1 + number())),
            Kind(timedelta, lambda: timedelta(number())),
            Kind(Decimal, lambda: Decimal(number()) / 8),
            Kind(UUID, lambda: UUID(int=number())),
            Kind(Color, lambda: random.choice(list(Color))),
            Kind(Right, lambda: Right(random.randrange(8))),
            Kind(Literal["a", "b", "c", 1], lambda: random.choice(["a", "b", "c", 1])),
        ]
    )


def parts_of(value: Any) -> Iterator[Any]:
    """Yield the value, and all values within it."""
    yield value
    if is_dataclass(value):
        inner = [getattr(value, each.name) for each in fields(value)]
    elif isinstance(value, dict):
        inner = [*value, *value.values()]
    else:
        inner = list(value) if isinstance(value, list | tuple | set | frozenset) else []
    for each in inner:
        yield from parts_of(each)


def observed(value: Any) -> str:
    """Return a digest of each order in which a command can see the sets within `value`."""
    seen = [value, copy.deepcopy(value)]
    for items in parts_of(value):
        if isinstance(items, set | frozenset):
            some = set(list(items)[::2])
            others = {"x", "y", "z"}
            seen += [list(items), dict.fromkeys(items), items.copy(), copy.copy(items)]
            seen += [items - some, items & some, items | others, items ^ others, items - dict.fromkeys(some).keys()]
            seen += [
                items.union(others),
                items.intersection(some),
                items.difference(some),
                items.symmetric_difference(others),
            ]
        if isinstance(items, set):
            seen += [others - items, some & items, others | items, others ^ items]
            scratch = items.copy()
            scratch |= others
            seen += [scratch.pop() for _ in range(len(scratch))]
    return sha256(repr(seen).encode()).hexdigest()[:8]


def run_case(seed: int) -> str:
    random = Random(seed)
    kind, sample = random_kind(random, random.choice([1, 2, 3]))
    default = sample()
    before = make_dataclass("Row", [("name", str)])
    after = make_dataclass("Row", [("name", str), ("added", kind, field(default=None))])
    if isinstance(default, abc.Hashable):
        after = make_dataclass("Row", [("name", str), ("added", kind, field(default=default))])

    def rebuild(number: int) -> kind:
        return default

    class First(Replicated, name="values"):
        upgraded = Table(int, key=str)
        extended = Table(before)

        @command
        def fill(self) -> None:
            self.upgraded["old"] = 1
            self.extended["old"] = before("old")

    class Second(Replicated, name="values", version=2):
        upgraded: Table[str, kind] = Table(upgrade={1: rebuild})
        extended = Table(after)
        rows: Table[str, kind] = Table()
        seen = Table(list[str])

        @command
        def look(self, value: kind = default) -> str:
            return observed(value)

        @command
        def store(self, key: str, value: kind) -> list[str]:
            handed = [value, self.rows.setdefault(key, value), self.rows[key], self.rows.get(key)]
            handed += [list(self.rows.values()), list(self.rows.items(reverse=True)), self.rows.pop(key)]
            handed += [self.upgraded["old"], self.extended["old"]]
            self.rows[key] = value
            self.seen[key] = [*map(observed, handed), self.look()]
            return self.seen[key]

    host = ObjectHost(First)
    First(host).fill()
    host = reopened(host, Second)
    values = Second(host)
    batch = values.look.batch()
    batch.add()
    batch.add(sample())
    results = [values.store("a", sample()), values.store("b", sample()), values.look(), batch.call()]
    return f"{seed} {results} {sha256(host.tables['values'].image()).hexdigest()}"


if __name__ == "__main__":
    for case in range(int(sys.argv[1])):
        print(run_case(case))
