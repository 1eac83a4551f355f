"""A program's replicated objects: a class of its own, and one of each ready-made kind.

The logs and directories of the releases from 0.2 on hold the names and types of these classes, so these never
change. `later_objects` has the classes that need release 0.3.
"""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from types import ModuleType
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

from raftcluster import Rejected
from raftcluster.objects import Counter, Dict, Queue, RateLimit, Replicated, Set, Table, command, read
from tests.released.releases import AFTER_1_0, AFTER_2_0, SINCE_0_3, SINCE_0_4, SINCE_0_8

YEAR = 365 * 86_400.0


class Currency(Enum):
    EURO = "EUR"
    FRANC = "CHF"


class Place(NamedTuple):
    town: str
    floor: int


class Remark(TypedDict):
    text: str


@dataclass(frozen=True)
class Entry:
    """A value with a field of each type that the manual allows."""

    amount: Decimal
    currency: Currency
    at: datetime
    due: date
    term: timedelta
    receipt: UUID
    kind: Literal["cash", "card"]
    place: Place
    remark: Remark
    scan: bytes
    rate: float
    is_checked: bool
    tags: frozenset[str]
    parts: list[int | str | None]
    shares: dict[str, tuple[int, ...]]


ENTRY = Entry(
    amount=Decimal("12.50"),
    currency=Currency.FRANC,
    at=datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=UTC),
    due=date(2026, 2, 3),
    term=timedelta(days=30, microseconds=1),
    receipt=UUID(int=7),
    kind="card",
    place=Place("Zürich", -1),
    remark={"text": "paid"},
    scan=b"\x00\xff",
    rate=0.25,
    is_checked=True,
    tags=frozenset({"b", "a"}),
    parts=[-(2**63), "two", None],
    shares={"anna": (1, 2)},
)


class Overdrawn(Rejected):
    code = "overdrawn"


class Ledger(Replicated, name="ledger"):
    errors = (Overdrawn,)
    entries = Table(Entry, key=tuple[str, int])
    withdrawals = Table(Decimal, key=tuple[str, float])

    @command
    def book(self, user: str, entry: Entry, ttl: float = YEAR) -> int:
        """Store the entry under a random number, and return that."""
        number = self.random.randint(-(10**15), 10**15)
        self.entries.set((user, number), entry, ttl=ttl)
        return number

    @command
    def withdraw(self, user: str, amount: Decimal) -> Decimal:
        """Return what is left. The row is written first, so that `Overdrawn` has something to undo."""
        self.withdrawals[user, self.now + self.random.random()] = amount
        if self.balance(user) < 0:
            raise Overdrawn(f"{user} has less than {amount}")
        return self.balance(user)

    @read
    def balance(self, user: str) -> Decimal:
        """Return the sum of the user's entries less the withdrawals."""
        booked = sum((each.amount for each in self.entries.values(prefix=(user,))), Decimal(0))
        return booked - sum(self.withdrawals.values(prefix=(user,)))


class Users(Dict[str, Entry], name="users"): ...


class Blocked(Set[str], name="blocked"): ...


class Visits(Counter, name="visits"): ...


class Jobs(Queue[str], name="jobs"): ...


class Sent(RateLimit, name="sent"): ...


CLASSES = (Ledger, Users, Blocked, Visits, Jobs, Sent)


def modules(release: str) -> list[ModuleType]:
    """Return the modules of objects that a program for this release has. Each has `CLASSES`, `fill` and `check`."""
    names = ["objects"]
    if release in SINCE_0_3:
        names.append("later_objects")
    if release in SINCE_0_4:
        names.append("objects_of_0_4")
    if release in SINCE_0_8:
        names.append("objects_of_0_8")
    if release in AFTER_1_0:
        names.append("objects_of_2_0")
    if release in AFTER_2_0:
        names.append("objects_of_3_0")
    return [import_module(f"tests.released.{name}") for name in names]


def machines(release: str) -> list[Any]:
    """Return the state machines with which a program for this release opens a node."""
    return [kind() for module in modules(release) for kind in module.CLASSES]


def fill(host: Any, user: str) -> None:
    """Store something of this user in every object, through a node or a worker. The queue must have no ready item."""
    for _ in range(3):
        Ledger(host).book(user, ENTRY)
    Ledger(host).withdraw(user, Decimal("7.25"))
    Users(host)[user] = ENTRY
    Blocked(host).add(user, ttl=YEAR)
    Visits(host).add(41, key=user)
    for job, priority in (("late", 1), ("taken", -1), ("early", 0)):
        Jobs(host).put(f"{user}: {job}", priority=priority)
    Jobs(host).take(lifetime=YEAR)
    Sent(host).take(user, 7, limit=10, seconds=YEAR)


def check(host: Any, user: str) -> None:
    """Assert that all which `fill` has stored is there and in force. This takes the ready items of the queue."""
    ledger = Ledger(host)
    assert list(ledger.entries.values(prefix=(user,))) == [ENTRY] * 3
    assert rejection(ledger.withdraw, user, Decimal(31)) == "Overdrawn"
    assert ledger.balance(user) == Decimal("30.25")
    assert Users(host)[user] == ENTRY
    assert user in Blocked(host)
    assert Visits(host).add(key=user) == 42
    deliveries = [Jobs(host).take(lifetime=YEAR) for _ in range(3)]
    assert [each and each.item for each in deliveries] == [f"{user}: early", f"{user}: late", None]
    assert rejection(Sent(host).take, user, 4, limit=10, seconds=YEAR) == "RateExceeded"
    assert Sent(host).used(user) == 7


def rejection(call: Any, *arguments: Any, **named: Any) -> str | None:
    """Make the call, and return the name of the class of its rejection, or None if it succeeds."""
    try:
        call(*arguments, **named)
    except Rejected as error:
        return type(error).__name__
    return None
