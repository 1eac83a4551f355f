"""Listing, forgetting, exporting, importing and merging records."""

from __future__ import annotations

import csv
import itertools
import json
import os
import re
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import codec
from raftcluster.errors import Incomplete, InProgress, OutcomeUnknown, Refusal, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.retries.request_ids import once, request_id
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.lists.rules import without_extension
from raftcluster.mail.greylist.machine import pace, tombstones
from raftcluster.mail.greylist.machine.check import command as check_command
from raftcluster.mail.greylist.machine.clients import CLIENTS, read_client
from raftcluster.mail.greylist.machine.expiry import EXPIRY, RECORDS
from raftcluster.mail.greylist.machine.machine import GreylistMachine, read_record, read_record_count
from raftcluster.mail.greylist.machine.record import Record, node_label
from raftcluster.mail.greylist.machine.rules import Triplet, key_of
from raftcluster.mail.greylist.machine.selection import TRIPLET, Selection
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.machine.tombstones import FORGOTTEN
from raftcluster.mail.greylist.records import api as records_api
from raftcluster.mail.greylist.records import batch_spool, record_file
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of

DELAY, WINDOW, LIFE = waits_of(Settings())
HOUR = 3_600_000
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
WHY: dict[str, Any] = {"author": "admin", "reason": "a good one"}


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost) -> Greylist:
    return make_greylist(host)


def mail(number: int, **changes: Any) -> dict[str, Any]:
    return {
        "client": f"198.51.{number % 100}.7",
        "sender": f"s{number}x@d{number % 3}.example.net",
        "recipient": f"r{number % 5}x@example.org",
        **changes,
    }


def list_records(greylist: Greylist, limit: int = limits.SCAN_ROWS, **named: Any) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    after = ""
    while True:
        page = greylist.records.show(after=after, limit=limit, **named)
        assert len(page["records"]) <= limit
        found += page["records"]
        after = page["next"]
        if not after:
            return found


# --- list


@pytest.mark.slow
def test_pagination_lists_each_unexpired_record_once(host: LocalHost, greylist: Greylist) -> None:
    for number in range(2_300):
        greylist.check(**mail(number))
    everything = list_records(greylist, 7)
    assert len({record["key"] for record in everything}) == len(everything) == 2_300
    assert everything == list_records(greylist)
    host.now += WINDOW
    assert list_records(greylist) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("named", "matches"),
    [
        ({"client": "198.51.7.0/24"}, lambda n: n % 100 == 7),
        ({"client": "198.51.7.200"}, lambda n: n % 100 == 7),
        ({"client": "198.51.0.0/21"}, lambda n: n % 100 < 8),
        ({"client": "2001:db8::/32"}, lambda n: False),
        ({"sender": "S3x@d0.example.net."}, lambda n: n == 3),
        ({"sender_domain": "d1.example.net"}, lambda n: n % 3 == 1),
        ({"sender_domain": "example.net"}, lambda n: True),
        ({"sender_domain": "ample.net"}, lambda n: False),
        ({"recipient": "r2x@example.org"}, lambda n: n % 5 == 2),
        ({"recipient_domain": "example.org", "sender_domain": "d2.example.net"}, lambda n: n % 3 == 2),
    ],
)
def test_records_can_be_filtered_by_field(
    host: LocalHost, greylist: Greylist, named: dict[str, Any], matches: Any
) -> None:
    for number in range(200):
        greylist.check(**mail(number))
    wanted = {f"s{number}x" for number in range(200) if matches(number)}
    found = list_records(greylist, 9, **named)
    assert sorted(record["sender"].partition("@")[0] for record in found) == sorted(wanted)
    host.now += 1
    assert greylist.records.forget(**named)["forgotten"] == len(wanted)
    assert len(list_records(greylist)) == 200 - len(wanted)


@pytest.mark.parametrize(
    "named", [{"colour": "red"}, {"client": "everybody"}, {"sender_domain": "a@b"}, {"client_name": "example.net"}]
)
def test_invalid_record_filter_is_rejected_with_a_suggested_fix(greylist: Greylist, named: dict[str, Any]) -> None:
    with pytest.raises(Rejected):
        greylist.records.show(**named)
    with pytest.raises(Rejected):
        greylist.records.forget(**named)
    with pytest.raises(Rejected):
        greylist.records.forget()


# --- forget


def test_forgotten_triplet_is_treated_as_new(host: LocalHost, greylist: Greylist) -> None:
    greylist.check(**MAIL)
    greylist.check(**{**MAIL, "recipient": "c@example.org"})
    host.now += DELAY
    assert greylist.records.forget(**MAIL, **WHY) == {
        "forgotten": 1,
        "named": f"triplet {greylist.explain(**MAIL)['key']}",
    }
    assert b"a@example.net\0\rb@example.org" not in host.tables["greylist"].image(), "its addresses are gone"
    assert greylist.explain(**MAIL)["rule"] == "new"
    assert greylist.check(**MAIL).reason == "new"
    host.now += DELAY
    assert greylist.check(**MAIL).reason == "waited"
    assert greylist.check(**{**MAIL, "recipient": "c@example.org"}).reason == "waited"
    assert greylist.records.forget(**{**MAIL, "sender": "no@example.net"})["forgotten"] == 0
    (entry, _) = backend_of(greylist.records).acts()
    assert (entry.what, entry.author, entry.node, entry.reason) == ("forgotten", "admin", host.name, "a good one")


