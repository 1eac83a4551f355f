"""Fault injection in the in-memory stores: delayed, torn and lost writes, a full disk, and I/O errors."""

from contextlib import closing
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.storage.ports import Record, Unit
from tests.storage.models import LogModel, Tables, apply_unit, content, log_history, table_history
from tests.support.memory_storage import MemoryDisk, MemoryLog, MemoryTables


@given(seed=st.integers(0, 2**32), tickets=st.integers(0, 30), durable=st.integers(0, 30), torn=st.integers(0, 40))
def test_crash_loses_only_the_unwritten_tail_of_the_log(seed: int, tickets: int, durable: int, torn: int) -> None:
    disk = MemoryDisk()
    log = MemoryLog(disk)
    reported: list[int] = []
    log.on_durable = reported.append
    submitted: list[Record] = []
    ends = []
    for number, records in enumerate(islice(log_history(seed), tickets), 1):
        assert log.submit(records) == number
        submitted += records
        ends.append(len(submitted))

    # Complete the first `durable` batches.
    certain = ends[min(durable, tickets) - 1] if durable and tickets else 0
    log.complete(durable)
    known = sum(end <= certain for end in ends)  # a ticket without records is durable once those before it are
    assert reported == ([known] if known else [])
    assert log.records == len(submitted) - certain
    assert log.outstanding == tickets - known

    # During the crash, up to `torn` more records reach the disk.
    disk.crash(records=torn)
    model = LogModel()
    model.apply(submitted[: certain + torn])
    assert MemoryLog(disk).load() == model.image()

    # The crashed process can neither write nor get callbacks.
    log.submit([("vote", 99, "dead")])
    log.complete()
    assert len(reported) <= 1, "the old process is cut off"
    assert MemoryLog(disk).load() == model.image(), "the old process is cut off"


def test_records_are_reported_durable_only_when_notify_is_called() -> None:
    disk = MemoryDisk()
    log = MemoryLog(disk)
    reported: list[int] = []
    log.on_durable = reported.append
    log.submit([("append", b"1", 1, 1), ("commit", 1)])
    log.submit([("append", b"2", 2, 1)])

    # A batch is durable once all its records are written, but it is not yet reported.
    log.write(1)
    assert log.durable == 0
    assert disk.entries == [(b"1", 1, 1)]
    assert disk.commit == 0
    log.write(1)
    assert log.durable == 1
    assert disk.commit == 1
    assert reported == []
    log.write()
    assert log.durable == 2
    assert reported == []

    # Only the newest durable ticket is reported, and only once.
    log.notify()
    log.notify()
    assert reported == [2]

    # A crash between the write and the report keeps the entry, and loses the report.
    log.submit([("append", b"3", 3, 1)])
    log.write()
    disk.crash()
    log.notify()
    assert reported == [2]
    assert len(MemoryLog(disk).load().entries) == 3


def test_log_recovers_from_a_full_disk_but_not_from_an_io_error() -> None:
    log = MemoryLog(MemoryDisk())
    reported: list[str] = []
    log.on_health = lambda health, reason: reported.append(health)
    log.submit([("append", b"1", 1, 1)])
    log.fill()
    log.complete()
    assert log.records == 1
    assert log.durable == 0
    log.empty()
    log.complete()
    assert log.durable == 1
    log.fail()
    log.empty()
    log.submit([("append", b"2", 2, 1)])
    log.complete()
    assert reported == ["full", "ok", "failed"]
    assert log.durable == 1
    assert log.health == "failed"


@pytest.mark.slow
@given(seed=st.integers(0, 2**32), units=st.integers(0, 12), torn=st.integers(0, 12), refresh=st.integers(0, 12))
def test_completed_checkpoints_survive_a_crash(seed: int, units: int, torn: int, refresh: int) -> None:
    disk = MemoryDisk()
    store = MemoryTables(disk)
    answers: list[bool] = []
    history = list(islice(table_history(seed), units))
    for number, unit in enumerate(history):
        store.checkpoint(unit, answers.append)
        if number == refresh:
            store.complete(number // 2)
            store.refresh()
    reached = len(answers)
    disk.crash(units=torn)
    tables: Tables = {"a.one": {}, "a.two": {}, "b.one": {}}
    kept = history[: reached + torn]
    for unit in kept:
        apply_unit(tables, unit)
    store = MemoryTables(disk)
    assert content(store) == tables
    assert store.anchor() == ((kept[-1].index, kept[-1].anchor) if kept else None)
    assert len(answers) == reached, "the old process is told nothing any more"
    assert all(answers), "the old process is told nothing any more"


def test_views_and_snapshots_are_isolated_from_later_writes() -> None:
    store = MemoryTables(MemoryDisk())
    answers: list[bool] = []

    # Take a checkpoint through its stages: queued, written, reported and visible.
    store.checkpoint(Unit(1, {"a.one": {b"b": b"1", b"a": b"1"}}, b""), answers.append)
    assert store.units == store.outstanding == 1
    store.write()
    assert store.units == 0
    assert store.outstanding == 1
    assert answers == []
    assert store.anchor() is None
    store.notify()
    store.refresh()
    assert answers == [True]
    assert store.scan("a.one") == [(b"a", b"1"), (b"b", b"1")]

    # The next checkpoint reaches the view at `refresh`, and never reaches an earlier snapshot.
    snapshot = store.snapshot()
    store.checkpoint(Unit(2, {"a.one": {b"a": None, b"c": b"2", b"b": b"2"}}, b""), answers.append)
    store.complete()
    assert store.scan("a.one") == [(b"a", b"1"), (b"b", b"1")]
    store.refresh()
    assert store.scan("a.one") == [(b"b", b"2"), (b"c", b"2")]
    assert snapshot is not None
    with closing(snapshot.chunks) as chunks:
        assert list(chunks) == [("a.one", [(b"a", b"1"), (b"b", b"1")])]


def test_snapshot_install_is_atomic_across_a_crash() -> None:
    for reached in (0, 1):
        disk = MemoryDisk()
        store = MemoryTables(disk, auto=True)
        store.checkpoint(Unit(1, {"a.one": {b"old": b""}}, b"old"), lambda result: None)
        store = MemoryTables(disk)
        store.install(5, b"new", iter([("a.two", [(b"new", b"")])]), lambda result: None)
        disk.crash(units=reached)
        store = MemoryTables(disk)
        assert store.anchor() == ((5, b"new") if reached else (1, b"old"))
        assert content(store)["a.one"] == ({} if reached else {b"old": b""})
