"""The mail log's entries, files and settings."""

import json
import os
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.maillog import files
from raftcluster.mail.maillog.entry import MailLogEntry, cut, parse, sequence_of, to_lines
from raftcluster.mail.maillog.files import Appender
from raftcluster.mail.maillog.merge import LineBatch
from raftcluster.mail.maillog.settings import MailLogSettings

SMALL = MailLogSettings(file_bytes=64 * 1024, keep_bytes=256 * 1024)
MAIL = Mail("192.0.2.7", "mx.example.net", "a@example.net", b"b@example.org", "1f.2", False, False, "mx.helo")

make_appender = partial(Appender, is_date_certain=lambda: True)


def entry(number: int, moment: float | None = None) -> MailLogEntry:
    return MailLogEntry(time.time() if moment is None else moment, "Rejected", recipient=f"b{number}@example.org")


def numbers(folder: Path, since: float = 0.0, after: int = 0) -> list[int]:
    return [each.sequence for each in files.entries(folder, since, after)]


def fill(appender: Appender, count: int) -> None:
    for number in range(0, count, 50):
        appender.append([entry(number + each) for each in range(50)])


@pytest.mark.parametrize(
    ("verdict", "action"),
    [
        (Verdict(action="defer", reason="new", seconds_left=300, text="wait"), "Rejected"),
        (Verdict(action="defer", reason="early", seconds_left=20, text="wait"), "Rejected (not verified)"),
        (Verdict(action="defer", reason="unavailable", seconds_left=300, degraded=True, text="wait"), "Rejected"),
        (Verdict(action="pass", reason="waited", delayed_seconds=301, header="X-Greylist: x"), "Verified"),
        (Verdict(action="pass", reason="known"), "Verified"),
        (Verdict(action="pass", reason="client"), "Verified"),
        (Verdict(action="pass", reason="spf"), "Passed"),
        (Verdict(action="pass", reason="authenticated"), "Passed"),
        (Verdict(action="pass", reason="unavailable", degraded=True), "Passed"),
        (Verdict(action="pass", reason="new", seconds_left=300, training=True), "Passed"),
    ],
)
def test_verdict_round_trips_through_a_log_line(verdict: Verdict, action: str) -> None:
    decided = (1_790_000_000.5, "policy", MAIL, verdict, "")
    made = parse(to_lines([decided], 17))
    assert made is not None
    assert made.sequence == 17
    assert made[:7] == (
        1_790_000_000.5,
        action,
        "192.0.2.7",
        "mx.helo",
        "a@example.net",
        "b@example.org",
        verdict.seconds_left,
    )
    assert (made.reason, made.degraded, made.source) == (verdict.reason, verdict.degraded, "policy")
    assert parse(made.line(17)) == made


@pytest.mark.parametrize("text", ["", 'a\nb"\\', "\ud800", "x" * 3_000, b"\xff\n", None])
def test_decision_with_unusual_values_is_logged_as_one_line(text: Any) -> None:
    mail = Mail("192.0.2.7", text, text or "", text or b"r", text, False, False, text or "")
    decided = (1.5, "policy", mail, Verdict(action="pass", reason="known"), "")
    assert parse(to_lines([decided], 17)) == MailLogEntry(
        1.5,
        "Verified",
        "192.0.2.7",
        cut(text),
        cut(text),
        cut(text or b"r"),
        reason="known",
        source="policy",
        client_name=cut(text),
        instance=cut(text),
        sequence=17,
    )
    assert to_lines([decided], 17).count(b"\n") == 1


def test_entry_round_trips_through_a_json_line() -> None:
    made = MailLogEntry(1.5, "Rejected", "192.0.2.7", sender="a@example.net", seconds_left=300, degraded=True)
    line = made.line(17)
    assert line.endswith(b"\n")
    assert line.count(b"\n") == 1
    assert sequence_of(line) == 17
    assert parse(line) == made._replace(sequence=17)
    assert json.loads(line) == made._replace(sequence=17).record()
    assert "subject" not in json.loads(line), "what says nothing is left out"


