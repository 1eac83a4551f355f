"""Keys of bytes, UUIDs, datetimes, dates and enums come back as they were, and sort as Python sorts them."""

import enum
import math
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import Rejected
from raftcluster.objects import Dict, Replicated, Set, Table, command
from raftcluster.objects.encoding import Scope, encoding_of
from raftcluster.objects.key_type import keys_of
from raftcluster.objects.keys import encode_basic_key
from raftcluster.objects.row_format import CHANGES, ROWS
from raftcluster.objects.rows import inspect_row
from tests.objects.hosts import handle


class Colour(enum.Enum):
    RED = 1
    REDDISH = 2
    GREEN = 3
    LIME = GREEN


class Priority(enum.IntEnum):
    URGENT = -1
    HIGH = 2
    LOW = 10


class State(enum.StrEnum):
    OPEN = "a"
    DONE = "ab"
    CLOSED = "z"


class Right(enum.IntFlag):
    WRITE = 1
    READ = 2


def naive(text):
    return datetime.fromisoformat(text)


def zone(minutes):
    return timezone(timedelta(minutes=minutes))


BYTES = st.lists(st.sampled_from([b"\0", b"\1", b"b", b"\xfe", b"\xff"]), max_size=3).map(b"".join)
ZONED = st.datetimes(naive("0001-01-02"), naive("9999-12-30"), timezones=st.integers(-1439, 1439).map(zone))
UUIDS = st.uuids() | st.sampled_from([UUID(int=0), UUID(int=2**128 - 1)])
TEXTS = st.text("a\0ÿ", max_size=2)
SINGLE = {
    "bytes": (bytes, BYTES),
    "UUID": (UUID, UUIDS),
    "naive datetime": (datetime, st.datetimes()),
    "datetime with a zone": (datetime, ZONED),
    "date": (date, st.dates()),
    "IntEnum": (Priority, st.sampled_from(Priority)),
    "StrEnum": (State, st.sampled_from(State)),
    "IntFlag": (Right, st.integers(0, 3).map(Right)),
}
TUPLES = {
    "bytes first": (tuple[bytes, str, bytes, int], st.tuples(BYTES, TEXTS, BYTES, st.integers(-9, 9))),
    "enums first": (
        tuple[State, Priority, datetime, UUID, date],
        st.tuples(st.sampled_from(State), st.sampled_from(Priority), ZONED, UUIDS, st.dates()),
    ),
    "any length": (tuple[bytes, ...], st.lists(BYTES, max_size=3).map(tuple)),
    "enums of any length": (tuple[Priority, ...], st.lists(st.sampled_from(Priority), max_size=3).map(tuple)),
}
TYPES = SINGLE | TUPLES


def conversions(annotation):
    return keys_of(encoding_of(annotation, Scope()))


def types_in(key):
    return [type(each) for each in key] if isinstance(key, tuple) else type(key)


@pytest.mark.slow
@pytest.mark.parametrize("name", TYPES)
@settings(max_examples=30, deadline=None)
@given(data=st.data())
def test_keys_round_trip_and_preserve_python_sort_order(name, data):
    annotation, values = TYPES[name]
    keys = conversions(annotation)
    drawn = data.draw(st.lists(values, max_size=8))
    decoded = [keys.decode(each) for each in sorted(set(map(keys.encode, drawn)))]
    assert decoded == sorted(set(drawn))
    assert list(map(types_in, decoded)) == list(map(types_in, sorted(set(drawn))))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["bytes", *TUPLES])
@settings(max_examples=30, deadline=None)
@given(data=st.data(), length=st.integers(0, 3))
def test_prefix_range_contains_exactly_the_matching_keys(name, data, length):
    annotation, values = TYPES[name]
    keys = conversions(annotation)
    drawn = data.draw(st.lists(values, min_size=1, max_size=8))
    prefix = drawn[0][:length]
    first, end = keys.range_of(prefix)
    found = [each for each in drawn if first <= keys.encode(each) < end]
    assert found == [each for each in drawn if each[: len(prefix)] == prefix]


@pytest.mark.parametrize(
    ("annotation", "key", "stored"),
    [
        (str, "a\0", "736100"),
        (int, 1, "6ebff00000000000008000"),
        (int, Priority.HIGH, "6ec0000000000000008000"),
        (tuple[str, float], ("a\0", -0.5), "74736100ff006e401fffffffffffff8000"),
        (bytes, b"\0\xff", "6200ff"),
        (tuple[bytes, Colour], (b"\0", Colour.RED), "746200ff007352454400"),
        (UUID, UUID(int=1), "7500000000000000000000000000000001"),
        (date, date(1, 1, 2), "6400000002"),
        (datetime, naive("0001-01-01T00:00:00.000003"), "6c0000000000000003"),
        (datetime, datetime(1, 1, 1, 1, 0, 0, 3, zone(60)), "7a0000000000000003"),
    ],
)
def test_key_encoding_is_stable(annotation, key, stored):
    assert conversions(annotation).encode(key).hex() == stored


