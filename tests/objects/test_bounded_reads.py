"""The library's reads pass over a bounded number of rows on the tick thread, and still see one state."""

import asyncio
import threading
from contextlib import closing
from itertools import islice
from queue import SimpleQueue

import pytest

from raftcluster import Unavailable
from raftcluster.objects import Dict, Queue, bounded_reads
from raftcluster.storage import overlay, runs
from raftcluster.testing import Cluster
from tests.objects.hosts import StoredObjectHost

ROWS = 1_000
TICK_ROWS = 50


class Entries(Dict[int, int], name="entries"): ...


class Jobs(Queue[int], name="jobs"): ...


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(bounded_reads, "TICK_ROWS", TICK_ROWS)
    monkeypatch.setattr(overlay, "SORT_KEYS", TICK_ROWS + 1)


@pytest.fixture
def tick_rows(monkeypatch):
    """The rows that the tick thread has taken from LMDB's cursors, and the overlay's keys that it has sorted."""
    seen = []

    def counting(source, kind):
        def note(row):
            if threading.current_thread().name.startswith("tick"):
                seen.append(row)
            return row

        return lambda *arguments, **named: kind(map(note, source(*arguments, **named)))

    monkeypatch.setattr(runs, "rows_from", counting(runs.rows_from, iter))
    monkeypatch.setattr(runs, "_rows_before", counting(runs._rows_before, iter))
    monkeypatch.setattr(overlay, "sorted", counting(sorted, list), raising=False)
    return seen


@pytest.fixture
def host(tmp_path):
    """A host with `ROWS` stored entries that expire in ten seconds."""
    with closing(StoredObjectHost(Entries, tmp_path, bounds=runs.RunBounds(burst_keys=16))) as opened:
        opened.write("table", range(ROWS), 0, ttl=10)
        opened.checkpoint()
        yield opened


def before_pinned_read(monkeypatch, action):
    run_read = bounded_reads.run_read

    def run(*arguments):
        action()
        return run_read(*arguments)

    monkeypatch.setattr(bounded_reads, "run_read", run)


