"""A program's replicated objects that need release 0.3: further types and commands, dead letters, and batches.

As those of `objects`, these classes never change.
"""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from enum import StrEnum
from typing import Annotated, Any
from uuid import UUID

from raftcluster import RaftclusterError, Rejected
from raftcluster.objects import Counter, Queue, Replicated, Set, StoredAs, Table, command, named
from tests.released.objects import YEAR


class Room(StrEnum):
    HALL = "hall"
    ATTIC = "attic"


@dataclass(frozen=True)
class Booking:
    room: Room
    guests: Annotated[int, StoredAs("persons")]


class Calendar(Replicated, name="calendar"):
    bookings = Table(Booking, key=tuple[str, datetime, Room, UUID, bytes], stored_as="reservations")

    @command
    def book(self, user: str, at: datetime, booking: Booking) -> int:
        """Return the number of guests. The row is written first, so that a rejection has something to undo."""
        self.bookings[user, at, booking.room, UUID(int=7), b"\x00\xff"] = booking
        if booking.guests < 1:
            raise Rejected("a booking needs a guest")
        return booking.guests

    @command
    def cancel_last(self, user: str) -> Booking | None:
        """Remove the user's latest booking, and return it."""
        for key, booking in self.bookings.items(prefix=(user,), reverse=True):
            del self.bookings[key]
            return booking
        return None


class Holidays(Set[tuple[str, date]], name="holidays"): ...


class Letters(Queue[str], name="letters"): ...


Stock = named(Counter, "stock")

CLASSES: tuple[type[Replicated], ...] = (Calendar, Holidays, Letters, Stock)
BOOKINGS = (Booking(Room.HALL, 30), Booking(Room.HALL, 0), Booking(Room.ATTIC, 2))
DAYS = (date(1969, 12, 31), date(2026, 5, 1))


def fill(host: Any, user: str) -> None:
    """Store something of this user in every object, through a node or a worker. The queue must have no ready item."""
    batch = Calendar(host).book.batch()
    for day, booking in enumerate(BOOKINGS, 1):
        batch.add(user, datetime(2026, 1, day, tzinfo=UTC), booking)
    try:
        batch.call()
    except RaftclusterError as error:  # One booking has no guest. Release 1.0, which runs this too, raises nothing.
        if error.code != "incomplete":
            raise
    Holidays(host).update([(user, day) for day in DAYS], ttl=YEAR)
    Stock(host).set(12, key=user)
    letters = Letters(host)
    letters.schedule(f"{user}: delayed", delay=YEAR)
    number = letters.schedule(f"{user}: dead", max_attempts=1)
    letters.take(lifetime=YEAR)
    letters.fail(number, 1, "no such street")


def check(host: Any, user: str) -> None:
    """Assert that all which `fill` has stored is there and in force. This uses up most of it."""
    assert [Calendar(host).cancel_last(user) for _ in BOOKINGS] == [BOOKINGS[2], BOOKINGS[0], None]
    for day in DAYS:
        Holidays(host).remove((user, day))
    assert Stock(host).set(0, key=user) == 12
    letters = Letters(host)
    assert letters.take() is None
    (dead,) = letters.dead_letters()
    assert (dead.item, dead.attempts, dead.reason) == (f"{user}: dead", 1, "no such street")
    assert letters.retry(dead.id)
    delivery = letters.take(lifetime=YEAR)
    assert delivery is not None
    assert delivery.item == dead.item
    assert letters.acknowledge(dead.id)
