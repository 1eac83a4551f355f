"""The mail logs of several nodes, merged while they are read."""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import FrameError, Unavailable
from raftcluster.mail.maillog import files, merge
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.files import Appender, LogPage
from raftcluster.mail.maillog.merge import Batch, LogMerge, MemberSource, MergedLog, Notice, serve
from raftcluster.mail.maillog.settings import MailLogSettings
from tests.support.helpers import eventually, no_more_threads


class LogSource:
    """A node's log as a source that can stop answering."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.silent = folder, ""
        self.appender = Appender(folder, MailLogSettings(), is_date_certain=lambda: True)
        self.asked = 0

    def write(self, *moments: float) -> None:
        self.appender.append([MailLogEntry(each, "Rejected", subject=f"{self.folder.name} {each}") for each in moments])

    def __call__(self, after: int, since: float, wait: float) -> LogPage:
        self.asked += 1
        if self.silent:
            raise Unavailable(self.silent)
        if after == merge.FROM_THE_END:
            return LogPage([], files.last_sequence(self.folder), True, 0)
        return files.page(self.folder, after, since, limit_bytes=100)


@pytest.fixture
def logs(tmp_path: Path) -> Iterator[dict[str, LogSource]]:
    made = {name: LogSource(tmp_path / name) for name in ("mx1", "mx2", "mx3")}
    yield made
    for each in made.values():
        each.appender.close()


class BackgroundReader:
    """The batches of a merged log so far, read on a thread."""

    def __init__(self, gathered: MergedLog) -> None:
        self.gathered = gathered
        self.batches: deque[Batch] = deque()
        self.thread = threading.Thread(target=lambda: self.batches.extend(gathered))
        self.thread.start()

    def times(self) -> list[float]:
        return [each.entry.time for batch in list(self.batches) for each in batch.entries]

    def notices(self) -> list[Notice]:
        return [each for batch in list(self.batches) for each in batch.notices]


@pytest.fixture
def read() -> Iterator[Callable[..., BackgroundReader]]:
    begun: list[BackgroundReader] = []
    ending = threading.Event()

    def begin(logs: dict[str, LogSource], since: float | None = None, follow: bool = False) -> BackgroundReader:
        begun.append(BackgroundReader(MergedLog(LogMerge(logs, since, follow, ending))))
        return begun[-1]

    yield begin
    ending.set()
    for each in begun:
        each.thread.join(60)
        assert not each.thread.is_alive()


@pytest.mark.slow
def test_entries_from_all_nodes_are_merged_in_time_order(
    logs: dict[str, LogSource], read: Callable[..., BackgroundReader]
) -> None:
    for number, log in enumerate(logs.values()):
        log.write(*(3.0 * each + number for each in range(1, 301)))
    reading = read(logs)
    reading.thread.join(60)
    assert reading.times() == [float(each) for each in range(3, 903)]
    assert reading.notices() == []
    first = reading.batches[0].entries[0]
    assert (first.node, first.entry.subject, first.entry.sequence) == ("mx1", "mx1 3.0", 1)


def test_since_filter_excludes_older_entries_from_every_node(
    logs: dict[str, LogSource], read: Callable[..., BackgroundReader]
) -> None:
    for log in logs.values():
        log.write(1.0, 2.0, 3.0)
    reading = read(logs, since=3.0)
    reading.thread.join(60)
    assert reading.times() == [3.0, 3.0, 3.0]


def test_merge_reports_an_unresponsive_node_and_reads_the_other_logs(
    logs: dict[str, LogSource], read: Callable[..., BackgroundReader]
) -> None:
    for log in logs.values():
        log.write(1.0)
    logs["mx2"].silent = "connection refused"
    reading = read(logs)
    reading.thread.join(60)
    assert reading.notices() == [Notice("mx2", "connection refused")]
    assert reading.times() == [1.0, 1.0]


def test_follow_continues_across_a_node_outage(
    logs: dict[str, LogSource], read: Callable[..., BackgroundReader], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merge, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(merge, "HOLD_SECONDS", 0.02)
    for log in logs.values():
        log.write(1.0)
    logs["mx3"].silent = "down"
    reading = read(logs, since=0.5, follow=True)
    eventually(lambda: reading.times() == [1.0, 1.0] and reading.notices() == [Notice("mx3", "down")])
    logs["mx1"].write(2.0)
    eventually(lambda: reading.times() == [1.0, 1.0, 2.0])
    logs["mx3"].write(3.0)
    logs["mx3"].silent = ""
    eventually(lambda: sorted(reading.times()) == [1.0, 1.0, 1.0, 2.0, 3.0])
    eventually(lambda: reading.notices() == [Notice("mx3", "down"), Notice("mx3", "")])
    reading.gathered.close()
    reading.thread.join(60)
    assert not reading.thread.is_alive(), "it was closed from another thread"


def test_follow_without_a_start_time_skips_existing_entries(
    logs: dict[str, LogSource], read: Callable[..., BackgroundReader], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merge, "HOLD_SECONDS", 0.02)
    logs["mx1"].write(1.0, 2.0)
    reading = read(logs, follow=True)
    eventually(lambda: all(log.asked > 1 for log in logs.values()))
    logs["mx1"].write(3.0)
    eventually(lambda: reading.times() == [3.0])


def test_log_tailing_fetches_missed_entries_when_a_node_becomes_reachable(
    logs: dict[str, LogSource], read: Callable[..., BackgroundReader], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merge, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(merge, "HOLD_SECONDS", 0.02)
    now = time.time()
    logs["mx3"].write(now - 60.0)
    logs["mx3"].silent = "down"
    reading = read(logs, follow=True)
    eventually(lambda: reading.notices() == [Notice("mx3", "down")])
    logs["mx3"].write(now + 60.0)
    os.utime(files.files(logs["mx3"].folder)[0].path, (now + 60.0, now + 60.0))  # the clock of files has coarse ticks
    logs["mx3"].silent = ""
    eventually(lambda: reading.times() == [now + 60.0])
    asked = logs["mx3"].asked
    eventually(lambda: logs["mx3"].asked > asked + 2, what="all that was there is read")
    logs["mx3"].write(now - 30.0)  # its clock is set back
    eventually(lambda: now - 30.0 in reading.times())
    assert reading.times() == [now + 60.0, now - 30.0]


# --- the protocol between two nodes


class FakeConnection:
    """Both ends of a connection: `serve` answers each request at once."""

    def __init__(self, log: LogSource) -> None:
        self.log, self.closed = log, False
        self.asked: deque[Any] = deque()
        self.answers: deque[Any] = deque()
        self.broken: Any = None

    def send(self, value: Any) -> None:
        self.asked.append(value)
        try:
            serve(_ServerEnd(self), self.log)
        except Unavailable:
            pass

    def receive(self, timeout: float) -> Any:
        return self.broken if self.broken is not None else self.answers.popleft()

    def close(self) -> None:
        self.closed = True

    abort = close


class _ServerEnd:
    """The serving end."""

    def __init__(self, wire: FakeConnection) -> None:
        self._wire = wire

    def send(self, value: Any) -> None:
        self._wire.answers.append(value)

    def receive(self, timeout: float) -> Any:
        if not self._wire.asked:
            raise Unavailable("it has gone")
        return self._wire.asked.popleft()

    def close(self) -> None: ...

    def abort(self) -> None: ...


def test_member_connection_is_reused_until_it_fails(logs: dict[str, LogSource]) -> None:
    log, wires = logs["mx1"], list[FakeConnection]()
    log.write(1.0, 2.0)

    def dial() -> FakeConnection:
        wires.append(FakeConnection(log))
        return wires[-1]

    member = MemberSource(dial)
    page = member(0, 0.0, 0.0)
    assert member(page.last, 0.0, 0.0).last == 2
    assert len(wires) == 1
    log.silent = "disk"
    with pytest.raises(Unavailable, match="disk"):
        member(2, 0.0, 0.0)
    assert wires[0].closed
    log.silent = ""
    assert member(2, 0.0, 0.0) == LogPage([], 2, True, 1)
    assert len(wires) == 2


@pytest.mark.parametrize(
    "answer", [None, {}, {"lines": ["text"], "last": 1, "end": True, "oldest": 1}, {"lines": b"", "last": 1}]
)
def test_malformed_response_from_a_member_is_rejected(logs: dict[str, LogSource], answer: Any) -> None:
    wire = FakeConnection(logs["mx1"])
    wire.broken = {"nothing": True} if answer is None else answer
    with pytest.raises(FrameError):
        MemberSource(lambda: wire)(0, 0.0, 0.0)
    assert wire.closed


def test_dropping_the_iterator_stops_the_reader_threads(logs: dict[str, LogSource]) -> None:
    logs["mx1"].write(*range(20))
    for _ in MergedLog(LogMerge(logs, 0.0, True, threading.Event())):
        break
    eventually(
        lambda: not [each for each in threading.enumerate() if each.name.startswith("raftcluster-logs")],
        what="all end",
    )


def test_failure_to_start_a_reader_thread_leaks_no_threads(logs: dict[str, LogSource]) -> None:
    with no_more_threads(left=2), pytest.raises(RuntimeError):
        MergedLog(LogMerge(logs, None, True, threading.Event()))
    eventually(
        lambda: not [each for each in threading.enumerate() if each.name.startswith("raftcluster-logs")],
        what="the others end",
    )


@pytest.mark.parametrize("asked", [None, {"after": "1"}, {"after": 1, "since": None, "wait": 0.0}, [1]])
def test_malformed_log_request_is_rejected(logs: dict[str, LogSource], asked: Any) -> None:
    wire = FakeConnection(logs["mx1"])
    wire.asked.append(asked)
    with pytest.raises(FrameError):
        serve(_ServerEnd(wire), logs["mx1"])
    assert not wire.answers
