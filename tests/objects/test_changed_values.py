"""Values that would not come back as they were stored."""

import math
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pytest

from raftcluster import Rejected
from raftcluster.objects import Dict, Replicated, command
from raftcluster.testing import Cluster
from tests.objects.hosts import handle


def test_stored_datetime_keeps_its_instant_and_offset_but_not_its_zone():
    class Times(Dict[str, tuple[datetime, str]], name="times"): ...

    times, _ = handle(Times)
    day = timedelta(days=1)
    noon = datetime(2026, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))
    times["k"] = (noon, "Europe/Berlin")
    read, zone = times["k"]
    assert read.isoformat() == noon.isoformat()
    assert (read + day) - (noon + day) == timedelta(hours=1)
    assert read.astimezone(ZoneInfo(zone)) + day == noon + day


@dataclass
class Multiplied:
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclass
class OwnInit:
    cents: int

    def __init__(self, cents):
        self.cents = cents * 100


@dataclass
class OwnSetter:
    cents: int

    def __setattr__(self, name, value):
        super().__setattr__(name, value * 100)


class Cents(NamedTuple):
    cents: int


class OwnNew(Cents):
    def __new__(cls, cents):
        return super().__new__(cls, cents * 100)


@pytest.mark.parametrize("kind", [Multiplied, OwnInit, OwnSetter, OwnNew])
def test_value_that_would_come_back_changed_is_refused(kind):
    class Prices(Dict[str, dict[str, list[kind | None]]], name="prices"):
        @command
        def make(self) -> None:
            self.table["k"] = {"nested": [kind(1)]}

        @command
        def compare(self, price: kind) -> int:
            return price.cents

    prices, _ = handle(Prices)
    for call in (lambda: prices.set("k", {"nested": [kind(1)]}), prices.make, lambda: prices.compare(kind(1))):
        with pytest.raises(Rejected, match=f"read back changed, because creating {kind.__name__} changes a field"):
            call()
    assert len(prices) == 0


@dataclass(eq=False)
class Contact:
    email: str
    score: float

    def __post_init__(self):
        if "@" not in self.email:
            raise ValueError("no address")
        self.email = self.email.lower()


class Contacts(Dict[str, Contact], name="contacts"):
    @command
    def move(self, name: str, email: str) -> None:
        contact = self[name]
        contact.email = email
        self[name] = contact


def test_class_that_checks_and_normalizes_its_fields_is_stored():
    contacts, _ = handle(Contacts)
    contacts["anna"] = Contact("Anna@example.org", math.nan)
    contacts.move("anna", "anna@example.net")
    assert contacts["anna"].email == "anna@example.net"


def test_value_that_its_class_would_refuse_on_reading_is_not_stored():
    contacts, _ = handle(Contacts)
    contacts["anna"] = Contact("anna@example.org", 1.0)
    with pytest.raises(Rejected, match="could not be read back, because creating Contact raises ValueError"):
        contacts.move("anna", "nowhere")
    assert contacts["anna"].email == "anna@example.org"


@pytest.mark.usefixtures("real_nodes")
def test_custom_error_reaches_the_caller_without_its_extra_attributes():
    class Low(Rejected):
        code = "low"

        def __init__(self, left):
            super().__init__(f"only {left}", subject="anna", remedy="pay in")
            self.left = left

    class Accounts(Replicated, name="accounts"):
        errors = (Low,)

        @command
        def pay(self) -> None:
            raise Low(3)

    with Cluster(1, Accounts, replay=False) as cluster, pytest.raises(Low) as caught:
        Accounts(cluster[0]).pay()
    error = caught.value
    assert (error.code, error.message, error.subject, error.remedy) == ("low", "only 3", "anna", "pay in")
    assert not hasattr(error, "left")
