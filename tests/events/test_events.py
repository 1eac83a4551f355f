"""Events: the catalogue, the file after crashes, and the forms for the journal and syslog."""

import array
import errno
import json
import os
import random
import re
import resource
import socket
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftcluster.events import log
from raftcluster.events.catalogue import SEVERITIES, Event
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog, journal_datagram, syslog_line
from tests.support import checkout
from tests.support.helpers import SEED
from tests.support.program import EVENT_KINDS

NODE = {"cluster_id": "c1", "cluster": "mail", "node_id": "n1", "name": "mx1.example.org"}
NOWHERE = SystemLog(journal=None, syslog=None)


def event(name: str = "join-refused", **fields: Any) -> Event:
    fields = fields or {"code": "token-replayed", "address": "192.0.2.7", "reason": 'a "quoted" [reason]\nand more'}
    return Event(EVENT_KINDS[name], 1_700_000_000.5, 7, "c1", "mail", "n1", "mx1", fields)


def test_event_definitions_are_valid_and_have_unique_ids() -> None:
    assert len({each.id for each in EVENT_KINDS.values()}) == len(EVENT_KINDS) > 20
    for each in EVENT_KINDS.values():
        assert str(uuid.UUID(each.id)) == each.id, each.name
        assert each.severity in SEVERITIES, each.name
        assert each.meaning, each.name
        assert len(set(each.fields)) == len(each.fields), each.name
        assert all(re.fullmatch(r"[a-z][a-z_]{0,40}", name) for name in each.fields), each.name


@pytest.mark.slow
def test_every_event_that_the_library_records_is_in_the_catalogue() -> None:
    library = "\n".join(checkout.sources(*checkout.LIBRARY).values())
    recorded = set(re.findall(r'(?:recorder|auditor)\.(?:note|write|post)\(\s*"([a-z-]+)"', library))
    recorded |= set(re.findall(r'yield "([a-z-]+)", ', library)) | {"token-used", "token-revoked"}
    names = EVENT_KINDS.keys()
    assert len(recorded) > 20
    assert recorded <= names
    assert {name for name in names if library.count(f'"{name}"') < 2} - {"token-used", "token-revoked"} == set(), (
        "unused"
    )


def test_event_numbering_continues_after_the_log_is_reopened(tmp_path: Path) -> None:
    path = tmp_path / "events.log"
    recorder = Recorder(EventLog(path), NODE, NOWHERE, clock=lambda: 5.25)
    recorder.write("node-started", version="mta/1.0", listen="127.0.0.1:1")
    recorder.note("storage-well")
    recorder.close()
    assert oct(path.stat().st_mode)[-3:] == "600"
    again = Recorder(EventLog(path), NODE, NOWHERE)
    again.write("node-stopped")
    found = list(log.read(path))
    assert [each["sequence"] for each in found] == [1, 2, 3]
    assert found[0] == {
        "sequence": 1, "time": 5.25, "id": EVENT_KINDS["node-started"].id, "event": "node-started", "severity": "info",
        "message": "mta/1.0 started, listening at 127.0.0.1:1", "cluster_id": "c1", "cluster": "mail",
        "node_id": "n1", "node": "mx1.example.org", "fields": {"version": "mta/1.0", "listen": "127.0.0.1:1"},
    }  # fmt: skip


@pytest.mark.parametrize(
    ("name", "fields"), [("no-such-event", {}), ("node-stopped", {"more": 1}), ("node-failed", {})]
)
def test_recording_an_unknown_event_or_field_raises_an_error(tmp_path: Path, name: str, fields: dict[str, Any]) -> None:
    with pytest.raises((KeyError, ValueError)):
        Recorder(EventLog(tmp_path / "events.log"), NODE, NOWHERE).write(name, **fields)
    assert not (tmp_path / "events.log").exists()


def test_each_kind_of_event_has_its_own_log_template(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "raftcluster.events")
    recorder = Recorder(EventLog(tmp_path / "e"), NODE, NOWHERE)
    events = [recorder.write("node-failed", reason=reason) for reason in ("a", "100%s")]
    events.append(recorder.write("node-stopped"))
    first, second, other = (each.msg for each in caplog.records)
    assert first == second != other
    assert caplog.messages == [f"{each.kind.name}: {each.message}" for each in events]


