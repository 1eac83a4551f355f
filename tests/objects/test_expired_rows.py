"""Scans skip the expired rows that an earlier scan has passed over, and still return exactly the live rows."""

import inspect
import random
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import chain, islice

import pytest

from raftcluster import Rejected, objects
from raftcluster.objects import BoundTable, Replicated, Table, gaps, rows
from raftcluster.objects.context import Frame, ReadFrame
from raftcluster.objects.methods import Method
from raftcluster.objects.row_format import HEAD, ROWS
from raftcluster.objects.rows import ObjectRows
from raftcluster.storage import overlay
from tests.objects.hosts import StoredObjectHost
from tests.support.helpers import SEED

EXPIRED = 2_000
CALLS = 20
EXPIRY = 10
ROWS_PER_CALL = 60
"""What a call may read besides: a page or two of live rows, with fewer than `GAP_ROWS` expired ones before each."""
ARGUMENTS = {
    "key": "k",
    "item": "k",
    "value": 1,
    "default": 1,
    "expected": 1,
    "number": 1,
    "limit": 1,
    "seconds": 1.0,
    "id": 1,
    "attempt": 1,
    "entries": {"k": 1},
    "rows": {"k": 1},
    "items": ["k"],
    "reason": "",
    "lifetime": 1.0,
    "delay": 0.0,
}
"""An argument for each required parameter, by its name. A new method may need another one."""


class Plain(Replicated, name="plain"):
    table = Table(int, key=str)


class Dict(objects.Dict[str, int], name="dict"): ...


class Set(objects.Set[str], name="set"): ...


class Counter(objects.Counter, name="counter"): ...


class RateLimit(objects.RateLimit, name="rate"): ...


KINDS = [Plain, Dict, Set, Counter, RateLimit]
"""`Queue` is missing because its tables are private, and none of their rows has an expiry."""
OPERATORS = ("__contains__", "__delitem__", "__getitem__", "__iter__", "__len__", "__reversed__", "__setitem__")


def public_methods() -> Iterator:
    """Yield each class with each blocking method, in each direction. `Plain` stands for the methods of a table."""
    for kind in KINDS:
        owner = BoundTable if kind is Plain else kind
        for name in sorted({*dir(owner)} - {*dir(Replicated)}):
            member = inspect.getattr_static(owner, name)
            function = member.function if isinstance(member, Method) else getattr(owner, name)
            is_public = name in OPERATORS or not name.startswith("_")
            if is_public and inspect.isfunction(function) and "asyncio version" not in (function.__doc__ or ""):
                parameters = list(inspect.signature(function).parameters.values())[1:]
                required = {each.name: ARGUMENTS[each.name] for each in parameters if each.default is each.empty}
                yield pytest.param(kind, name, required, id=f"{owner.__name__}.{name}")
                if any(each.name == "reverse" for each in parameters):
                    yield pytest.param(kind, name, {"reverse": True}, id=f"{owner.__name__}.{name}-reverse")


@pytest.fixture
def scanned(monkeypatch):
    """The rows that scans have returned."""
    seen = []

    def counting(scan, *arguments):
        found = scan(*arguments)
        seen.extend(found)
        return found

    for name in ("scan_layers", "scan_layers_back"):
        count = partial(counting, getattr(overlay._Scanner, name))
        monkeypatch.setattr(overlay._Scanner, name, lambda *arguments, count=count: count(*arguments))
    return seen


def command_frame(tables, time):
    frame = Frame(tables, time)
    frame.has_snapshots = True
    return frame


def row(expiry):
    return HEAD.pack(expiry, 1, expiry) + b"\0"


def test_every_built_in_class_is_covered():
    built_in = {each for each in vars(objects).values() if inspect.isclass(each) and issubclass(each, Replicated)}
    assert built_in == {objects.Queue, *(each.__base__ for each in KINDS)}


@pytest.mark.slow
@pytest.mark.parametrize("situation", ["command", "rejected command", "read"])
@pytest.mark.parametrize(("kind", "name", "arguments"), list(public_methods()))
def test_calls_pay_for_each_expired_row_once(kind, name, arguments, situation, tmp_path, scanned):
    ((attribute, table_type),) = kind._definition.tables.items()
    with closing(StoredObjectHost(kind, tmp_path)) as host:
        tables = host.overlay.view(kind.name, kind.tables)
        for number in range(EXPIRED):
            ObjectRows(tables, 0).write(table_type.prefix, table_type.to_key(f"k{number:04}"), row(EXPIRY))
        host.overlay.commit()
        for now in range(EXPIRY, EXPIRY + CALLS):
            host.overlay.begin()
            instance = object.__new__(kind)
            vars(instance)["_context"] = (ReadFrame if situation == "read" else command_frame)(tables, now)
            with suppress(Rejected, AttributeError if situation == "read" else Rejected):  # A read lacks `pop`.
                result = getattr(getattr(instance, attribute) if kind is Plain else instance, name)(**arguments)
                if isinstance(result, Iterator):
                    list(result)
            (host.overlay.rollback if situation == "rejected command" else host.overlay.commit)()
    assert len(scanned) <= EXPIRED + CALLS * ROWS_PER_CALL