@pytest.mark.parametrize("text", ["a\nb\r\0", "\ud800", "\u2028", '"}', "\U0001f600" * 3_000, b"\xff\xfe", None, 5])
def test_malicious_values_cannot_inject_log_lines(text: Any) -> None:
    line = MailLogEntry(1.0, "Rejected", cut(text), subject=cut(text)).line(1)
    assert line.count(b"\n") == 1
    assert len(line) < 128 * 1024
    found = parse(line)
    assert found is not None
    assert found.client == cut(text)


@pytest.mark.parametrize(
    "line",
    [
        b"",
        b"{",
        b"[]\n",
        b'{"sequence":1}\n',
        b'{"sequence":"1","time":1.0,"action":"x"}\n',
        b"\xff\n",
        b'"time"\n',
        b'{"sequence":1,"time":1e300,"action":"x"}\n',
        b'{"sequence":1,"time":NaN,"action":"x"}\n',
        b'{"sequence":-1,"time":1,"action":"x"}\n',
        b"[" * 100_000 + b"\n",
    ],
)
def test_malformed_lines_are_ignored(line: bytes) -> None:
    assert parse(line) is None


def test_unknown_fields_from_a_newer_release_are_ignored() -> None:
    found = parse(b'{"sequence":1,"time":2,"action":"x","colour":"red"}\n')
    assert found is not None
    assert (found.sequence, found.time) == (1, 2)


def test_sequence_numbers_continue_across_rotation_and_restart(tmp_path: Path) -> None:
    appender = make_appender(tmp_path / "log", SMALL)
    assert files.files(tmp_path / "log") == []
    assert numbers(tmp_path / "log") == []
    fill(appender, 1_000)
    appender.close()
    again = make_appender(tmp_path / "log", SMALL)
    fill(again, 1_000)
    assert numbers(tmp_path / "log") == list(range(1, 2_001))
    names = [each.first for each in files.files(tmp_path / "log")]
    assert len(names) > 2, "a file is named by its first entry"
    assert names[0] == 1, "a file is named by its first entry"
    again.close()


def test_torn_line_is_truncated_on_reopen(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1), entry(2)])
    appender.close()
    path = files.files(tmp_path)[0].path
    with path.open("ab") as file:
        file.write(b'{"sequence":3,"time":1')
    assert numbers(tmp_path) == [1, 2]
    again = make_appender(tmp_path, SMALL)
    again.append([entry(3)])
    again.close()
    assert numbers(tmp_path) == [1, 2, 3]
    assert path.read_bytes().count(b"\n") == 3


@pytest.mark.parametrize("tail", [bytes(300_000), bytes(300_000) + b'est":1}\n'])
def test_sequence_numbers_continue_after_a_power_failure(tmp_path: Path, tail: bytes) -> None:
    appender = make_appender(tmp_path, MailLogSettings())
    appender.append([entry(1), entry(2)])
    appender.close()
    with files.files(tmp_path)[0].path.open("ab") as file:
        file.write(tail)
    assert files.last_sequence(tmp_path) == 2
    again = make_appender(tmp_path, MailLogSettings())
    again.append([entry(3)])
    again.close()
    assert numbers(tmp_path) == [1, 2, 3]


def fail(*_: Any) -> Any:
    raise OSError(5, "Input/output error")


def test_failed_directory_sync_is_retried_on_the_next_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1)])
    synced = list[Path]()
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", fail)
        patch.setattr(files, "sync_directory", fail)
        for _ in range(3):
            with pytest.raises(OSError, match="Input/output"):
                appender.sync()
    monkeypatch.setattr(files, "sync_directory", synced.append)
    appender.append([entry(2)])
    assert appender.sync()
    assert synced == [tmp_path]
    assert numbers(tmp_path) == [1, 2]
    assert [each.first for each in files.files(tmp_path)] == [1, 2]
    appender.close()