def test_recreated_record_has_one_expiry_index_entry(host: LocalHost, greylist: Greylist) -> None:
    greylist.check(**MAIL)
    host.now += 1
    greylist.records.forget(**MAIL)
    greylist.check(**MAIL)
    index = host.tables["greylist"].rows[EXPIRY]
    assert sum(len(row) for row in index.values()) == 16
    host.now += WINDOW + 2 * HOUR
    host.entry("greylist", [])
    assert not index
    assert not host.tables["greylist"].rows[RECORDS]
    assert read_record_count(host.tables["greylist"]) == 0


def test_forgetting_a_client_revokes_auto_allow(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"auto_allow": 1})
    greylist.check(**MAIL)
    host.now += DELAY
    greylist.check(**MAIL)
    assert greylist.explain(**mail(1, client="192.0.2.9"))["rule"] == "client"
    host.now += 1
    assert greylist.records.forget(client="192.0.2.0/25")["forgotten"] == 1
    assert greylist.explain(**mail(1, client="192.0.2.9"))["rule"] == "new"
    assert greylist.check(**mail(1, client="192.0.2.9")).reason == "new"
    client = read_client(host.tables["greylist"], b"192.0.2.0/24")
    assert client is not None
    assert not client.network
    host.now += LIFE + 2 * HOUR
    host.entry("greylist", [])
    assert not host.tables["greylist"].rows[CLIENTS]


def test_large_deletion_finishes_in_the_background(host: LocalHost, greylist: Greylist) -> None:
    for start in range(0, 3_000, 500):
        commands = [["merge", [[key_of(t.pack()), 0, packed_record(host.now, t)]]] for t in triplets(start, 500)]
        host.entry("greylist", commands)
    host.now += 1
    writes = host.tables["greylist"].writes
    host.propose("greylist", ["forget", {"sender-domain": "example.net"}, "", "", ""])
    assert host.tables["greylist"].writes - writes < 2 * tombstones.ENTRY_ROWS
    for _ in range(3_000 // tombstones.ENTRY_ROWS):
        host.now += pace.SHORTEST_STEP_MS
        host.entry("greylist", [])
    assert list_records(greylist) == []


def test_sweep_keeps_records_created_after_it_started(host: LocalHost, greylist: Greylist) -> None:
    for number in range(500):
        greylist.check(**mail(number))
    host.now += 1
    host.propose("greylist", ["forget", {"sender-domain": "example.net"}, "", "", ""])
    host.now += 1
    for number in range(1000, 1200):
        greylist.check(**mail(number))
    assert greylist.records.forget(sender_domain="nowhere.example")["forgotten"] == 0
    assert len(list_records(greylist)) == 200


def test_deletion_continues_in_the_background_after_a_timeout(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(500):
        greylist.check(**mail(number))
    host.now += 1
    monkeypatch.setattr(tombstones, "SWEEP_ROWS", 10)
    with pytest.raises(InProgress, match="is forgotten automatically"):
        greylist.records.forget(sender_domain="example.net", deadline=1e-9)
    for _ in range(9):
        host.now += pace.SHORTEST_STEP_MS
        host.entry("greylist", [])
    assert list_records(greylist) == []


@pytest.mark.parametrize(
    "packed", [b"no triplet", b"\0\1", b"\0\0" * 4, Triplet(b"\xff/x", b"", b"").pack(), b"\xff" * 40]
)
def test_malformed_triplets_can_be_listed_and_expired(
    host: LocalHost, greylist: Greylist, packed: bytes, tmp_path: Path
) -> None:
    """A check with such a triplet makes a record like any other.

    If a walk through the records failed at it, the clean-up would stop too.
    """
    host.propose("greylist", check_command(0, key_of(packed), node_label("n"), False, packed))
    greylist.check(**MAIL)
    host.now += 1
    assert len(list_records(greylist)) == 2
    assert greylist.records.forget(client="192.0.2.7")["forgotten"] == 1
    assert greylist.records.forget(sender_domain="nobody.example")["forgotten"] == 0
    (left,) = list_records(greylist)
    assert greylist.records.load(write_export(tmp_path, greylist, "jsonl"))["records"] == 1
    host.now += WINDOW + 2 * HOUR
    host.entry("greylist", [])
    assert left["key"] == key_of(packed).hex()
    assert not image(host)


def test_number_of_tombstones_for_deleted_records_is_limited(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tombstones, "TRIPLETS_MAX", 5)
    monkeypatch.setattr(tombstones, "OTHERS_MAX", 5)
    for number in range(5):
        greylist.records.forget(**mail(number))
        greylist.records.forget(client=f"192.0.2.{number}")
    with pytest.raises(Rejected, match="5 forgotten triplets are remembered already"):
        greylist.records.forget(**mail(6))
    with pytest.raises(Rejected, match="5 forgotten patterns"):
        greylist.records.forget(client="192.0.2.9")
    greylist.records.forget(**mail(0))
    host.now += LIFE
    greylist.records.forget(**mail(6))
    greylist.records.forget(client="192.0.2.9")
    assert len(host.tables["greylist"].rows[FORGOTTEN]) == 2


def test_deleting_by_pattern_is_rejected_in_privacy_mode(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"privacy": True})
    greylist.check(**MAIL)
    host.now += 1
    with pytest.raises(Rejected, match="under privacy no record holds an address"):
        greylist.records.forget(sender_domain="example.net")
    assert greylist.records.forget(**MAIL)["forgotten"] == 1


# --- export, import


@pytest.fixture(params=["jsonl", "csv"])
def form(request: pytest.FixtureRequest) -> Any:
    return request.param


def add_records(host: LocalHost, greylist: Greylist) -> None:
    for number in range(30):
        greylist.check(**mail(number))
    greylist.check(client="2001:db8::1", sender=b'\xff\xfe,"x"@example.net', recipient="ü;'@example.org")
    host.now += DELAY
    for number in range(0, 30, 2):
        greylist.check(**mail(number))


def write_export(tmp_path: Path, greylist: Greylist, form: Any) -> Path:
    path = tmp_path / f"records.{form}"
    with open(path, "w", encoding="utf-8", errors="surrogateescape", newline="\n") as file:
        file.writelines(greylist.records.export(form))
    return path


def image(host: LocalHost) -> dict[bytes, bytes]:
    return dict(host.tables["greylist"].rows[RECORDS])


def test_importing_an_export_is_idempotent(host: LocalHost, greylist: Greylist, tmp_path: Path, form: Any) -> None:
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, form)
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    other = make_greylist(there)
    assert other.records.load(path, **WHY) == {"records": 31, "joined": 31, "expired": 0, "forgotten": 0}
    assert image(there) == image(host)
    (entry,) = backend_of(other.records).acts()
    assert (entry.what, entry.detail, entry.author) == ("imported", f"31 records of {path.name}", "admin")
    other.records.load(path)
    assert image(there) == image(host)
    assert other.check(**mail(0)).reason == "known"
    there.now += LIFE + 2 * HOUR
    there.entry("greylist", [])
    assert not image(there), "they are in the index"