class Paints(Set[Colour], name="paints"): ...


class Moments(Dict[datetime, str], name="moments"): ...


class Events(Dict[tuple[Priority, float, UUID], str], name="events"): ...


class Untyped(Replicated, name="untyped"):
    rows = Table(int)

    @command
    def put(self, key: bytes) -> None:
        self.rows[key] = 1


def test_unordered_enum_keys_sort_by_name():
    paints, _ = handle(Paints)
    paints.update([Colour.REDDISH, Colour.LIME, Colour.RED])
    assert list(paints) == [Colour.GREEN, Colour.RED, Colour.REDDISH]
    assert list(paints.table.keys(Colour.RED)) == [Colour.RED]


def test_aware_datetime_keys_are_normalized_to_utc():
    moments, _ = handle(Moments)
    twice = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    moments[twice] = "summer"
    moments[twice.replace(fold=1)] = "winter"
    moments[naive("2030-01-01")] = "naive"
    assert moments[datetime(2026, 10, 25, 1, 30, tzinfo=UTC)] == "winter"
    assert [each.isoformat() for each in moments] == [
        "2030-01-01T00:00:00",
        "2026-10-25T00:30:00+00:00",
        "2026-10-25T01:30:00+00:00",
    ]
    with pytest.raises(Rejected, match="outside the years 1 to 9999"):
        moments[datetime.max.replace(tzinfo=zone(-60))] = "too late"


def test_scans_and_watches_return_typed_keys():
    events, host = handle(Events)
    keys = [(Priority.HIGH, 1.5, UUID(int=2)), (Priority.HIGH, 2.5, UUID(int=1)), (Priority.LOW, 0.5, UUID(int=3))]
    with events.table.watch(prefix=(Priority.LOW,)) as changes:
        events.update(dict.fromkeys(keys, "x"))
        assert next(changes).key[0] is Priority.LOW
    assert list(events.keys(stop=(Priority.HIGH, math.inf), reverse=True)) == [keys[1], keys[0]]
    assert events.pop(keys[2]) == "x"
    for table in (ROWS, CHANGES):
        for key, value in host.stored("events", table):
            inspect_row(table, key, value)


@pytest.mark.parametrize(
    ("kind", "bound", "text"),
    [
        (Moments, date(2026, 1, 1), "date where datetime is expected"),
        (Paints, "RED", "str where Colour is expected"),
        (Events, Priority.LOW, "Priority where a tuple is expected"),
        (Events, (10,), "int where Priority is expected"),
        (Events, (Priority.LOW, 1, UUID(int=1), 1), "4 items where"),
    ],
)
def test_range_bound_of_the_wrong_type_is_rejected(kind, bound, text):
    container, _ = handle(kind)
    with pytest.raises(Rejected, match=f"a bound in table: {text}"):
        list(container.table.keys(start=bound))


def test_untyped_table_rejects_bytes_keys_as_in_release_0_2():
    untyped, _ = handle(Untyped)
    with pytest.raises(Rejected) as caught:
        untyped.put(b"a")
    assert caught.value.message == "a key of rows: bytes where a text, a number or a tuple of these is expected"
    assert caught.value.remedy == "pass a key of the table's type"
    assert encode_basic_key((State.OPEN, Priority.LOW)) == encode_basic_key(("a", 10))


@pytest.mark.parametrize("annotation", [Decimal, UUID | str, UUID | None, list[UUID], tuple[tuple[UUID], int]])
def test_unsupported_key_type_is_rejected_at_class_definition(annotation):
    with pytest.raises(Rejected, match="a key cannot be") as caught:

        class Faulty(Replicated, name="faulty"):
            rows = Table(int, key=annotation)

    assert "UUID, datetime, date, an enum" in caught.value.remedy


class Int(int): ...


class Float(float): ...


@pytest.mark.slow
@given(st.integers(-(2**63), 2**63) | st.integers(2**53 - 2, 2**53 + 2) | st.floats(allow_nan=False) | st.just(-0.0))
def test_fast_path_encodes_a_number_like_the_general_one(number):
    of_subclass = Int(number) if isinstance(number, int) else Float(number)
    assert encode_basic_key(number) == encode_basic_key(of_subclass)
