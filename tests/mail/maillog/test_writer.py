"""The writer: entries reach the files, checks never wait for it, and dropped entries are counted."""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.maillog import files, writer
from raftcluster.mail.maillog.cluster_logs import ClusterLogs
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.merge import FROM_THE_END
from raftcluster.mail.maillog.settings import MailLogSettings
from raftcluster.mail.maillog.writer import MailLogWriter
from tests.support.builders import make_local_config, make_maillog
from tests.support.helpers import eventually, no_more_threads
from tests.support.local_host import MemoryRows
from tests.support.parts import backend_of

MAIL = Mail("192.0.2.7", None, "a@example.net", "b@example.org", "1", False, False, "mx")
METADATA = {"name": "mx1", "node_id": "n1", "cluster": "mail", "cluster_id": "c1"}
VERDICT = Verdict(action="defer", reason="new", seconds_left=300, text="wait")


class BlockingEntry:
    """An entry whose write blocks until the disk is unblocked."""

    def __init__(self, disk: Disk, number: int) -> None:
        self.disk, self.number = disk, number

    def line(self, sequence: int) -> bytes:
        self.disk.reached.set()
        assert self.disk.free.wait(60)
        return MailLogEntry(time.time(), "Rejected", subject=str(self.number)).line(sequence)


class Disk:
    """A writer whose disk can be blocked."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.space = folder, 2**40
        self.free, self.reached = threading.Event(), threading.Event()
        self.free.set()
        self.writer = MailLogWriter(
            folder,
            MailLogSettings(),
            free_bytes=lambda _: self.space,
            on_durable=lambda: None,
            is_date_certain=lambda: True,
        )

    def put(self, number: int) -> None:
        entry: Any = BlockingEntry(self, number)
        self.writer.put(entry)

    def entries(self) -> list[MailLogEntry]:
        return list(files.entries(self.folder))


@pytest.fixture(autouse=True)
def short_batching_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "GATHER_SECONDS", 0.005)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    made = Disk(tmp_path / "log")
    yield made
    made.free.set()
    made.writer.close()


def test_entries_are_written_in_order_and_are_durable_after_a_flush(disk: Disk) -> None:
    assert not threading.active_count() or disk.writer._thread is None, "no thread before the first"
    for number in range(500):
        disk.put(number)
    assert disk.writer.flush()
    assert [(each.sequence, each.subject) for each in disk.entries()] == [(n + 1, str(n)) for n in range(500)]
    assert disk.writer.durable == disk.writer.last == 500
    assert disk.writer.dropped == 0


def test_entries_become_durable_without_a_flush(disk: Disk) -> None:
    disk.put(1)
    eventually(lambda: disk.writer.durable == 1)


def test_writer_drops_entries_instead_of_blocking_on_a_stalled_disk(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "MAILLOG_QUEUE", 100)
    disk.free.clear()
    disk.put(0)
    assert disk.reached.wait(60), "the writer stands still"
    for number in range(1, 151):
        disk.put(number)
    assert disk.writer.dropped == 51, "a hundred wait, one of them is being written"
    disk.free.set()
    assert disk.writer.flush()
    found = disk.entries()
    gap = [each for each in found if each.action == "Dropped"]
    assert sum(each.lost for each in gap) == 51
    assert {each.category for each in gap} == {"log"}
    sequences = [each.sequence for each in found]
    assert sequences[-1] - len(sequences) == 51, "and so many numbers are left out"
    assert [each.subject for each in found if each.subject] == [str(number) for number in range(100)]


def test_entries_are_dropped_on_low_disk_space_and_the_gap_is_logged(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writer, "SYNC_SECONDS", 0.0)
    disk.space = writer.MAILLOG_RESERVE_BYTES - 1
    for number in range(10):
        disk.put(number)
    eventually(lambda: disk.writer.dropped == 10)
    assert "free" in disk.writer.problem
    assert disk.entries() == []
    disk.space = writer.MAILLOG_RESERVE_BYTES
    assert disk.writer.flush(), "it has noticed the space"
    disk.put(10)
    assert disk.writer.flush()
    gap, last = disk.entries()
    assert (gap.action, gap.lost, gap.sequence) == ("Dropped", 10, 11)
    assert "free" in gap.reason
    assert (last.subject, last.sequence) == ("10", 12)
    assert disk.writer.problem == ""


def test_write_error_drops_entries_without_stopping_the_writer(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    append = files.Appender.append

    def fail(*_: Any) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(files.Appender, "append", fail)
    disk.put(1)
    eventually(lambda: disk.writer.dropped == 1)
    assert "Input/output" in disk.writer.problem
    monkeypatch.setattr(files.Appender, "append", append)
    disk.put(2)
    assert disk.writer.flush()
    assert [(each.action, each.sequence) for each in disk.entries()] == [("Dropped", 2), ("Rejected", 3)]


def test_entries_are_reported_as_possibly_lost_after_a_failed_sync(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "SYNC_SECONDS", 0.01)
    sync, synced = os.fdatasync, list[str]()

    def name(descriptor: int) -> str:
        return Path(os.readlink(f"/proc/self/fd/{descriptor}")).name

    def fail(descriptor: int) -> None:
        raise OSError(5, "Input/output error")

    def count(descriptor: int) -> None:
        synced.append(name(descriptor))
        sync(descriptor)

    disk.put(1)
    assert disk.writer.flush()
    monkeypatch.setattr(os, "fdatasync", fail)
    for number in (2, 3):
        disk.put(number)
    eventually(lambda: disk.writer.unsure == 2)
    monkeypatch.setattr(os, "fdatasync", count)
    disk.put(4)
    assert disk.writer.flush()
    assert disk.writer.durable == disk.writer.last == 4
    assert [each.sequence for each in disk.entries()] == [1, 2, 3, 4]
    *before, newest = [each.path.name for each in files.files(disk.folder)]
    assert before, "nothing is written behind what may be lost"
    assert set(synced) == {newest}, "nothing is written behind what may be lost"
    assert disk.writer.unsure == 2
    assert disk.writer.dropped == 0
    assert disk.writer.problem == "2 entries may be lost: the disk failed: [Errno 5] Input/output error"


def test_sync_error_during_rotation_is_reported(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(appender: files.Appender, *_: Any) -> None:
        appender.unsure += 2
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(files.Appender, "append", fail)
        disk.put(1)
        eventually(lambda: disk.writer.dropped == 1)
    disk.put(2)
    assert disk.writer.flush()
    assert "the disk failed: [Errno 5] Input/output error" in disk.writer.problem


def test_close_flushes_queued_entries(disk: Disk) -> None:
    for number in range(1_000):
        disk.put(number)
    disk.writer.close()
    disk.writer.close()
    assert len(disk.entries()) == 1_000
    disk.put(1)
    assert disk.writer.dropped == 1, "and nothing behind it"


# --- the log of a node


class LoggingNode:
    """A node's log and its settings."""

    def __init__(self, folder: Path) -> None:
        self.local = make_local_config(MemoryRows())
        self.log = make_maillog(folder / "maillog", self.local, METADATA)

    def decided(self, count: int = 1) -> None:
        for _ in range(count):
            backend_of(self.log).decided(MAIL, VERDICT, "policy")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LoggingNode]:
    made = LoggingNode(tmp_path)
    yield made
    backend_of(made.log).close()


