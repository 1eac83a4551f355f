"""The contract of `Log`, for the log in files and for the one in memory."""

import tempfile
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import StorageFailed, StorageFull, Unavailable
from raftcluster.storage.ports import Health, Log, LogImage, Record
from tests.storage.models import LogModel, log_history
from tests.storage.stores import LOGS, Backend, open_backend
from tests.support.helpers import eventually, memory

EMPTY = LogImage([], 0, None, 0)


@pytest.fixture(params=LOGS)
def backend(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Backend]:
    with open_backend(request.param, tmp_path) as found:
        yield found


class LogReports:
    """Records a log's durability and health callbacks."""

    def __init__(self, log: Log) -> None:
        self.tickets: list[int] = []
        self.health: list[Health] = []
        log.on_durable = self.tickets.append
        log.on_health = lambda health, reason: self.health.append(health)

    def wait_until_durable(self, ticket: int) -> None:
        eventually(lambda: self.tickets and self.tickets[-1] >= ticket, what=f"ticket {ticket}")


def reloaded(backend: Backend) -> LogImage:
    log = backend.open_log()
    try:
        return log.load()
    finally:
        log.close()


def appends(first: int, last: int, term: int = 1) -> list[Record]:
    return [("append", b"command %d" % index, index, term) for index in range(first, last + 1)]


def entries(*indices: int, term: int = 1) -> list[tuple[bytes, int, int]]:
    return [(b"command %d" % index, index, term) for index in indices]


def test_new_log_is_empty(backend: Backend) -> None:
    assert reloaded(backend) == EMPTY


def test_writes_become_durable_in_submission_order(backend: Backend) -> None:
    log = backend.open_log()
    reports = LogReports(log)
    assert [log.submit(appends(index, index)) for index in range(1, 101)] == list(range(1, 101))
    assert log.submit([]) == 101
    reports.wait_until_durable(101)
    assert reports.tickets == sorted(set(reports.tickets))
    log.close()
    log = backend.open_log()
    assert log.submit(appends(101, 101)) == 1, "tickets count per opened log"
    log.close()


def test_caller_can_wait_until_all_records_are_durable(backend: Backend) -> None:
    log = backend.open_log()
    reports = LogReports(log)
    log.submit(appends(1, 3))
    assert log.submit([("vote", 2, "b")]) == log.block() == reports.tickets[-1] == 2
    assert log.load() == LogImage(entries(1, 2, 3), 2, "b", 0)
    log.close()


def test_close_flushes_queued_records_and_is_idempotent(backend: Backend) -> None:
    log = backend.open_log()
    for index in range(1, 51):
        log.submit([*appends(index, index), ("commit", index - 1)])
    log.close()
    log.close()
    assert reloaded(backend) == LogImage(entries(*range(1, 51)), 0, None, 49)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("records", "left"),
    [
        ([("truncate", 8)], range(5, 8)),
        ([("truncate", 5)], []),
        ([("truncate", 1)], []),
        ([("truncate", 10)], range(5, 10)),
        ([("truncate", 99)], range(5, 10)),
        ([("cut", 8)], range(8, 10)),
        ([("cut", 9)], [9]),
        ([("cut", 1)], range(5, 10)),
        ([("cut", 10)], []),
        ([("cut", 99)], []),
        ([("reset",)], []),
        ([("truncate", 7), *appends(7, 8)], range(5, 9)),
        ([("cut", 99), *appends(40, 41)], [40, 41]),
        ([("reset",), *appends(2, 3)], [2, 3]),
        ([("reset",), ("truncate", 1), ("cut", 1), ("reset",)], []),
    ],
)
def test_removed_entries_stay_removed_after_reopening(backend: Backend, records: list[Record], left: list[int]) -> None:
    log = backend.open_log()
    log.submit(appends(5, 9))
    log.submit(records)
    log.close()
    assert reloaded(backend).entries == entries(*left)


def test_only_the_latest_vote_and_commit_index_are_kept(backend: Backend) -> None:
    log = backend.open_log()
    log.submit([("vote", 3, "node-ä"), ("commit", 7), ("vote", 4, None), ("commit", 8)])
    log.close()
    assert reloaded(backend) == LogImage([], 4, None, 8)