def test_import_of_a_corrupt_file_takes_the_intact_records_and_is_incomplete(
    host: LocalHost, greylist: Greylist, tmp_path: Path, form: Any
) -> None:
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, form)
    lines = path.read_bytes().splitlines(True)
    lines[4:7] = [lines[4][:40] + b"\n", b"x" * 200_000 + b"\n"]
    path.write_bytes(b"".join(lines))
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    with pytest.raises(Incomplete, match="only its 28 intact records were imported: line 5") as caught:
        make_greylist(there).records.load(path)
    found = caught.value.result
    assert found["joined"] == len(image(there)) == 28
    assert [each.partition(":")[0] for each in found["warnings"]] == ["line 5", "line 6", f"line {len(lines)}"]
    assert "it had 31 records, and has 28" in found["warnings"][-1]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_strict_import_accepts_other_encodings_and_line_endings(
    greylist: Greylist, tmp_path: Path, form: Any, encoding: str
) -> None:
    greylist.check(**MAIL)
    path = write_export(tmp_path, greylist, form)
    path.write_text("# of mx1\n\n" + path.read_text().rstrip(), encoding, newline="\r\n")
    assert greylist.records.load(path, strict=True)["joined"] == 1


@pytest.mark.slow
def test_strict_import_rejects_a_corrupt_file_and_reports_the_line_number(
    host: LocalHost, greylist: Greylist, tmp_path: Path, form: Any
) -> None:
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, form)
    whole = path.read_bytes()
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    other, bad = make_greylist(there), tmp_path / "bad"
    ends = [at + 1 for at, byte in enumerate(whole) if byte == 10]
    cuts = [whole[:at] for at in (0, 1, *ends[:-1], *range(5, len(whole), 97), len(whole) - 2)]
    changed = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(2, len(whole), 61)]
    swapped = b"".join(
        [*whole.splitlines(True)[:5], *reversed(whole.splitlines(True)[5:7]), *whole.splitlines(True)[7:]]
    )
    for damaged in [*cuts, *changed, swapped, whole + b"x\n", whole.replace(whole.splitlines(True)[4], b"", 1)]:
        bad.write_bytes(damaged)
        with pytest.raises(Rejected, match=r"line \d+: "):
            other.records.load(bad, strict=True)
    assert there.proposals == 0