@pytest.mark.parametrize("before", [0, 1])
def test_entry_appended_after_a_partial_write_is_readable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: int
) -> None:
    """The next file would have the same name if the partial line were its first."""
    appender = make_appender(tmp_path, SMALL)
    if before:
        appender.append([entry(1)])
    write = os.write

    def part(descriptor: int, data: bytes) -> int:
        monkeypatch.setattr(os, "write", fail)
        return write(descriptor, data[:20])

    monkeypatch.setattr(os, "write", part)
    monkeypatch.setattr(os, "ftruncate", fail)
    with pytest.raises(OSError, match="Input/output"):
        appender.append([entry(2)])
    monkeypatch.undo()
    appender.append([entry(3)], missing=1)
    assert appender.sync()
    assert numbers(tmp_path) == [*range(1, before + 1), before + 2]
    assert appender.unsure == before, "what was written there and is not on the disk may stay so"
    appender.close()


@pytest.mark.parametrize("again", [False, True])
def test_appender_starts_a_new_file_after_a_rename(tmp_path: Path, again: bool) -> None:
    """logrotate renames the file, and may create an empty one in its place."""
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1)])
    path = files.files(tmp_path)[0].path
    path.rename(tmp_path / f"{path.name}-20261129")
    if again:
        path.touch()
    appender.sync()
    appender.append([entry(2)])
    appender.close()
    assert numbers(tmp_path) == [2]


def test_logging_continues_after_the_log_file_is_deleted(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1)])
    files.files(tmp_path)[0].path.unlink()
    appender.sync()
    appender.append([entry(2)])
    appender.close()
    assert numbers(tmp_path) == [2]


def test_failed_close_does_not_close_the_descriptor_twice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After `close` the descriptor may belong to another file."""
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1)])
    close = os.close

    def late(descriptor: int) -> None:
        close(descriptor)
        raise OSError(5, "Input/output error")  # as on a network file system, the descriptor is still closed

    with monkeypatch.context() as patch:
        patch.setattr(os, "close", late)
        with pytest.raises(OSError, match="Input/output"):
            appender.close()
    appender.append([entry(2)])
    appender.close()
    assert numbers(tmp_path) == [1, 2]


def test_existing_log_file_is_synced_on_reopen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1)])
    appender.close()
    synced: list[str] = []
    monkeypatch.setattr(os, "fdatasync", lambda descriptor: synced.append(os.readlink(f"/proc/self/fd/{descriptor}")))
    assert make_appender(tmp_path, SMALL).last == 1
    assert synced == [str(files.files(tmp_path)[0].path)]


@pytest.mark.slow
def test_log_position_lookup_uses_binary_search(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, MailLogSettings())
    fill(appender, 20_000)
    path = files.files(tmp_path)[0].path
    assert path.stat().st_size > 1024**2
    for after in (0, 1, 777, 9_999, 19_998):
        page = files.page(tmp_path, after, limit_bytes=1)
        assert [sequence_of(line) for line in page.lines] == [after + 1]
        assert page.last == after + 1
        assert not page.end
    assert files.page(tmp_path, 20_000) == files.LogPage([], 20_000, True, 1)
    with path.open("rb") as file:
        assert files._locate(file.fileno(), 19_000) > path.stat().st_size // 2
    appender.close()


def test_sequence_number_at_a_block_boundary_is_read_correctly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A number cut off at the end of a block would be too low, and readers would skip entries."""
    monkeypatch.setattr(files, "_BLOCK_BYTES", 256)
    path = tmp_path / f"{100:020}.jsonl"
    for pad in range(100, 140):
        path.write_bytes(
            b"".join(MailLogEntry(1.5, "Rejected", subject="x" * pad).line(each) for each in range(100, 110))
        )
        for after in range(99, 110):
            assert numbers(tmp_path, after=after) == list(range(after + 1, 110)), pad


def test_pagination_returns_every_entry_once_in_order(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    fill(appender, 2_000)
    after, seen, pages = 0, list[int](), 0
    while True:
        lines, after, end, _ = files.page(tmp_path, after, limit_bytes=10_000)
        seen += [number for line in lines if (number := sequence_of(line)) is not None]
        pages += 1
        if end:
            break
    assert seen == list(range(1, 2_001))
    assert pages > 20
    appender.close()


def test_since_filter_excludes_older_entries(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(number, 1_000.0 + number) for number in range(500)])
    os.utime(files.files(tmp_path)[0].path, (1_500.0, 1_500.0))
    assert numbers(tmp_path, since=1_490.0) == list(range(491, 501))
    assert numbers(tmp_path, since=1_600.0) == [], "the file was not written since then"
    assert files.page(tmp_path, 0, 1_490.0).last == 500
    appender.close()