def test_log_filters_find_the_name_and_the_message_of_an_event_in_its_arguments(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    event = Recorder(EventLog(tmp_path / "e"), NODE, NOWHERE).write("node-failed", reason="a")
    assert [each.args for each in caplog.records] == [("node-failed", event.message)]


def test_control_characters_in_event_messages_are_replaced(tmp_path: Path) -> None:
    Recorder(EventLog(tmp_path / "e"), NODE, NOWHERE).write("node-failed", reason="a\nb\x1b[31m\udcff")
    (line,) = (tmp_path / "e").read_bytes().splitlines()
    record = log.decode(line)
    assert record is not None
    assert record["message"].endswith(": a?b?[31m?")


def test_torn_write_loses_only_the_incomplete_event(tmp_path: Path) -> None:
    whole = tmp_path / "whole"
    writer = EventLog(whole)
    for number in range(3):
        writer.append([log.encode({"event": "x", "n": number})])
    data = whole.read_bytes()
    start = len(b"".join(data.splitlines(keepends=True)[:2]))
    for cut in range(start, len(data)):
        path = tmp_path / f"cut{cut}"
        path.write_bytes(data[:cut])
        again = EventLog(path)
        kept = [0, 1] if cut < len(data) - 1 else [0, 1, 2]  # only its line feed is missing: the line is whole
        assert [each["n"] for each in log.read(path)] == kept
        again.append([log.encode({"event": "x", "n": 9})])
        again.close()
        found = list(log.read(path))
        assert [each["n"] for each in found] == [*kept, 9], cut
        assert [each["sequence"] for each in found] == list(range(1, len(kept) + 2)), cut


def test_corrupted_line_is_skipped(tmp_path: Path) -> None:
    chooser = random.Random(SEED)
    path = tmp_path / "events.log"
    writer = EventLog(path)
    for number in range(5):
        writer.append([log.encode({"n": number})])
    writer.close()
    data = bytearray(path.read_bytes())
    lines = data.splitlines(keepends=True)
    victim = chooser.randrange(5)
    offset = sum(map(len, lines[:victim])) + chooser.randrange(len(lines[victim]) - 1)
    data[offset] ^= 1
    path.write_bytes(data)
    assert [each["n"] for each in log.read(path)] == [number for number in range(5) if number != victim]


def test_sequence_numbers_continue_across_log_rotation(tmp_path: Path) -> None:
    path = tmp_path / "events.log"
    writer = EventLog(path, limit_bytes=1000)
    for number in range(200):
        assert writer.append([log.encode({"text": "x" * 60})]) == number + 1
        if number % 50 == 0:
            writer.close()
    sizes = [file.stat().st_size for file in log.files(path)]
    assert len(sizes) == log.EVENT_LOGS + 1
    assert max(sizes) <= 1000
    numbers = [each["sequence"] for each in log.read(path)]
    assert numbers == list(range(numbers[0], 201)), "the newest, without a gap"
    assert log.last_sequence(path) == 200


def test_line_holds_the_compact_json_of_the_numbered_event(tmp_path: Path) -> None:
    recorder = Recorder(EventLog(tmp_path / "e"), NODE, NOWHERE)
    events = [recorder.write("node-failed", reason=reason) for reason in ("", '{"sequence":0,', "é\n\udcff")]
    texts = [json.dumps(each.record(), ensure_ascii=False, separators=(",", ":")) for each in events]
    assert [each.sequence for each in events] == [1, 2, 3]
    assert [line[9:] for line in (tmp_path / "e").read_bytes().splitlines()] == [
        text.encode("utf-8", "replace") for text in texts
    ]


def test_event_that_cannot_be_encoded_does_not_block_later_ones(tmp_path: Path) -> None:
    recorder = Recorder(EventLog(tmp_path / "e"), NODE, NOWHERE)
    with pytest.raises(ValueError, match="JSON"):
        recorder.note("node-failed", reason=float("nan"))
    assert recorder.write("node-stopped").sequence == 1


def test_events_of_one_page_share_a_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recorder = Recorder(EventLog(tmp_path / "events.log"), NODE, NOWHERE)
    recorder.write("storage-well")
    syncs: list[int] = []
    monkeypatch.setattr(os, "fsync", syncs.append)
    recorder.note_all([("node-stopped", {})] * 3)
    assert len(syncs) == 1
    assert recorder.write("storage-well").sequence == 5
    assert [each["sequence"] for each in log.read(tmp_path / "events.log")] == [1, 2, 3, 4, 5]


def test_disk_errors_are_ignored_only_for_best_effort_events(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recorder = Recorder(EventLog(tmp_path / "events.log"), NODE, NOWHERE)
    recorder.write("storage-well")

    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        with pytest.raises(OSError, match="No space"):
            recorder.write("node-stopped")
        recorder.note("node-stopped")
    recorder.write("storage-well")
    found = [each["event"] for each in log.read(tmp_path / "events.log")]
    assert found[0] == found[-1] == "storage-well"


def test_journal_datagram_matches_the_native_protocol() -> None:
    """Golden bytes: https://systemd.io/JOURNAL_NATIVE_PROTOCOL/."""
    assert re.sub(rb"(SYSLOG_TIMESTAMP|RAFTCLUSTER_TIME)=.+\n", b"", journal_datagram(event())) == (
        b'MESSAGE=a host at 192.0.2.7 was refused: token-replayed: a "quoted" [reason]?and more\n'
        b"MESSAGE_ID=c0f8150f024440a6b4b60d1d7ea79c1f\n"
        b"PRIORITY=4\nSYSLOG_FACILITY=3\nSYSLOG_IDENTIFIER=raftcluster\nRAFTCLUSTER_EVENT=join-refused\nRAFTCLUSTER_SEQUENCE=7\n"
        b"RAFTCLUSTER_CLUSTER_ID=c1\nRAFTCLUSTER_CLUSTER=mail\nRAFTCLUSTER_NODE_ID=n1\nRAFTCLUSTER_NODE=mx1\n"
        b"RAFTCLUSTER_FIELD_CODE=token-replayed\nRAFTCLUSTER_FIELD_ADDRESS=192.0.2.7\n"
        b'RAFTCLUSTER_FIELD_REASON\n\x1c\0\0\0\0\0\0\0a "quoted" [reason]\nand more\n'
    )


def test_event_is_formatted_as_a_syslog_line_with_structured_data(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.events.system_log.time.localtime", time.gmtime)
    assert syslog_line(event(), 42).decode() == (
        '<28>Nov 14 22:13:20 raftcluster[42]: a host at 192.0.2.7 was refused: token-replayed: a "quoted" '
        f'[reason]?and more [raftcluster@32473 event="join-refused" id="{EVENT_KINDS["join-refused"].id}" sequence="7" '
        'cluster="c1" code="token-replayed" address="192.0.2.7" reason="a \\"quoted\\" [reason\\]?and more"]'
    )


def listener(path: Path) -> socket.socket:
    found = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    found.bind(str(path))
    found.settimeout(10)
    return found


def test_events_go_to_syslog_if_journald_is_unavailable(tmp_path: Path) -> None:
    system_log = SystemLog(journal=str(tmp_path / "journal"), syslog=str(tmp_path / "log"))
    assert system_log.send(event()) == "", "nobody runs"
    with listener(tmp_path / "log") as daemon:
        assert system_log.send(event()) == "syslog"
        assert daemon.recv(65536) == syslog_line(event(), os.getpid())
        with listener(tmp_path / "journal") as journal:
            assert system_log.send(event()) == "journal"
            assert journal.recv(65536) == journal_datagram(event())
        assert system_log.send(event()) == "syslog", "a socket that nobody listens at"
        sent = 0
        while system_log.send(event()) == "syslog":
            sent += 1
            assert sent < 100_000
    assert sent > 0, "a daemon that does not read holds up nobody"


def test_large_event_is_sent_to_journald_as_a_sealed_memfd(tmp_path: Path) -> None:
    large = event("node-failed", reason="x" * 500_000)
    with listener(tmp_path / "journal") as journal:
        system_log = SystemLog(journal=str(tmp_path / "journal"), syslog=None)
        assert system_log.send(large) == "journal"
        data, ancillary, _, _ = journal.recvmsg(10, socket.CMSG_SPACE(4))
    ((_, _, passed),) = ancillary
    (descriptor,) = array.array("i", passed)
    assert data == b""
    with os.fdopen(descriptor, "rb") as file:
        with pytest.raises(PermissionError):
            os.ftruncate(descriptor, 0)
        file.seek(0)
        assert file.read() == journal_datagram(large)


@contextmanager
def no_descriptors() -> Iterator[None]:
    """No file descriptor is left."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.open("/dev/null", os.O_RDONLY)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_event_is_written_to_the_file_when_descriptors_are_exhausted(tmp_path: Path) -> None:
    """The socket to the system's log cannot be opened."""
    for journal, system in ((str(tmp_path / "log"), None), (None, str(tmp_path / "log"))):
        recorder = Recorder(EventLog(tmp_path / "events.log"), NODE, SystemLog(journal=journal, syslog=system))
        with no_descriptors():
            recorder.note("storage-well")
        with listener(tmp_path / "log") as daemon:
            recorder.note("node-stopped")
            assert b"the node has stopped" in daemon.recv(65536)
        (tmp_path / "log").unlink()
        recorder.close()
    assert [each["event"] for each in log.read(tmp_path / "events.log")] == ["storage-well", "node-stopped"] * 2


def test_large_event_is_not_sent_to_the_journal_if_memfd_create_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none(*arguments: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(os, "memfd_create", none, raising=False)  # Some builds of Python lack it.
    with listener(tmp_path / "journal"):
        system_log = SystemLog(journal=str(tmp_path / "journal"), syslog=None)
        assert system_log.send(event("node-failed", reason="x" * 500_000)) == ""


def test_event_log_line_contains_a_checksum_and_a_json_object(tmp_path: Path) -> None:
    path = tmp_path / "events.log"
    EventLog(path).append([log.encode({"text": "é\u2028"})])
    checksum, _, body = path.read_bytes().rstrip(b"\n").partition(b" ")
    assert len(checksum) == 8
    assert json.loads(body) == {"text": "é\u2028", "sequence": 1}