def first_line(fields: dict[str, Any]) -> str:
    """Return an export with a valid header, whose first record has these fields overridden."""
    times = {"first_ms": 1, "last_ms": 1, "expires_ms": 1}
    sound = {"key": "00", "network": "", "sender": "", "recipient": "", **times, "passed": True, "counters": []}
    header = {"raftcluster-greylist": 1, "node": "", "time_ms": 0, "network4": 24, "network6": 64}
    return f"{json.dumps(header)}\n{json.dumps({**sound, **fields})}\n"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "line 1: the last line is missing: the file is truncated"),
        ("\0\0\n", "line 1: it is not UTF-8 text"),
        ("[" * 100_000 + "\n", "line 1: is cut, or longer than any record"),
        ("{" + "[" * 50_000 + "\n", "line 1: is not the header"),
        (
            '{"raftcluster-greylist": 2, "node": "", "time_ms": 0, "network4": 24, "network6": 64}\n',
            "is of version 2",
        ),
        ('{"raftcluster-greylist": 1, "node": "", "time_ms": 0, "network4": 24, "network6": 64}\nx\n', "line 2"),
        ("raftcluster-greylist,1,c,0,24,64\nkey\n", "line 2: the columns differ"),
        (first_line({"network": 5}), "line 2: has an address or a node that is not a string"),
        (first_line({"counters": [[5, 1, 1]]}), "line 2: has an address or a node that is not a string"),
        (first_line({"counters": 5}), "line 2: is not a record"),
    ],
)
def test_import_rejects_files_that_are_not_valid_exports(
    greylist: Greylist, tmp_path: Path, text: str, problem: str
) -> None:
    (tmp_path / "file").write_text(text)
    with pytest.raises(Rejected) as caught:
        greylist.records.load(tmp_path / "file")
    assert problem in str(caught.value)


def test_unreadable_and_endless_files_are_rejected(greylist: Greylist, tmp_path: Path) -> None:
    for file, kind in ((tmp_path, Refusal), (tmp_path / "absent", Refusal), (Path("/dev/zero"), Rejected)):
        with pytest.raises(kind) as caught:
            greylist.records.load(file)
        assert caught.value.remedy


def test_import_rejects_records_with_different_network_prefix_lengths(
    host: LocalHost, greylist: Greylist, tmp_path: Path
) -> None:
    greylist.check(**MAIL)
    path = write_export(tmp_path, greylist, "jsonl")
    greylist.configure({"network4": 32})
    before = image(host)
    with pytest.raises(Rejected, match="use /24 networks, but this cluster uses /32"):
        greylist.records.load(path)
    assert image(host) == before