def test_greylist_and_application_entries_share_one_log(node: LoggingNode) -> None:
    node.decided()
    node.log.write(
        "antispam", "Marked", sender=b"a@x", recipient="b@y", subject="caf\u00e9", message_id="<1@x>", reason="score 7"
    )
    assert node.log.flush()
    first, second = node.log.read()
    assert (first.category, first.action, first.helo, first.source) == ("greylisting", "Rejected", "mx", "policy")
    assert (second.category, second.sender, second.subject) == ("antispam", "a@x", "caf\u00e9")
    assert second.source == "product"
    assert second.message_id == "<1@x>"
    assert second.sequence == 2
    status = node.log.status()
    assert status["last"] == 2
    assert status["bytes"] > 0
    assert status["dropped"] == 0
    assert status["enabled"] is True
    assert list(node.log.read(since=second.time)) == [second]


@pytest.mark.parametrize(("category", "action"), [("", "x"), ("x", ""), ("log", "Dropped")])
def test_entry_with_empty_fields_or_a_reserved_category_is_rejected(
    node: LoggingNode, category: str, action: str
) -> None:
    with pytest.raises(Rejected):
        node.log.write(category, action)


def test_write_from_a_forked_child_is_rejected(node: LoggingNode, monkeypatch: pytest.MonkeyPatch) -> None:
    mine = os.getpid()
    monkeypatch.setattr(os, "getpid", lambda: mine + 1)
    with pytest.raises(Rejected, match="fork"):
        node.log.write("antispam", "Marked")
    monkeypatch.undo()
    assert node.log.status()["last"] == 0