@pytest.fixture
def host(tmp_path):
    with closing(StoredObjectHost(Plain, tmp_path)) as opened:
        yield opened


@pytest.fixture
def tables(host):
    return host.overlay.view(Plain.name, Plain.tables)


def bind(frame):
    return BoundTable(Plain._definition.tables["table"], frame)


@pytest.mark.slow
def test_live_rows_and_new_rows_among_the_expired_ones_cost_no_second_pass(tables, scanned):
    table = bind(command_frame(tables, 0))
    for number in range(EXPIRED):
        table.set(f"k{number:04}", 0, ttl=1 if number % 200 else None)
    table = bind(command_frame(tables, 1000))
    for call in range(CALLS):
        table[f"k{call * 100:04}+"] = 1
        assert len(list(table.keys())) == EXPIRED // 200 + call + 1
    assert len(scanned) <= EXPIRED + CALLS * ROWS_PER_CALL


def read_pages(tables, reverse):
    """Return the pages of the whole table, each of which would cost a handle one round trip."""
    frame = ReadFrame(tables, 1000)
    first, end = bind(frame)._type.to_range(None, None, None)
    pages = []
    while first is not None and end is not None:
        found, position = (frame.page_back if reverse else frame.page)(first, end, 200)
        pages.append(found)
        first, end = (first, position) if reverse else (position, end)
    return pages


@pytest.mark.parametrize("reverse", [False, True])
def test_gaps_do_not_add_pages_to_an_iteration(tables, monkeypatch, reverse):
    table = bind(command_frame(tables, 0))
    for number in range(1000):
        table.set(f"k{number:04}", 0, ttl=1 if number % 20 else None)
    without_gaps = read_pages(tables, reverse)
    with_gaps = read_pages(tables, reverse)
    assert [*chain(*with_gaps)] == [*chain(*without_gaps)]
    assert len(with_gaps) <= len(without_gaps)

    # The limit on a page's size covers the rows on both sides of a gap.
    key, value = with_gaps[0][0]
    monkeypatch.setattr(rows, "OBJECT_PAGE_BYTES", 3 * (len(key) + len(value)))
    small = read_pages(tables, reverse)
    assert [*chain(*small)] == [*chain(*without_gaps)]
    assert max(map(len, small)) == 3


def test_command_keeps_the_released_pages_until_snapshots_are_enabled(tables):
    """An older member reads the table page by page, and a write during the iteration shows where each page ends."""
    table = bind(command_frame(tables, 0))
    table.update({f"k{number:02}": 0 for number in range(40)}, ttl=1)
    first, end = table._type.to_range(None, None, None)
    assert command_frame(tables, 1000).page(first, end, 50) == ([], None)
    assert Frame(tables, 1000).page(first, end, 4) == ([], table._type.to_key("k03") + b"\0")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + 8))
def test_iteration_yields_exactly_the_live_rows_after_any_history(host, tables, monkeypatch, seed):
    monkeypatch.setattr(gaps, "GAP_ROWS", 2)
    monkeypatch.setattr(rows, "OBJECT_SWEEP_ROWS", 3)
    draw = random.Random(seed)
    keys = [f"k{number:02}" for number in range(60)]

    def check(frame, between=lambda frame: None):
        table = bind(frame)
        start, stop = sorted(draw.choices(keys, k=2)) if draw.random() < 0.5 else ("", "z")
        reverse = draw.random() < 0.5
        stored = {table._type.from_key(key): HEAD.unpack_from(value)[0] for key, value in tables.scan(ROWS)}
        live = [key for key, expiry in stored.items() if start <= key < stop and not 0 < expiry <= frame.time]
        iteration = table.keys(start=start, stop=stop, reverse=reverse)
        found = list(islice(iteration, 1))
        between(frame)
        assert [*found, *iteration] == sorted(live, reverse=reverse)

    def write(frame):
        table = bind(frame)
        for key in draw.choices(keys, k=draw.randrange(8)):
            if draw.random() < 0.2:
                table.delete(key)
            else:
                table.set(key, 0, ttl=draw.choice([None, 0, 0.002, 0.004, 0.01, 0.01]))

    def write_while_iterating(frame):
        check(frame, between=lambda frame: (write(frame), check(frame)))

    def failing_nested_command(frame):
        with suppress(KeyError), frame.savepoint():
            command(frame)
            raise KeyError

    def command(frame):
        steps = [check, write, write_while_iterating, ObjectRows.sweep, failing_nested_command]
        for step in draw.choices(steps, [5, 4, 2, 0.5, 1], k=4):
            step(frame)

    for now in range(100, 400):
        host.overlay.begin()
        command(command_frame(tables, now))
        draw.choice([host.overlay.commit, host.overlay.commit, host.overlay.rollback])()
        check(ReadFrame(tables, now + draw.choice([0, 0, 0, 2, 12])))  # A read may be ahead of the next command.
        if draw.random() < 0.05:
            draw.choice([host.checkpoint, host.overlay.replace])()
