"""A table's count is exact, and reads no row twice, however many have expired."""

import random
import select
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from raftcluster.objects import Dict, bounded_reads, expiries, rows
from raftcluster.objects.row_format import HEAD, ROWS
from raftcluster.objects.rows import ObjectRows
from raftcluster.storage import overlay
from tests.objects.hosts import StoredObjectHost
from tests.support.helpers import SEED

PREFIXES = [b"a\0", b"ab\0", b"b\0"]
PAGE_ROWS = 5
MANY = 400


class Entries(Dict[int, int], name="entries"): ...


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setattr(expiries, "PAGE_ROWS", PAGE_ROWS)
    with closing(StoredObjectHost(Entries, tmp_path)) as opened:
        yield opened


@pytest.fixture
def tables(host):
    return host.overlay.view(Entries.name, Entries.tables)


@pytest.fixture
def scanned(monkeypatch):
    """The rows that scans have returned."""
    seen = []
    scan = overlay._Scanner.scan_layers

    def counting(*arguments):
        found = scan(*arguments)
        seen.extend(found)
        return found

    monkeypatch.setattr(overlay._Scanner, "scan_layers", counting)
    return seen


def row(expiry):
    return HEAD.pack(expiry, 1, expiry) + b"\0"


def fill(tables, prefix, count, expiry):
    for number in range(count):
        ObjectRows(tables, 0).write(prefix, b"%s%d" % (prefix, number), row(expiry))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + 8))
def test_count_equals_the_live_rows_after_any_history(host, tables, monkeypatch, seed):
    monkeypatch.setattr(expiries, "READ_AHEAD_MS", 8)
    monkeypatch.setattr(rows, "OBJECT_SWEEP_ROWS", 3)
    draw = random.Random(seed)

    def check(frame):
        prefix = draw.choice(PREFIXES)
        stored = [HEAD.unpack_from(value)[0] for key, value in tables.scan(ROWS) if key.startswith(prefix)]
        assert frame.count(prefix) == sum(expiry == 0 or expiry > frame.time for expiry in stored)

    def write(frame):
        expiry = frame.time + draw.randrange(-3, 25)
        for prefix in draw.choices(PREFIXES, k=draw.randrange(12)):
            value = draw.choice([None, row(0), row(expiry), row(expiry)])
            frame.write(prefix, b"%s%d" % (prefix, draw.randrange(40)), value)

    def failing_nested_command(frame):
        with suppress(KeyError), frame.savepoint():
            command(frame)
            raise KeyError

    def command(frame):
        for step in draw.choices([check, write, ObjectRows.sweep, failing_nested_command], [3, 5, 1, 1], k=4):
            step(frame)

    for now in range(100, 400):
        host.overlay.begin()
        command(ObjectRows(tables, now))
        draw.choice([host.overlay.commit, host.overlay.commit, host.overlay.rollback])()
        check(ObjectRows(tables, now + draw.choice([0, 0, 0, 2, 12])))  # A read may be ahead of the next command.
        if draw.random() < 0.1:
            draw.choice([host.checkpoint, host.overlay.replace])()


def test_count_skips_the_expired_rows_of_other_tables(tables, scanned):
    for prefix, count in zip(PREFIXES, [MANY, 3, MANY], strict=True):
        fill(tables, prefix, count, expiry=10)
    assert ObjectRows(tables, 10).count(PREFIXES[1]) == 0
    assert len(scanned) <= 2 * PAGE_ROWS


def test_commands_read_each_expired_row_once_even_if_they_are_rolled_back(host, tables, scanned):
    fill(tables, b"a\0", MANY, expiry=10)
    host.overlay.commit()
    for now in range(10, 20):
        fill(tables, b"a\0", 1, expiry=0)
        assert ObjectRows(tables, now).count(b"a\0") == 1
        host.overlay.rollback()
    assert len(scanned) <= MANY


def test_frequent_counts_share_the_work_for_rows_that_expire_together(tables, scanned):
    fill(tables, b"a\0", MANY, expiry=100)
    for now in range(1, 110):
        scanned.clear()
        assert ObjectRows(tables, now).count(b"a\0") == (MANY if now < 100 else 0)
        assert len(scanned) <= PAGE_ROWS


def test_long_count_on_a_handle_is_not_repeated_by_the_next(host, scanned, monkeypatch):
    monkeypatch.setattr(bounded_reads, "TICK_ROWS", 50)
    host.write("table", range(MANY), 0, ttl=10)
    host.checkpoint()
    host.advance(10)
    assert [len(host.handle) for _ in range(3)] == [0, 0, 0]
    assert len(scanned) == MANY


def test_threads_of_one_command_may_count_at_once(tables, monkeypatch):
    get = tables.get

    def get_after_other_threads(*arguments):
        select.select([], [], [], 1e-6)  # This releases the GIL in the middle of a page.
        return get(*arguments)

    monkeypatch.setattr(tables, "get", get_after_other_threads)
    fill(tables, b"a\0", MANY, expiry=10)
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(ObjectRows(tables, 10).count, [b"a\0"] * 8)) == [0] * 8