def test_sequence_numbers_continue_after_the_log_is_reenabled(node: LoggingNode) -> None:
    node.decided(3)
    node.local.set("local/maillog/enabled", False)
    node.decided(5)
    assert len(list(node.log.read())) == 3
    assert node.log.status()["enabled"] is False
    assert node.log.status()["last"] == 3
    node.local.delete("local/maillog/enabled")
    node.decided(2)
    assert node.log.flush()
    assert [each.sequence for each in node.log.read()] == [1, 2, 3, 4, 5]


def test_settings_are_validated_before_they_are_stored(node: LoggingNode) -> None:
    node.local.set("local/maillog/keep_bytes", 1024**2 * 64)
    for key, value in (("keep_bytes", 5), ("file_bytes", 1024**2 * 33), ("colour", 1), ("enabled", "no")):
        with pytest.raises(Rejected):
            node.local.set(f"local/maillog/{key}", value)
        assert node.local.get(f"local/maillog/{key}") != value
    node.local.set("local/ui/theme", "dark")
    assert backend_of(node.log).settings == MailLogSettings(keep_bytes=1024**2 * 64)
    with pytest.raises(Rejected, match="not set"):
        node.local.delete("local/maillog/keep_days")


def test_settings_changes_take_effect_immediately(node: LoggingNode) -> None:
    node.local.set("local/maillog/file_bytes", 64 * 1024)
    node.local.set("local/maillog/keep_bytes", 128 * 1024)
    for _ in range(20):
        node.decided(100)
        assert node.log.flush()
    assert len(files.files(backend_of(node.log).folder)) >= 2
    assert int(str(node.log.status()["bytes"])) < 3 * 64 * 1024 + 40_000


def test_unknown_settings_are_ignored(tmp_path: Path) -> None:
    rows = MemoryRows()
    make_local_config(rows).set("local/maillog/of_tomorrow", 1)
    log = make_maillog(tmp_path / "maillog", make_local_config(rows), METADATA)
    backend_of(log).decided(MAIL, VERDICT, "policy")
    assert log.flush()
    assert backend_of(log).settings == MailLogSettings()
    backend_of(log).close()


def test_unreadable_log_directory_does_not_prevent_startup(tmp_path: Path) -> None:
    (tmp_path / "maillog").write_text("a file")
    log = make_maillog(tmp_path / "maillog", make_local_config(MemoryRows()), METADATA)
    backend_of(log).decided(MAIL, VERDICT, "policy")
    assert "Not a directory" in str(log.status()["trouble"])
    backend_of(log).close()


def test_disabling_a_broken_mail_log_clears_its_alarm(tmp_path: Path) -> None:
    (tmp_path / "maillog").write_text("a file")
    local = make_local_config(MemoryRows())
    log = make_maillog(tmp_path / "maillog", local, METADATA)
    assert "maillog" in backend_of(log).alarms()
    local.set("local/maillog/enabled", False)
    assert backend_of(log).alarms() == {}
    local.set("local/maillog/enabled", True)
    assert "maillog" in backend_of(log).alarms()
    backend_of(log).close()