@pytest.mark.slow
def test_large_import_is_split_into_bounded_commands(
    host: LocalHost, greylist: Greylist, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(700):
        greylist.check(**mail(number, recipient="x" * 400 + "@example.org"))
    monkeypatch.setattr(records_api, "PAGE_BYTES", 20_000)
    path = write_export(tmp_path, greylist, "jsonl")
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    sizes: list[int] = []
    propose = there.propose

    def counted(machine: str, command: Any, **options: Any) -> Any:
        sizes.append(sum(len(row) for _, _, row in command[1]))
        return propose(machine, command, **options)

    monkeypatch.setattr(there, "propose", counted)
    assert make_greylist(there).records.load(path)["joined"] == 700
    assert len(sizes) > 3
    assert max(sizes) < record_file.BATCH_BYTES + 2_000
    assert image(there) == image(host)


def test_import_reads_its_file_once_and_reports_progress(
    host: LocalHost, greylist: Greylist, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_records(host, greylist)
    monkeypatch.setattr(record_file, "BATCH_ROWS", 20)
    monkeypatch.setattr(batch_spool, "MEMORY_BYTES", 100)
    path = write_export(tmp_path, greylist, "jsonl")
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    said: list[str] = []

    def progress(text: str) -> None:
        said.append(text)
        if text == "31 records read":
            path.write_text("")

    assert make_greylist(there).records.load(path, progress=progress)["joined"] == 31
    assert said == ["20 records read", "31 records read", "20 of 31 records imported", "31 of 31 records imported"]
    assert image(there) == image(host)


@pytest.mark.parametrize("fault", ["missing", "full"])
def test_large_import_needs_no_temporary_folder_unless_it_reads_a_pipe(
    host: LocalHost, greylist: Greylist, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, "jsonl")
    monkeypatch.setattr(record_file, "BATCH_ROWS", 10)
    monkeypatch.setattr(batch_spool, "MEMORY_BYTES", 2_000)
    if fault == "missing":
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    else:
        monkeypatch.setattr("tempfile.TemporaryFile", lambda **_: Path("/dev/full").open("w+b"))  # noqa: SIM115
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    assert make_greylist(there).records.load(path)["joined"] == 31
    assert image(there) == image(host)

    reading, writing = os.pipe()
    os.write(writing, path.read_bytes())
    os.close(writing)
    with os.fdopen(reading), pytest.raises(Refusal, match="temporary folder"):
        greylist.records.load(f"/dev/fd/{reading}")


def test_interrupted_import_can_be_retried(
    host: LocalHost, greylist: Greylist, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_records(host, greylist)
    monkeypatch.setattr(record_file, "BATCH_ROWS", 10)
    path = write_export(tmp_path, greylist, "jsonl")
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    other = make_greylist(there)
    put, left = backend_of(other.records).put, [2]

    def breaking(rows: Any, why: Any = None) -> Any:
        left[0] -= 1
        if left[0] < 0:
            raise Unavailable("no quorum")
        return put(rows, why)

    monkeypatch.setattr(backend_of(other.records), "put", breaking)
    with pytest.raises(OutcomeUnknown):
        other.records.load(path)
    assert len(image(there)) == 20
    left[0] = 1000
    assert other.records.load(path)["joined"] == 31
    assert image(there) == image(host)


def test_import_does_not_restore_forgotten_records(host: LocalHost, greylist: Greylist, tmp_path: Path) -> None:
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, "jsonl")
    greylist.records.forget(**mail(1))
    greylist.records.forget(sender_domain="d0.example.net")
    assert greylist.records.load(path) == {"records": 31, "joined": 20, "expired": 0, "forgotten": 11}
    assert len(list_records(greylist)) == 20
    host.now += WINDOW
    assert greylist.records.load(path) == {"records": 31, "joined": 10, "expired": 16, "forgotten": 5}


def test_import_does_not_restore_deleted_records_even_if_the_ttl_was_reduced(
    host: LocalHost, greylist: Greylist, tmp_path: Path
) -> None:
    """The tombstone lasts for the new lifetime, which is shorter than that of the exported record."""
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, "jsonl")
    greylist.configure({"life": 3 * 86_400})
    host.now += 1
    greylist.records.forget(**mail(0))
    host.now += 3 * 86_400_000
    assert greylist.records.load(path) == {"records": 31, "joined": 0, "expired": 31, "forgotten": 0}
    assert greylist.check(**mail(0)).reason == "new"
    assert greylist.check(**mail(2)).reason == "known", "what is here keeps the life that it was given"


def test_imported_future_timestamps_are_clamped_to_now(host: LocalHost) -> None:
    (triplet,) = triplets(0, 1)
    far = host.now + 10 * LIFE
    row = Record(far, far, far + LIFE, True, ((node_label("n"), 1, 1),), triplet.pack()).pack()
    host.propose("greylist", ["import", [[key_of(triplet.pack()), 0, row]], None])
    found = read_record(host.tables["greylist"], key_of(triplet.pack()))
    assert found is not None
    assert (found.first, found.last, found.expires) == (host.now, host.now, host.now + LIFE)


@pytest.mark.parametrize(
    "command",
    [
        ["merge", []],
        ["merge", None],
        ["merge", [[b"x" * 16, 0, b""]]],
        ["merge", [[b"x" * 16, -1, b"x" * 60]]],
        ["merge", [[b"x" * 16, True, b"x" * 60]]],
        ["merge", [[b"x" * 16, 0]]],
        ["import", [], None],
        ["import", [[b"x" * 16, 0, b"x" * 60]], None],
        ["forget", {}, "", "", ""],
        ["forget", None, "", "", ""],
        ["forget", {TRIPLET: b"short"}, "", "", ""],
        ["forget", {TRIPLET: b"x" * 16, "client": "192.0.2.7/32"}, "", "", ""],
        ["forget", {"client": "192.0.2.7"}, "", "", ""],
        ["forget", {"client-name": "example.org"}, "", "", ""],
        ["forget", {5: "example.org"}, "", "", ""],
        ["forget", {"client": "192.0.2.7/32"}, "", "", 5],
        ["forget", {"client": "192.0.2.7/32"}, "x" * 2000, "", ""],
        ["sweep", 1],
    ],
)
def test_malformed_commands_are_rejected_and_leave_no_trace(host: LocalHost, command: Any) -> None:
    host.entry("greylist", [])
    before = host.tables["greylist"].image()
    with pytest.raises(Rejected):
        host.propose("greylist", command)
    assert host.tables["greylist"].image() == before


# --- the merge


def triplets(start: int, count: int) -> list[Triplet]:
    return [
        Triplet(b"192.0.%d.0/24" % (n % 200), b"s%d@d%d.example.net" % (n, n % 3), b"r@example.org")
        for n in range(start, start + count)
    ]


def packed_record(
    first: int, triplet: Triplet, last: int = 0, passed: bool = False, *nodes: tuple[bytes, int, int]
) -> bytes:
    last = max(first, last)
    expires = last + LIFE if passed else first + WINDOW
    return Record(first, last, max(last, expires), passed, nodes or ((node_label("n"), 1, 0),), triplet.pack()).pack()


def _in_order(made: Any) -> bool:
    return bool(made[2].last <= made[2].expires)


NOW = 1_750_000_000_000
COPIES: Any = st.lists(
    st.builds(
        lambda number, age, began, seen, passed, nodes, plain: (
            [
                key_of(triplets(number, 1)[0].pack()),
                NOW - began if began is not None else 0,
                Record(
                    NOW - age,
                    NOW - min(age, seen),
                    NOW - age + WINDOW if not passed else NOW - min(age, seen) + LIFE,
                    passed,
                    tuple((b"node-%d\0\0" % n, *nodes[n]) for n in sorted(nodes)),
                    triplets(number, 1)[0].pack() if plain else b"",
                ),
            ]
        ),
        st.integers(0, 4),
        st.one_of(st.integers(0, WINDOW - 1), st.integers(0, 2 * LIFE)),
        st.one_of(st.none(), st.integers(0, 2 * LIFE)),
        st.integers(0, 2 * LIFE),
        st.booleans(),
        st.dictionaries(st.integers(0, 3), st.tuples(st.integers(0, 9), st.integers(0, 9)), min_size=1, max_size=3),
        st.booleans(),
    ).filter(_in_order),
    min_size=1,
    max_size=8,
)
FORGETS = st.lists(
    st.tuples(
        st.one_of(
            st.integers(0, 4).map(lambda n: {TRIPLET: key_of(triplets(n, 1)[0].pack())}),
            st.integers(0, 2).map(lambda n: {"sender-domain": f"d{n}.example.net"}),
            st.integers(0, 4).map(lambda n: {"client": f"192.0.{n}.0/24"}),
        ),
        st.integers(0, 2 * LIFE),
    ),
    max_size=3,
)
CHECKED = st.lists(st.tuples(st.integers(0, 4), st.integers(0, LIFE)), max_size=6)


def host_with_history(checks: list[tuple[int, int]], forgets: list[tuple[Any, int]]) -> LocalHost:
    """Return a greylist at time NOW that has applied these checks and `forget` commands."""
    host = LocalHost([GreylistMachine()], now=NOW - 3 * LIFE)
    steps: list[tuple[int, Any]] = [(NOW - ago, number) for number, ago in checks]
    steps += [(NOW - ago, named) for named, ago in forgets]
    for when, what in sorted(steps, key=lambda step: step[0]):
        host.now = max(host.now, when)
        if isinstance(what, int):
            triplet = triplets(what, 1)[0]
            host.propose("greylist", ["merge", [[key_of(triplet.pack()), 0, packed_record(host.now, triplet)]]])
        else:
            host.propose("greylist", ["forget", what, "", "", ""])
            host.propose("greylist", ["sweep"])
            host.propose("greylist", ["sweep"])
    host.now = NOW
    return host


def live_records(host: LocalHost) -> dict[bytes, Record]:
    """Return the records that have not expired."""
    rows = host.tables["greylist"].rows[RECORDS]
    found = {key: Record.unpack(row) for key, row in rows.items()}
    return {key: record for key, record in found.items() if host.now < record.expires}


def merged(host: LocalHost, batches: list[list[Any]]) -> dict[bytes, Record]:
    for batch in batches:
        if batch:
            host.propose("greylist", ["merge", [[key, began, record.pack()] for key, began, record in batch]])
    index = host.tables["greylist"].rows[EXPIRY]
    keys = [row[at : at + 16] for row in index.values() for at in range(0, len(row), 16)]
    assert sorted(keys) == sorted(host.tables["greylist"].rows[RECORDS]), "every record is in the index once"
    return live_records(host)


@pytest.mark.slow
@settings(deadline=None)
@given(CHECKED, FORGETS, COPIES, st.integers(0, 8), st.integers(0, 8), st.randoms(use_true_random=False))
def test_record_merge_is_commutative_associative_and_idempotent(
    checks: list[tuple[int, int]], forgets: list[tuple[Any, int]], copies: list[Any], cut: int, again: int, random: Any
) -> None:
    """Runs on the state machine. Both the table and the copies include expired and forgotten records."""
    once = merged(host_with_history(checks, forgets), [copies])
    shuffled = copies[:]
    random.shuffle(shuffled)
    assert merged(host_with_history(checks, forgets), [shuffled]) == once, "commutative"
    assert merged(host_with_history(checks, forgets), [copies[:cut], copies[cut:]]) == once, "associative"
    assert merged(host_with_history(checks, forgets), [copies[cut:], copies[:cut]]) == once
    assert merged(host_with_history(checks, forgets), [copies, copies[:again], copies]) == once, "idempotent"


@pytest.mark.slow
@settings(deadline=None)
@given(CHECKED, FORGETS, COPIES)
def test_merge_neither_loses_nor_resurrects_records(
    checks: list[tuple[int, int]], forgets: list[tuple[Any, int]], copies: list[Any]
) -> None:
    host = host_with_history(checks, forgets)
    before = live_records(host)
    after = merged(host, [copies])
    last = {str(named): NOW - ago for named, ago in sorted(forgets, key=lambda each: -each[1])}
    for key, record in after.items():
        number = next(n for n in range(5) if key_of(triplets(n, 1)[0].pack()) == key)
        names: tuple[Any, ...] = (
            {TRIPLET: key},
            {"sender-domain": f"d{number % 3}.example.net"},
            {"client": f"192.0.{number}.0/24"},
        )
        forgotten = max((last.get(str(named), 0) for named in names), default=0)
        if forgotten > NOW - LIFE:
            firsts = [r.first for k, _, r in copies if k == key and r.first >= forgotten]
            assert key in before or firsts, "a forgotten record came back"
        if key in before:
            assert record.first <= before[key].first, "a wait began anew"
            counts = {node: (d, p) for node, d, p in record.counters}
            for node, deferred, passed in before[key].counters:
                assert counts[node][0] >= deferred, "a count was lost"
                assert counts[node][1] >= passed, "a count was lost"
        assert record.expires > NOW
    assert set(before) <= set(after)


def test_merge_does_not_resurrect_deleted_records(host: LocalHost) -> None:
    """A copy that predates a `forget` is dropped, whether it is merged before or after that command."""
    names: list[Any] = [{TRIPLET: key_of(triplets(1, 1)[0].pack())}, {"client": "192.0.1.0/24"}]
    for named, order in itertools.product(names, ("merge first", "forget first")):
        there = LocalHost([GreylistMachine()], now=NOW)
        rows = [[key_of(t.pack()), NOW - 5, packed_record(NOW - 10, t)] for t in triplets(0, 3)]
        there.now += 1
        steps: list[Any] = [["merge", rows], ["forget", named, "", "", ""]]
        ordered = steps if order == "merge first" else reversed(steps)
        for step in ordered:
            there.propose("greylist", step)
        there.propose("greylist", ["sweep"])
        assert sorted(live_records(there)) == sorted(key_of(t.pack()) for t in triplets(0, 3) if t != triplets(1, 1)[0])


def test_merge_drops_stale_incoming_records(host: LocalHost) -> None:
    (triplet,) = triplets(0, 1)
    row = packed_record(host.now - 2 * LIFE, triplet, host.now, True)
    assert host.propose("greylist", ["merge", [[key_of(triplet.pack()), host.now - LIFE, row]]]) == [0, 1, 0]


@pytest.mark.parametrize("named", [{"sender": "a@*.example.org"}, {"client": "fe80::1%a/128"}])
def test_deletion_records_from_an_older_release_are_readable(
    host: LocalHost, greylist: Greylist, named: dict[str, Any]
) -> None:
    """Tombstones are read together, so an unreadable one would block `forget` and merges until it expires."""
    greylist.records.forget(sender="b@example.org")
    rows = host.tables["greylist"].rows[FORGOTTEN]
    ((_, row),) = rows.items()
    key = tombstones.tombstone_key(Selection(named, stored=True))
    rows[key] = codec.pack([named, *codec.unpack(row)[1:]])
    tombstones.inspect_forgotten(key, rows[key])
    assert tombstones.ActiveTombstones(host.tables["greylist"], host.now).covers_client(0, b"") == ("client" in named)
    with pytest.raises(Rejected):
        Selection(named)


@pytest.mark.parametrize("is_guarded", [True, False], ids=["now", "released"])
def test_csv_export_escapes_spreadsheet_formulas(
    host: LocalHost, greylist: Greylist, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_guarded: bool
) -> None:
    for text in ("=sum(a1)&a", "+a", "-a", "@a", " =a", "'=a", "''=a", "'a", "a;=b", 'a;"=b', "a;'=b"):
        greylist.check(client="192.0.2.7", sender=f"{text}@x.example", recipient=f"{text}@example.org")
    if not is_guarded:
        monkeypatch.setattr(record_file, "_FORMULA", re.compile("(?!)"))
    path = write_export(tmp_path, greylist, "csv")
    cells = [cell for sign in ",;" for row in csv.reader(path.read_text().splitlines(), delimiter=sign) for cell in row]
    assert any(cell.lstrip().startswith(tuple("=+-@")) for cell in cells) != is_guarded
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    assert make_greylist(there).records.load(path, strict=True)["joined"] == 11
    assert image(there) == image(host)


@pytest.mark.parametrize("separator", ";\t")
def test_export_saved_with_another_separator_keeps_its_records(host, greylist, tmp_path, separator):
    greylist.check(client="192.0.2.7", sender="anna@a.example", recipient="box@example.org")
    path = write_export(tmp_path, greylist, "csv")
    rows = list(csv.reader(path.read_text().splitlines()))
    with path.open("w", newline="") as file:
        csv.writer(file, delimiter=separator).writerows(rows)
    there = LocalHost([GreylistMachine(), ListsMachine()], now=host.now)
    with pytest.raises(Incomplete, match="checksum differs"):
        make_greylist(there).records.load(path)
    assert image(there) == image(host)


def test_error_for_a_number_in_scientific_notation_names_the_column(host, greylist, tmp_path):
    add_records(host, greylist)
    path = write_export(tmp_path, greylist, "csv")
    lines = path.read_bytes().splitlines(True)
    lines[2] = re.sub(rb",\d+,", b",1.79E+12,", lines[2], count=1)
    path.write_bytes(b"".join(lines))
    with pytest.raises(Rejected, match=r"line 3: .*'1\.79E\+12' in the column first_ms"):
        greylist.records.load(path, strict=True)


PIECES = st.sampled_from([b"a", b"b.c", b"+", b"@", b".", b"(", b"\xff", "\ufffd".encode(), "ü".encode()])
ADDRESSES = st.lists(PIECES, min_size=1, max_size=6).map(b"".join)


@pytest.mark.slow
@given(ADDRESSES, ADDRESSES)
def test_prefilter_never_skips_a_matching_record(sender, recipient):
    """`forget` uses this prefilter too, and must delete the same records as a node that decodes every row."""
    packed = Triplet(b"192.0.2.0/24", sender, recipient).pack()
    rows = [(b"key", packed)]
    for kind, address in (("sender", sender), ("recipient", recipient)):
        for text in (each.decode(errors="replace") for each in (address, without_extension(address))):
            for named in ({kind: text}, *({f"{kind}-domain": text[at:]} for at in range(len(text)))):
                selection = Selection(named, stored=True)
                assert not selection.matches(b"key", packed) or selection.candidates(rows) == rows


def test_paginated_and_unpaginated_searches_return_the_same_records(host, greylist, monkeypatch):
    add_records(host, greylist)
    domain = greylist.records.show()["records"][0]["recipient"].rpartition("@")[2]
    whole = greylist.records.show(recipient_domain=domain)["records"]
    monkeypatch.setattr(records_api, "LOOK_ROWS", 3)
    monkeypatch.setattr(records_api, "HINTED_ROWS", 7)
    pages = [greylist.records.show(recipient_domain=domain, look_at=10)]
    while pages[-1]["next"]:
        pages.append(greylist.records.show(after=pages[-1]["next"], recipient_domain=domain, look_at=10))
    assert len(pages) > 2
    assert [each for page in pages for each in page["records"]] == whole != []


def test_deletion_iterator_deletes_records_lazily(host, greylist, monkeypatch):
    add_records(host, greylist)
    host.now += 1
    domain = greylist.records.show()["records"][0]["recipient"].rpartition("@")[2]
    selected = len(greylist.records.show(recipient_domain=domain)["records"])
    monkeypatch.setattr(tombstones, "SWEEP_ROWS", 1)
    monkeypatch.setattr(tombstones, "ENTRY_ROWS", 1)
    monkeypatch.setattr(records_api, "SWEEPS_AT_ONCE", 2)
    steps = greylist.records.forgetting(recipient_domain=domain)
    first = next(steps)
    assert len(greylist.records.show(recipient_domain=domain)["records"]) == selected - first["forgotten"] > 0
    *between, last = steps
    shares = [each["searched"] for each in (first, *between, last)]
    assert between
    assert shares == sorted(shares)
    assert (last["searched"], last["forgotten"]) == (1, selected)


def test_bulk_delete_does_not_consume_the_callers_request_id(host, greylist):
    add_records(host, greylist)
    with once(bytes(16)):
        list(greylist.records.forgetting(recipient_domain="example.org"))
        assert request_id(None) == bytes(16)


@given(
    st.binary(),
    st.booleans(),
    st.booleans(),
    st.lists(st.tuples(st.binary(max_size=8), st.just(1), st.just(2)), max_size=3),
)
def test_export_serializer_produces_the_same_output_as_json_dumps(address, is_private, passed, counters):
    triplet = b"" if is_private else Triplet(b"192.0.2.0/24", address, address[::-1]).pack()
    row = Record(1, 2, 3, passed, counters, triplet).pack()
    assert record_file._json_line(b"key", row) == json.dumps(record_file.shown(b"key", row)) + "\n"


@given(st.text("a=;' \"", max_size=4), st.booleans())
def test_csv_line_has_the_fields_of_a_record_with_guarded_formulas(text, passed):
    name = text.encode()
    row = Record(1, 2, 3, passed, [(name, 1, 2)], Triplet(b"192.0.2.0/24", name, name[::-1]).pack()).pack()
    shown = record_file.shown(b"key", row)
    shown |= {"passed": "yes" if passed else "no", "counters": json.dumps(shown["counters"])}
    line = record_file._csv_line(record_file._csv_formatter(), b"key", row)
    assert record_file._cells(line) == [record_file._FORMULA.sub("'", str(each)) for each in shown.values()]


@pytest.mark.slow
def test_client_filter_finds_exactly_the_overlapping_networks(host: LocalHost, greylist: Greylist) -> None:
    widths = {4: (8, 15, 16, 24, 32), 6: (8, 15, 16, 64)}
    addresses = map(
        ip_address, ("91.1.2.3", "91.11.2.3", "191.1.2.3", "91.0.0.1", "2a0:1::1", "2a00::1", "::5:0:0:0:1")
    )
    networks = {ip_network((each, width), strict=False) for each in addresses for width in widths[each.version]}
    counters = ((node_label("mx1"), 1, 0),)
    packed = [Triplet(str(each).encode(), b"a@example.net", b"b@example.org").pack() for each in networks]
    rows = [
        [key_of(each), 0, Record(host.now, host.now, host.now + 9_000, False, counters, each).pack()] for each in packed
    ]
    records_api.RecordRows(host).put(rows)
    for wanted in networks:
        found = {each["network"] for each in list_records(greylist, client=str(wanted))}
        assert found == {str(each) for each in networks if each.version == wanted.version and each.overlaps(wanted)}
