"""A program's replicated objects that rely on the types and the rules of release 3.0.

As those of `objects`, these classes never change.
"""

from dataclasses import dataclass
from datetime import date
from typing import Any, Literal, NotRequired, TypedDict

from raftcluster.objects import Replicated, Table, command

type Action = Literal["hold", "reject"]
type Tree = int | list[Tree]


class Options(TypedDict):
    note: NotRequired[str]


@dataclass
class Stamped[T]:
    stamp: T


@dataclass
class Filter(Stamped[date]):
    action: Action | int
    tree: Tree
    options: Options
    names: list[str]

    def __post_init__(self) -> None:
        self.names = sorted(self.names)


class Filters(Replicated, name="filters"):
    rows = Table(Filter)

    @command
    def put(self, user: str, value: Filter) -> None:
        """Store the value with a name that its class has yet to sort in."""
        value.names.append("billing")
        self.rows[user] = value


CLASSES = (Filters,)


def _filter(*names: str) -> Filter:
    return Filter(date(2027, 1, 2), "hold", [1, [2]], {}, list(names))


def fill(host: Any, user: str) -> None:
    """Store a filter of this user, through a node or a worker."""
    Filters(host).put(user, _filter("sales"))


def check(host: Any, user: str) -> None:
    """Assert that all which `fill` has stored is there."""
    assert Filters(host).rows[user] == _filter("billing", "sales")