@pytest.mark.parametrize("renewed", [0, ROWS // 3, ROWS])
def test_len_does_bounded_work_on_the_raft_thread_when_rows_expire(host, tick_rows, renewed):
    host.write("table", range(renewed), 0, ttl=100)
    host.advance(10)
    assert len(host.handle) == renewed
    assert 0 < len(tick_rows) <= 2 * TICK_ROWS


@pytest.mark.parametrize("is_in_runs", [False, True])
@pytest.mark.parametrize("reverse", [False, True])
def test_iterating_over_deleted_rows_does_not_stall_the_raft_thread(host, tick_rows, monkeypatch, is_in_runs, reverse):
    monkeypatch.setattr(runs, "is_scattered", lambda *_: True)
    host.write("table", set(range(ROWS)) - {500, 501})
    if is_in_runs:
        host.checkpoint()
    assert list(islice(host.handle.keys(reverse=reverse), 3)) == sorted([500, 501], reverse=reverse)
    assert TICK_ROWS <= len(tick_rows) <= 2 * TICK_ROWS


@pytest.mark.slow
@pytest.mark.parametrize("due", [0, 1, 4, 300, 500, 999, ROWS])
@pytest.mark.parametrize(("table", "read"), [("_taken", "count_ready"), ("_Queue__deaths", "count_dead")])
def test_counting_queue_items_reads_few_rows_on_the_raft_thread(tmp_path, tick_rows, table, read, due):
    with closing(StoredObjectHost(Jobs, tmp_path)) as host:
        host.write(table, [(host.now / 1000 + 1 + number, number) for number in range(ROWS)], None)
        host.checkpoint()
        host.advance(due)
        assert getattr(host.handle, read)() == due
        assert len(tick_rows) <= 2 * TICK_ROWS


def test_long_read_ignores_later_writes_and_checkpoints(host, monkeypatch):
    def renew_all():
        host.write("table", range(ROWS), 0, ttl=100)
        host.checkpoint()

    host.write("table", range(7), 0, ttl=100)
    host.advance(10)
    before_pinned_read(monkeypatch, renew_all)
    assert len(host.handle) == 7
    assert len(host.handle) == ROWS


def test_long_read_survives_the_installation_of_a_snapshot(host, monkeypatch):
    def install():
        done = SimpleQueue()
        host.store.install(100, b"anchor", [], done.put)
        assert done.get(timeout=30)
        host.store.refresh()

    host.write("table", range(7), 0, ttl=100)
    host.advance(10)
    before_pinned_read(monkeypatch, install)
    assert len(host.handle) == 7


def test_long_read_ends_when_the_node_closes(host, monkeypatch):
    host.advance(10)
    before_pinned_read(monkeypatch, host._objects.close)
    with pytest.raises(Unavailable, match="closed"):
        len(host.handle)


def test_long_read_ends_at_its_deadline(host):
    host.advance(10)
    with pytest.raises(Unavailable, match="did not finish in time"):
        len(Entries(host, deadline=0))
    assert len(host.handle) == 0


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_long_reads_run_outside_the_tick_thread(monkeypatch):
    threads = []
    before_pinned_read(monkeypatch, lambda: threads.append(threading.get_ident()))
    with Cluster(1, Jobs, mail=False, replay=False) as cluster:
        jobs = Jobs(cluster[0])
        for number in range(2 * TICK_ROWS):
            jobs.schedule(number, delay=10)
        cluster.advance(20)
        assert jobs.count_ready() == 2 * TICK_ROWS
        assert asyncio.run(jobs.count_ready.acall()) == 2 * TICK_ROWS
        assert Jobs(cluster.worker(0)).count_ready() == 2 * TICK_ROWS
        assert len(threads) == 3
        assert cluster[0].query("jobs", lambda *_: threading.get_ident(), consistency="local") not in threads


@pytest.mark.parametrize("is_in_runs", [False, True])
def test_paged_scan_does_not_reread_deleted_rows(host, tick_rows, monkeypatch, is_in_runs):
    monkeypatch.setattr(runs, "is_scattered", lambda *_: True)
    host.write("table", range(ROWS))
    if is_in_runs:
        host.checkpoint()
    for _ in range(3 if is_in_runs else 1):  # Only the store remembers that a table is empty.
        assert host.query("entries", lambda *_: host.overlay.page("entries.rows", b"", None, 10, 10_000)) == []
    assert len(tick_rows) == 2 * ROWS  # Each row, and its removal.


@pytest.mark.parametrize("reverse", [False, True])
def test_repeated_read_does_not_rescan_deleted_rows(host, tick_rows, reverse):
    host.write("table", range(ROWS))
    assert list(host.handle.keys(reverse=reverse)) == []
    tick_rows.clear()
    assert list(host.handle.keys(reverse=reverse)) == []
    assert tick_rows == []


@pytest.mark.parametrize("key", [500, ROWS])
@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_row_written_during_a_long_read_is_visible_to_the_next_read(host, monkeypatch, key, has_checkpoint):
    def write():
        host.write("table", [key], 0)
        if has_checkpoint:
            host.checkpoint()
            host.write("table", [-1], 0)
            host.write("table", [-1])

    host.write("table", range(ROWS))
    with monkeypatch.context() as patch:
        before_pinned_read(patch, write)
        assert next(iter(host.handle), None) is None
    assert next(iter(host.handle), None) == key


@pytest.mark.parametrize("is_in_runs", [False, True])
def test_paged_scan_reads_a_bounded_number_of_rows_per_page(host, tick_rows, monkeypatch, is_in_runs):
    def read_slice(*_):
        stop = host.overlay.horizon("entries.rows", start, TICK_ROWS)
        return host.overlay.page("entries.rows", start, stop, 10, 10_000), stop

    monkeypatch.setattr(runs, "is_scattered", lambda *_: True)
    host.write("table", set(range(ROWS)) - {500, 501})
    if is_in_runs:
        host.checkpoint()
    found = []
    start = b""
    while start is not None:
        tick_rows.clear()
        rows, start = host.query("entries", read_slice)
        found += rows
        assert len(tick_rows) <= 3 * TICK_ROWS
    assert len(found) == 2
    assert found == host.overlay.scan("entries.rows")
