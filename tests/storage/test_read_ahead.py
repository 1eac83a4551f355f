"""A long scan prefetches its own pages and few others. The requests are checked against the file's content."""

import os
import random
import re
from contextlib import closing

import pytest

from raftcluster.storage.read_ahead import SHORT_SCAN_ROWS
from raftcluster.storage.tables import LmdbTableStore
from tests.support.helpers import SEED, eventually

ROWS = [(b"key-%06d" % number, bytes(150)) for number in range(20_000)]


@pytest.fixture
def store(tmp_path):
    with closing(LmdbTableStore(tmp_path)) as opened:
        answers = []
        opened.install(1, b"anchor", [("a.one", ROWS)], answers.append)
        eventually(lambda: answers)
        opened.refresh()
        yield opened


@pytest.fixture
def requests(monkeypatch):
    """For each request to read ahead, this has the keys of the rows in that part of the file."""
    found = []

    def advise(descriptor, position, size, advice):
        if advice == os.POSIX_FADV_WILLNEED:
            found.append(set(re.findall(rb"(key-\d{6})\0{150}", os.pread(descriptor, size, position))))

    monkeypatch.setattr(os, "posix_fadvise", advise)
    monkeypatch.setattr("raftcluster.storage.read_ahead._blocks_read", lambda: len(found))  # Nothing is cached.
    return found


@pytest.mark.slow
def test_full_scan_prefetches_rows_in_batches(store, requests):
    read = []
    with closing(store.snapshot(chunk_bytes=1).chunks) as chunks:
        for _, (row,) in chunks:
            read.append(row)
            assert len(read) <= SHORT_SCAN_ROWS or any(row[0] in keys for keys in requests[-3:])
    assert read == ROWS
    assert len(requests) < 25


def test_scan_stops_prefetching_when_its_pages_are_cached(store, requests, monkeypatch):
    monkeypatch.setattr("raftcluster.storage.read_ahead._blocks_read", lambda: 0)
    assert store.scan("a.one", limit=len(ROWS)) == ROWS
    assert len(requests) == 1


def test_short_scans_and_lookups_do_not_prefetch(store, requests):
    assert store.scan("a.one", ROWS[500][0], limit=SHORT_SCAN_ROWS) == ROWS[500 : 500 + SHORT_SCAN_ROWS]
    assert store.get("a.one", ROWS[900][0]) == ROWS[900][1]
    assert requests == []


def test_range_is_prefetched_unless_it_has_too_many_pages(store, requests):
    rows = dict(ROWS[4_000:9_000])
    with store._env.reading() as transaction:
        store._env.read_ahead.between(transaction, "a.one", min(rows), max(rows), most_leaves=100)
        assert requests == []
        store._env.read_ahead.between(transaction, "a.one", min(rows), max(rows), most_leaves=300)
    assert rows.keys() <= set().union(*requests)
    assert sum(map(len, requests)) < len(rows) + 50


@pytest.mark.slow
def test_garbled_page_during_prefetch_does_not_change_scan_results(store, monkeypatch):
    rng = random.Random(SEED)
    pread = os.pread

    def garbled(*arguments):
        page = bytearray(pread(*arguments)).ljust(32)
        for _ in range(rng.choice((1, 500))):
            page[rng.randrange(rng.choice((32, len(page))))] = rng.randrange(256)
        return bytes(page[: rng.choice((10, 100, None, None))])

    monkeypatch.setattr(os, "pread", garbled)
    for start in range(0, len(ROWS), 50):
        assert store.scan("a.one", ROWS[start][0], limit=100) == ROWS[start : start + 100]