def test_reading_one_page_does_not_scan_the_whole_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading a file of 1 GiB would take too long for one page."""
    monkeypatch.setattr(files, "MAILLOG_SCAN_BYTES", 1_000)
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(number, 1_000.0 + number) for number in range(100)])
    page = files.page(tmp_path, 0, since=1_099.0)
    assert page.lines == []
    assert not page.end
    assert 0 < page.last < 20
    assert numbers(tmp_path, since=1_099.0) == [100]
    appender.close()


def test_oldest_files_are_deleted_when_the_log_exceeds_the_size_limit(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    fill(appender, 10_000)
    total = sum(each.path.stat().st_size for each in files.files(tmp_path))
    assert total <= SMALL.keep_bytes + SMALL.file_bytes + 8_192
    kept = numbers(tmp_path)
    assert kept[-1] == 10_000
    assert kept == list(range(kept[0], 10_001))
    assert kept[0] > 1
    page = files.page(tmp_path, 0)
    assert page.oldest == kept[0], "a reader sees what it has lost"
    appender.close()


def test_sequence_numbers_continue_after_old_files_are_deleted(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1), entry(2)])
    old = time.time() - 31 * 86_400
    os.utime(files.files(tmp_path)[0].path, (old, old))
    appender.retain()
    assert numbers(tmp_path) == []
    assert [each.first for each in files.files(tmp_path)] == [3]
    appender.close()
    again = make_appender(tmp_path, SMALL)
    again.append([entry(3)])
    assert numbers(tmp_path) == [3]
    again.close()


def test_append_succeeds_when_an_expired_file_contains_only_a_torn_line(tmp_path: Path) -> None:
    """The next file would have the same name."""
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1), entry(2)])
    appender.close()
    (tmp_path / f"{3:020}.jsonl").write_bytes(b'{"sequence":3,"ti')
    for each in files.files(tmp_path):
        os.utime(each.path, (1.0, 1.0))
    again = make_appender(tmp_path, SMALL)
    again.retain()
    again.append([entry(3)])
    assert numbers(tmp_path) == [3]
    assert [each.first for each in files.files(tmp_path)] == [3]
    again.close()


def test_skipped_sequence_numbers_are_not_reused(tmp_path: Path) -> None:
    appender = make_appender(tmp_path, SMALL)
    appender.append([entry(1)])
    appender.append([entry(2)], missing=40)
    assert numbers(tmp_path) == [1, 42]
    appender.close()


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("enabled", 1, "true or false"),
        ("file_bytes", "big", "a whole number"),
        ("file_bytes", True, "a whole number"),
        ("file_bytes", 1, "between 65536 and"),
        ("keep_bytes", 20 * 1024**2, "less than two files"),
        ("keep_days", 0, "between 1 and 3650"),
        ("colour", "red", "no setting colour"),
    ],
)
def test_invalid_settings_are_rejected(name: str, value: Any, text: str) -> None:
    with pytest.raises(Rejected, match=text) as refused:
        MailLogSettings.of({f"local/maillog/{name}": value})
    assert refused.value.subject == f"local/maillog/{name}"


def test_settings_are_parsed_from_config_keys() -> None:
    assert MailLogSettings.of({}) == MailLogSettings()
    assert MailLogSettings.of({"local/maillog/enabled": False, "local/maillog/keep_days": 7}).values() == {
        **MailLogSettings().values(),
        "enabled": False,
        "keep_days": 7,
    }


def test_spf_result_survives_serialization() -> None:
    deferral = (1.5, "policy", MAIL, Verdict(action="defer", reason="new"))
    logged = parse(to_lines([(*deferral, "fail")], 17))
    assert logged is not None
    assert logged == parse(to_lines([(*deferral, "")], 17))
    assert json.loads(logged.line(17))["spf"] == "fail"
    [received] = LineBatch(b"mx1\t" + logged.line(17), []).parsed().entries
    assert (received.entry, received.entry.spf) == (logged, "fail")