@pytest.mark.slow
@pytest.mark.parametrize("kind", LOGS)
@given(seed=st.integers(0, 2**32), tickets=st.lists(st.integers(0, 40), min_size=1, max_size=5))
@settings(max_examples=40)
def test_reopened_log_matches_the_model_after_random_writes(kind: str, seed: int, tickets: list[int]) -> None:
    """For each number in `tickets`, the log is reopened and that many batches are submitted."""
    model = LogModel()
    history = log_history(seed)
    with tempfile.TemporaryDirectory(dir=memory()) as folder, open_backend(kind, Path(folder)) as backend:
        for count in tickets:
            log = backend.open_log()
            assert log.load() == model.image()
            for records in islice(history, count):
                log.submit(records)
                model.apply(records)
            log.close()
        assert reloaded(backend) == model.image()


def test_log_fails_permanently_after_an_append_with_an_index_gap(backend: Backend) -> None:
    log = backend.open_log()
    reports = LogReports(log)
    log.submit(appends(1, 3))
    log.block()
    log.submit(appends(5, 5))
    eventually(lambda: reports.health == ["failed"], what="health")
    assert log.health == "failed"
    log.submit(appends(4, 4))
    log.close()
    assert reports.tickets == [1]
    assert reloaded(backend).entries == entries(1, 2, 3)


def test_writes_queue_on_a_full_disk_and_resume_in_order(backend: Backend) -> None:
    log = backend.open_log()
    reports = LogReports(log)
    log.submit(appends(1, 1))
    log.block()

    # While the disk is full, nothing becomes durable, but reads work.
    backend.fill_disk()
    for index in range(2, 301):
        log.submit([*appends(index, index), ("commit", index - 1)])
    eventually(lambda: reports.health == ["full"], what="health")
    with pytest.raises(StorageFull):
        log.block()
    assert reports.tickets == [1]
    assert log.load().entries == entries(1), "reads go on"

    # Once there is space, the queued writes complete without being resubmitted.
    backend.repair_disk()
    reports.wait_until_durable(300)
    eventually(lambda: reports.health == ["full", "ok"], what="health")
    assert log.health == "ok"
    assert log.block() == 300
    log.close()
    assert reloaded(backend) == LogImage(entries(*range(1, 301)), 0, None, 299)


def test_close_on_a_full_disk_does_not_report_queued_records_as_durable(backend: Backend) -> None:
    log = backend.open_log()
    reports = LogReports(log)
    log.submit(appends(1, 1))
    log.block()
    backend.fill_disk()
    log.submit(appends(2, 2))
    eventually(lambda: reports.health == ["full"], what="health")
    log.close()
    backend.repair_disk()
    assert reports.tickets == [1]
    assert reloaded(backend).entries == entries(1)


def test_log_fails_permanently_after_a_write_error(backend: Backend) -> None:
    """After a failed fsync nothing becomes durable any more, even when the disk seems to have recovered."""
    log = backend.open_log()
    reports = LogReports(log)
    log.submit(appends(1, 1))
    log.block()

    # One write fails.
    backend.break_disk()
    log.submit(appends(2, 2))
    eventually(lambda: reports.health == ["failed"], what="health")

    # The disk recovers, but the log accepts neither entries nor votes.
    backend.repair_disk()
    log.submit(appends(3, 3))
    log.submit([("vote", 9, "a")])
    with pytest.raises(StorageFailed):
        log.block()
    assert log.health == "failed"
    log.close()
    assert reports.tickets == [1]
    assert reports.health == ["failed"]
    assert reloaded(backend) == LogImage(entries(1), 0, None, 0)


def test_scrub_returns_the_number_of_durable_entries(backend: Backend) -> None:
    log = backend.open_log()
    assert log.scrub() == 0
    log.submit([*appends(1, 40), ("vote", 2, "b"), ("commit", 30)])
    log.submit([("cut", 11)])
    log.block()
    assert log.scrub() == 30
    log.close()
    with pytest.raises(Unavailable):
        log.scrub()