def test_status_tolerates_a_concurrently_deleted_file(node: LoggingNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each rotation deletes the oldest file."""
    node.decided(3)
    assert node.log.flush()
    found = files.files
    monkeypatch.setattr(files, "files", lambda folder: [files.LogFile(1, folder / "gone.jsonl"), *found(folder)])
    assert node.log.status()["last"] == 3


def test_close_leaks_no_threads(tmp_path: Path) -> None:
    before = set(threading.enumerate())
    nodes = []
    for _ in range(3):
        nodes.append(LoggingNode(tmp_path))
        nodes[-1].decided()
        backend_of(nodes[-1].log).close()
        backend_of(nodes[-1].log).close()
        nodes[-1].decided()
    assert set(threading.enumerate()) <= before
    assert [each.sequence for each in nodes[0].log.read()] == [1, 2, 3]


def test_concurrent_decisions_are_all_logged(node: LoggingNode) -> None:
    work: Callable[[], None] = lambda: node.decided(200)  # noqa: E731
    threads = [threading.Thread(target=work) for _ in range(8)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    assert node.log.flush()
    assert [each.sequence for each in node.log.read()] == list(range(1, 1_601))


def test_other_nodes_read_only_durable_entries(node: LoggingNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a power failure the numbers of later entries are used again."""
    others: Any = None  # only this node's log is read
    logs = ClusterLogs("n1", backend_of(node.log), others, others, threading.Event())
    sync, power = os.fdatasync, threading.Event()

    def slow(descriptor: int) -> None:
        assert power.wait(60)
        sync(descriptor)

    monkeypatch.setattr(os, "fdatasync", slow)
    node.decided()
    try:
        eventually(lambda: list(node.log.read()))
        assert logs._page(0, 0.0, 0.0).lines == []
        assert logs._page(FROM_THE_END, 0.0, 0.0).last == 0
    finally:
        power.set()
    assert node.log.flush()
    assert len(logs._page(0, 0.0, 0.0).lines) == 1


def test_entries_are_not_durable_until_fsync_even_if_logging_is_turned_off(
    node: LoggingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    sync, power, reached = os.fdatasync, threading.Event(), threading.Event()

    def slow(descriptor: int) -> None:
        reached.set()
        assert power.wait(60)
        sync(descriptor)

    monkeypatch.setattr(os, "fdatasync", slow)
    node.decided()
    off = threading.Thread(target=lambda: node.local.set("local/maillog/enabled", False))
    try:
        off.start()
        assert reached.wait(60)
        eventually(lambda: backend_of(node.log)._writer is None or backend_of(node.log)._writer._closed.is_set())
        assert backend_of(node.log).durable() == 0
    finally:
        power.set()
        off.join(60)
    assert backend_of(node.log).durable() == 1


def test_entries_beyond_the_queue_capacity_are_dropped(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "MAILLOG_QUEUE", 3)
    disk.writer.put(
        *[(1.5 + number // 2, "policy", MAIL._replace(helo=str(number)), VERDICT, "") for number in range(5)]
    )
    assert disk.writer.flush()
    assert disk.writer.dropped == 2
    assert [(each.time, each.helo) for each in disk.entries() if each.helo] == [(1.5, "0"), (1.5, "1"), (2.5, "2")]


class MutatingQueue(deque[Any]):
    """A queue that another thread changes between any two steps of an iterator."""

    def __iter__(self) -> Iterator[Any]:
        raise RuntimeError("deque mutated during iteration")


def test_entries_queued_during_a_write_are_not_lost(disk: Disk) -> None:
    disk.writer._queue = MutatingQueue()
    for number in range(500):
        disk.put(number)
    assert disk.writer.flush()
    assert disk.writer.last == 500
    assert disk.writer.problem == ""


def test_writer_keeps_running_after_an_unexpected_exception(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk.writer, "_write", lambda entries: 1 // 0)
    disk.put(1)
    eventually(lambda: not disk.writer._queue)
    assert "ZeroDivisionError" in disk.writer.problem
    monkeypatch.delattr(disk.writer, "_write")
    disk.put(2)
    assert disk.writer.flush()
    assert disk.writer.dropped == 1
    assert disk.entries()[-1].subject == "2"
    assert disk.writer.problem == ""


def test_entries_stay_queued_until_the_writer_thread_can_start(disk: Disk) -> None:
    with no_more_threads():
        disk.put(1)
        assert "new thread" in disk.writer.problem
        disk.put(2)
        assert not disk.writer.flush(0.1)
    disk.put(3)
    assert disk.writer.flush()
    assert [each.subject for each in disk.entries()] == ["1", "2", "3"]
    assert disk.writer.problem == ""


def test_close_succeeds_when_the_writer_thread_never_started(tmp_path: Path) -> None:
    made = Disk(tmp_path / "log")
    with no_more_threads():
        made.writer.put(1)
    made.writer.close()
