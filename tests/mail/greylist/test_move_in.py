"""Migration from other greylisters. The real programs wrote the databases in tests/mail/greylist/importers."""

import errno
import gzip
import io
import os
import sqlite3
import tempfile
import time
import tracemalloc
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import Rejected, move_in
from raftcluster.errors import Incomplete, Refusal
from raftcluster.internal import limits
from raftcluster.internal.incomplete import report_of
from raftcluster.internal.text_files import to_text
from raftcluster.mail.greylist.importers import (
    berkeley_db,
    inventory,
    move,
    postgrey_options,
    sources,
    spool,
    sql_dump,
)
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from tests.support.builders import make_greylist
from tests.support.helpers import UNREACHABLE
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of

RECORDED = Path(__file__).parent / "importers"
NOW = int((RECORDED / "time.txt").read_text())
PASSED = [line.split() for line in (RECORDED / "passed.txt").read_text("utf-8").splitlines()]
ANNA = PASSED[0]
WAITING = ("203.0.113.7", "waiting@example.net", "box@example.org")
DAY = 86_400
CONFIGS = {
    "postgrey.txt": "--delay=1",
    "postgrey-privacy.txt": "--delay=1 --privacy",
    "postgrey-by-host.txt": "--delay=1 --lookup-by-host",
    "sqlgrey-sqlite.sql": "optmethod = optout",
    "sqlgrey-mysql.sql": "optmethod = optout",
    "sqlgrey-postgresql.sql": "optmethod = optout",
    "rspamd.rdb": "timeout = 1s;",
}


class ImportTarget:
    """The greylist to import into. Its clock is later than the recorded databases in every time zone."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.host = LocalHost([GreylistMachine(), ListsMachine()], now=(NOW + 13 * 3_600) * 1000)
        self.greylist = make_greylist(self.host)

    def file(self, name: str, content: str | bytes) -> Path:
        (self.folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return self.folder / name

    def move(self, name: str, config: str = "", source: Path | None = None, **options: Any) -> dict[str, Any]:
        predecessor = Path(name).stem.partition("-")[0]
        file = self.file("config", f"{CONFIGS[name]}\n{config}")
        return report_of(move_in, self.greylist, predecessor, source or RECORDED / name, config=file, **options)

    def reason(self, client: str, sender: str, recipient: str) -> str:
        return self.greylist.check(
            client=client, sender=sender, recipient=recipient, client_name="mail.example.net"
        ).reason


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ImportTarget:
    monkeypatch.setattr(postgrey_options, "ETC", tmp_path)
    return ImportTarget(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("own", [{}, {"network4": 32, "network6": 128}, {"network4": 16}, {"privacy": True}])
@pytest.mark.parametrize("name", CONFIGS)
def test_imported_senders_pass_without_a_delay(site: ImportTarget, name: str, own: dict[str, Any]) -> None:
    site.greylist.configure({"auto_allow": 0, **own})
    assert site.reason("198.18.0.1", "before@the.move", "box@example.org") == "new"
    assert site.move(name, keep_settings=bool(own))["skipped"] == []
    assert site.reason("198.19.0.1", *ANNA[1:]) == site.reason(ANNA[0], "other@example.com", ANNA[2]) == "new"
    assert site.reason(*WAITING) in ("waited", "inherited")
    site.host.now += 30 * DAY * 1000
    assert [mail for mail in PASSED if site.reason(*mail) not in ("known", "inherited")] == []
    site.host.now += 35 * DAY * 1000
    assert {site.reason(*mail) for mail in PASSED if mail[1] != "<>"} == {"known"}, "they have records of their own"


def test_first_check_after_an_import_finds_the_imported_record(site: ImportTarget) -> None:
    other_node = make_greylist(site.host)
    other_node.check(client="198.18.0.1", sender="before@the.move", recipient="box@example.org")
    site.move("rspamd.rdb")
    assert site.greylist.explain(*ANNA)["rule"] == "inherited"
    assert other_node.check(client=ANNA[0], sender=ANNA[1], recipient=ANNA[2]).reason == "inherited"
    assert site.greylist.explain(*ANNA)["rule"] == "known"


@pytest.mark.parametrize("name", ["postgrey.txt", "postgrey-privacy.txt", "rspamd.rdb"])
def test_imported_triplet_expires_if_the_sender_never_retries(site: ImportTarget, name: str) -> None:
    site.move(name)
    site.host.now += 2 * DAY * 1000
    assert site.reason(*WAITING) == "new"


def test_large_import_creates_one_audit_entry(site: ImportTarget) -> None:
    rows = "".join(f"192.0.2.7,s{number}x@example.net,box@example.org\n" for number in range(3_000))
    move_in(site.greylist, "csv", site.file("known.csv", rows), author="admin")
    (entry,) = backend_of(site.greylist.records).acts()
    assert (entry.detail, entry.author, site.greylist.stats()["records"]) == ("3000 records of csv", "admin", 3_000)


def test_pending_triplet_is_still_greylisted_after_import(site: ImportTarget) -> None:
    site.move("rspamd.rdb")
    site.greylist.configure({"delay": DAY})
    assert site.reason(*WAITING) == "new"


@pytest.mark.parametrize("name", ["postgrey.txt", "rspamd.rdb"])
def test_reimport_does_not_restore_a_forgotten_sender(site: ImportTarget, name: str) -> None:
    site.move(name)
    site.greylist.records.forget(sender="anna@example.net")
    assert site.move(name)["forgotten"] > 0
    assert site.reason(*ANNA) == "new"


@pytest.mark.parametrize(("name", "reason"), [("postgrey.txt", "client"), ("postgrey-privacy.txt", "inherited")])
def test_explicit_greylisting_overrides_an_imported_allowlist(site: ImportTarget, name: str, reason: str) -> None:
    site.move(name, "--auto-whitelist-clients=1", keep_settings=True)
    for client in ("192.0.2.7", "2001:db8:0:1::25"):
        assert site.reason(client, "new@example.com", "box@example.org") == reason
    site.greylist.lists.add("greylist", "sender-domain", "bulk.example")
    assert site.reason("192.0.2.7", "new@bulk.example", "box@example.org") == "new"


@pytest.mark.parametrize("name", ["postgrey.txt", "sqlgrey-mysql.sql"])
def test_dry_run_reports_the_same_result_as_a_real_import(site: ImportTarget, name: str) -> None:
    site.file("whitelist_clients", "partner.example\n")
    dry = site.move(name, dry_run=True)
    assert site.host.proposals == 0
    assert site.move(name) == {**dry, "dry_run": False}
    before = site.greylist.records.show(), site.greylist.settings_revision()
    site.move(name)
    assert (site.greylist.records.show(), site.greylist.settings_revision()) == before


@pytest.mark.parametrize(
    "config",
    [
        (
            '# it\'s ours\r\nPOSTGREY_OPTS="--inet=10023 --delay=60"\r\n'
            'POSTGREY_OPTS="$POSTGREY_OPTS --retry-window=6h --max-age 9"\r\n'
            'POSTGREY_TEXT="4.2.0 Wait %s s"'
        ),
        (
            'POSTGREY_DELAY="--delay=60"\n'
            "export OPTIONS=\"-i 10023 --retry-window=6h --max-age=9 --greylist-text='Wait %s s'\""
        ),
        (
            "[Service]\nExecStart=/usr/sbin/postgrey --delay 60 --retry-window=6h \\\n"
            ' --max-age=9 --greylist-text="Wait %s s"\n[Install]'
        ),
    ],
)
def test_postgrey_options_are_converted_to_settings(site: ImportTarget, config: str) -> None:
    found = move_in(site.greylist, "postgrey", RECORDED / "postgrey.txt", config=site.file("options", config))
    now = site.greylist.settings()
    assert (now.delay, now.window, now.life, now.text, found["skipped"]) == (60, 6 * 3_600, 9 * DAY, "Wait %s s", [])


def test_unsupported_options_and_invalid_lines_are_reported(site: ImportTarget) -> None:
    site.file("whitelist_clients.local", "198.18.7\n/(/\n")
    site.file("whitelist_recipients", "sales@\n")
    found = site.move("postgrey.txt", "--greylist-action=451 --auto-whitelist-clients=5000")
    assert [each["what"] for each in found["skipped"]] == [
        "--greylist-action=451",
        "setting auto_allow=5000",
        f"{site.folder}/whitelist_clients.local line 2: /(/",
    ]
    assert site.greylist.settings().delay == 1
    assert site.reason("198.18.7.1", "a@b.example", "box@example.org") == "allowed"
    assert site.reason("198.18.8.1", "a@b.example", "sales@example.org") == "opted-out"


@pytest.mark.parametrize(
    ("name", "option", "file"),
    [
        ("postgrey.txt", f"--whitelist-clients={UNREACHABLE}/partners", "partners"),
        ("sqlgrey-mysql.sql", f"conf_dir = {UNREACHABLE}", "clients_ip_whitelist.local"),
    ],
    ids=["postgrey", "sqlgrey"],
)
def test_import_can_read_a_remote_whitelist_from_a_local_file(
    site: ImportTarget, name: str, option: str, file: str
) -> None:
    site.file(file, "198.18.7\n")
    assert site.move(name, option)["skipped"] == []
    assert site.reason("198.18.7.1", "a@b.example", "box@example.org") == "allowed"


def test_sqlgrey_import_includes_domains_opt_outs_and_whitelists(site: ImportTarget) -> None:
    with closing(sqlite3.connect(site.folder / "sqlgrey")) as database:
        database.executescript((RECORDED / "sqlgrey-sqlite.sql").read_text("utf-8"))
    site.file("clients_ip_whitelist.local", "198.18.7\n")
    site.move("sqlgrey-sqlite.sql", "reconnect_delay = 2 # minutes", site.folder / "sqlgrey")
    assert (site.greylist.settings().delay, site.greylist.settings().life) == (120, 60 * DAY)
    assert site.reason("198.51.100.9", "new@firm.example", "other@example.com") == "inherited"
    assert site.reason("192.0.5.7", "list-99-x.y=example.com@lists.example", "x.y@example.com") == "inherited"
    assert site.reason("198.18.7.1", "a@b.example", "box@example.org") == "allowed"
    assert [site.reason("198.18.8.1", "a@b.example", f"{each}@free.example") for each in ("a", "boss")] == [
        "opted-out",
        "new",
    ]


def test_rspamd_import_suggests_selective_greylisting(site: ImportTarget) -> None:
    assert "clients=suspicious" in str(site.move("rspamd.rdb", dry_run=True)["notes"])


def test_rspamd_whitelists_are_imported(site: ImportTarget) -> None:
    file = site.file("addresses.map", "198.18.7.0/24 # a partner\n")
    site.move("rspamd.rdb", f'whitelisted_ip = [\n"{file}",\n"198.18.8.1"]; # timeout = 9min;')
    assert site.greylist.settings().delay == 1
    assert {site.reason(each, "a@b.example", "box@example.org") for each in ("198.18.7.1", "198.18.8.1")} == {"allowed"}


@pytest.mark.parametrize(
    "content",
    [
        b"192.0.2.9,anna@example.net,box@example.org",
        gzip.compress(b"# known\n\n192.0.2\t<anna@example.net>\tbox@example.org\n", mtime=0),
        (
            f'To;Note;Client IP;From;Last seen\r\nbox@example.org;"a;b";192.0.2.0/24;anna@example.net;{NOW}\r\n;;;\r\n'
        ).encode("utf-16"),
        f"192.0.2.7, anna@example.net, box@example.org, 2020-01-01 10:00, {NOW}000, TRUE\r".encode("utf-8-sig"),
        b"Export from host mx1, today\n\nrecipient;sender;client\nbox@example.org;anna@example.net;192.0.2.7\n",
        b"192.0.2.7 anna@example.net  box@example.org\n",
        b"from|ip|to\nanna@example.net|192.0.2.7|box@example.org\n",
        b"ipnet,host,sender,receiver,blocked,passed\n192.0.2.0/24,7,anna@example.net,box@example.org,1,4\n",
    ],
)
def test_csv_is_imported_in_common_dialects_and_encodings(site: ImportTarget, content: bytes) -> None:
    found = move_in(site.greylist, "csv", site.file("known.csv", content))
    assert (found["passed"], found["skipped"], site.reason(*ANNA)) == (1, [], "known")


def test_invalid_csv_rows_are_reported_by_line(site: ImportTarget) -> None:
    rows = [
        "192.0.2.7,a@b,c@d,,,no",
        "mx.example,a@b,c@d",
        "192.0.2.7,a@b",
        "192.0.2.7,a@b,c@d,noon",
        "192.0.2.7,e@f,c@d,2020-01-01,2020-01-01",
        "192.0.2.7,e@f,c@d,1,1",
        "192.0.2.7,e@f,c@d,1970-01-01",
    ]
    with pytest.raises(Incomplete, match="some items of csv were not imported") as caught:
        move_in(site.greylist, "csv", site.file("known.csv", "\n".join(rows)))
    found = caught.value.result
    assert [each["what"][-6:] for each in found["skipped"]] == ["line 2", "line 3", "line 4", "line 6", "line 7"]
    site.host.now += 1000
    assert (found["waiting"], found["expired"], site.reason("192.0.2.7", "a@b", "c@d")) == (1, 1, "early")


@pytest.mark.parametrize("predecessor", ["postgrey", "sqlgrey", "rspamd", "csv"])
def test_import_rejects_an_invalid_source_file(site: ImportTarget, predecessor: str) -> None:
    for source, kind in (
        (site.folder, Refusal),
        (site.folder / "absent", Refusal),
        (site.file("letter", "Dear Anna"), Rejected),
        (site.file("cut.gz", b"\x1f\x8b\x08"), Rejected),
    ):
        with pytest.raises(kind) as caught:
            move_in(
                site.greylist, predecessor, source, config=None if predecessor == "csv" else site.file("config", "")
            )
        assert str(source) in caught.value.message
        assert caught.value.remedy
    assert site.host.proposals == 0


@pytest.mark.slow
@pytest.mark.parametrize("name", ["postgrey.txt", "sqlgrey-mysql.sql", "sqlgrey-postgresql.sql", "rspamd.rdb"])
def test_intact_records_are_imported_from_a_truncated_database(site: ImportTarget, name: str) -> None:
    whole = (RECORDED / name).read_bytes()
    found = site.move(name, source=site.file("cut", whole[: max(whole.rfind(b"brien"), whole.rfind(b"rgm"))]))
    assert found["passed"] + found["inherited"] > 0
    assert "truncated" in found["skipped"][-1]["why"]

    @settings(max_examples=30)
    @given(st.integers(0, len(whole)), st.binary(max_size=4))
    def damaged(at: int, noise: bytes) -> None:
        with suppress(Rejected):
            file = site.file("damaged", whole[:at] + noise + whole[at + 2 :])
            assert site.move(name, source=file, dry_run=True)["passed"] <= len(PASSED) + 1

    damaged()


@settings(max_examples=50)
@given(st.lists(st.tuples(*[st.text("a'\"\\,(); ü")] * 2), max_size=4))
def test_sql_dump_parser_reads_values_dumped_by_sqlite(rows: list[tuple[str, str]]) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE t (a text, b text)")
        database.executemany("INSERT INTO t VALUES (?, ?)", rows)
        text = "\n".join(database.iterdump())
    assert list(sql_dump.rows([text], lambda what, _: pytest.fail(what))) == [("t", {"a": a, "b": b}) for a, b in rows]


@settings(max_examples=50)
@given(st.binary())
def test_berkeley_db_dump_parser_decodes_arbitrary_bytes(key: bytes) -> None:
    line = "".join(chr(byte).replace("\\", "\\\\") if 32 <= byte < 127 else f"\\{byte:02x}" for byte in key)
    text = f"format=print\nHEADER=END\n {line}\n 1\nDATA=END\n"
    assert list(berkeley_db.from_dump(text.splitlines(True), lambda what, _: pytest.fail(what))) == [(key, b"1")]


def test_csv_import_parses_status_values_and_spreadsheet_dates(site: ImportTarget) -> None:
    days = int(NOW / 86_400) + 25_569 - 5
    rows = [
        "client;sender;recipient;status;last;score",
        "192.0.9.7;bot@example.net;b@example.org;grey;;1",
        f"192.0.2.7;anna@example.net;b@example.org;white;{days},75;1",
        "192.0.2.7;odd@example.net;b@example.org;purple;;1",
    ]
    with pytest.raises(Incomplete, match="some items of csv were not imported") as caught:
        move_in(site.greylist, "csv", site.file("known.csv", "\n".join(rows)))
    found = caught.value.result
    assert (found["passed"], found["waiting"], found["expired"]) == (1, 1, 0)
    assert "purple" in found["skipped"][0]["why"]
    assert "ignored: score" in found["notes"][0]
    (anna,) = site.greylist.records.show(sender="anna@example.net")["records"]
    assert time.localtime(anna["last_ms"] / 1000)[:5] == (*time.gmtime(NOW - 5 * DAY)[:3], 18, 0)
    site.host.now += 1000
    assert site.reason("192.0.9.7", "bot@example.net", "b@example.org") == "early"


def test_postgrey_socket_or_port_is_read_from_its_options(site: ImportTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(move, "move_lines", lambda predecessor, port, restriction: ([port], []))
    config = 'POSTGREY_TYPE="unix"\nPOSTGREY_PORT="10030"\nPOSTGREY_SOCKET="/var/spool/postfix/private/postgrey"'
    for options, port in ((config, "postgrey"), (config.replace('"unix"', '"inet"'), "10030")):
        assert site.move("postgrey.txt", options, dry_run=True, restriction="NEW")["main_cf"] == [port]


@pytest.mark.parametrize("name", ["postgrey.txt", "sqlgrey-sqlite.sql", "rspamd.rdb"])
def test_stray_byte_in_a_comment_does_not_stop_the_move(site: ImportTarget, name: str) -> None:
    for file in ("whitelist_clients.local", "clients_fqdn_whitelist.local", "greylist-whitelist-domains.inc"):
        site.file(file, b"# M\xfcller GmbH\npartner.example\n")
    config = site.file("config", b"# M\xfcller GmbH\n" + CONFIGS[name].encode())
    predecessor = Path(name).stem.partition("-")[0]
    found = move_in(site.greylist, predecessor, RECORDED / name, config=config, dry_run=True)
    assert (found["skipped"], [each["entries"] for each in found["lists"]]) == ([], [1])


def test_dry_run_does_not_report_whitelists_as_copied(site: ImportTarget) -> None:
    site.file("whitelist_clients", "partner.example\n")
    assert "A move copies the whitelists" in str(site.move("postgrey.txt", dry_run=True)["notes"])


@pytest.mark.parametrize(("days", "is_taken"), [(365, True), (3, False)])
def test_rspamd_import_never_shortens_the_record_lifetime(site: ImportTarget, days: int, is_taken: bool) -> None:
    found = site.move("rspamd.rdb", f"expire = {days}d;")
    assert {each["setting"]: each["there"] for each in found["settings"]}["life"] == days * DAY
    assert (site.greylist.settings().life == days * DAY) == is_taken


def test_redis_module_data_is_skipped(site: ImportTarget) -> None:
    whole = (RECORDED / "rspamd.rdb").read_bytes()
    module, fields = b"\x81" + b"moduleid", b"\x01\x09\x03ffff\x04dddddddd\x05\x03abc\x00"
    added = b"\xf7" + module + b"\x02\x01" + fields + b"\x07\x03key" + module + fields
    found = site.move("rspamd.rdb", source=site.file("modules.rdb", whole[:9] + added + whole[9:]), dry_run=True)
    assert (found["skipped"], found["inherited"]) == ([], site.move("rspamd.rdb")["inherited"])


@pytest.mark.parametrize("name", CONFIGS)
def test_import_result_is_independent_of_the_block_size(
    site: ImportTarget, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = site.move(name, dry_run=True)
    monkeypatch.setattr(sources, "BLOCK_BYTES", 7)
    monkeypatch.setattr(spool, "_PART_BYTES", 100)
    monkeypatch.setattr(sql_dump, "_LOOKAHEAD", 600)
    assert site.move(name, dry_run=True) == whole


@settings(max_examples=50)
@given(st.text("aü\r\n"), st.sampled_from(["utf-8", "utf-16"]), st.integers(1, 5))
def test_blockwise_decoding_equals_decoding_the_whole_file(text: str, encoding: str, size: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sources, "BLOCK_BYTES", size)
        content = text.encode(encoding)
        assert "".join(sources.text_lines(io.BytesIO(content), Path("file"), "strict")) == to_text(content, "file")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("predecessor", "head", "row"),
    [
        ("csv", b"", b"192.0.2.7,s%dx@example.net,box@example.org\n"),
        (
            "postgrey",
            b"format=print\nHEADER=END\n",
            b" 192.0.2.0/s%%dx@example.net/box@example.org\n %d,%d\n" % (NOW, NOW),
        ),
        ("sqlgrey", b"", b"INSERT INTO from_awl VALUES ('s%%dx','example.net','192.0.2','%d','%d');\n" % (NOW, NOW)),
        ("rspamd", b"REDIS0009", b"\x00\x17rgm%%020d\x0a%d" % NOW),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_import_does_not_load_all_rows_into_memory(
    site: ImportTarget, predecessor: str, head: bytes, row: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """150 bytes a row are 150 MB for a million."""
    for module, name in ((sources, "BLOCK_BYTES"), (spool, "_PART_BYTES"), (sql_dump, "_LOOKAHEAD")):
        monkeypatch.setattr(module, name, 512)
    config = None if predecessor == "csv" else site.file("config", "")

    def peak(rows: int) -> int:
        file = site.file("many", head + b"".join(row % number for number in range(rows)))
        tracemalloc.start()
        try:
            found = move_in(site.greylist, predecessor, file, config=config, dry_run=True)
            assert found["passed"] + found["waiting"] + found["inherited"] == rows
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    peak(300)  # Modules are imported, and buffers made.
    assert peak(1_500) - peak(300) < 1_200 * 100


@pytest.mark.slow
@pytest.mark.parametrize("predecessor", ["postgrey", "sqlgrey", "rspamd", "csv"])
def test_oversized_sources_are_rejected(site: ImportTarget, predecessor: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, limit in (("BYTES", 2 * limits.MIB), ("LINE_BYTES", limits.MIB), ("LINES", 1_000)):
        monkeypatch.setattr(sources, f"MOVE_IN_{name}", limit)
    os.truncate(site.file("sparse", ""), 5 * 2**30)
    config = None if predecessor == "csv" else site.file("config", "")
    for source, problem in (
        (site.folder / "sparse", "line of more than 1 MiB"),
        (site.file("bomb.gz", gzip.compress(bytes(limits.MIB)) * 5_000), "line of more than 1 MiB"),
        (site.file("large.gz", gzip.compress(b"REDIS" + bytes(limits.MIB)) * 5_000), "more than 2 MiB"),
        (site.file("lines", "\n" * 2_000), "more than 1,000 lines"),
        (Path("/dev/zero"), "is a device"),
    ):
        with pytest.raises(Rejected, match=problem):
            move_in(site.greylist, predecessor, source, config=config)
    assert site.host.proposals == 0


def test_import_reports_a_limited_number_of_invalid_rows(site: ImportTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inventory, "MOVE_IN_SKIPPED", 3)
    reading, writing = os.pipe()
    os.write(writing, gzip.compress(b"192.0.2.7,a@b,c@d\n" * 2 + b"wrong\n" * 10))
    os.close(writing)
    with os.fdopen(reading):
        found = report_of(move_in, site.greylist, "csv", f"/proc/self/fd/{reading}")
    assert (found["passed"], len(found["skipped"])) == (1, 3)
    assert "7 more rows" in found["notes"][0]


def test_import_aborts_without_changes_when_the_temp_directory_is_full(
    site: ImportTarget, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(**_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(spool, "_PART_BYTES", 1)
    monkeypatch.setattr(spool, "TemporaryFile", full)
    with pytest.raises(Refusal, match="No space") as caught:
        site.move("postgrey.txt")
    assert (caught.value.subject, site.host.proposals) == (tempfile.gettempdir(), 0)
    assert "TMPDIR" in caught.value.remedy


def test_suggested_import_command_keeps_existing_whitelist_entries(site: ImportTarget) -> None:
    site.file("whitelist_clients.local", "two.example")
    site.move("postgrey.txt")
    site.file("whitelist_clients.local", "one.example")
    (advice,) = (note for note in site.move("postgrey.txt")["notes"] if "lists import" in note)
    edited = site.file("whitelist_clients.local", "one.example\nthree.example")
    report = site.greylist.lists.load(edited, sync="--sync" in advice)
    assert (report["added"], report["kept"], report["removed_entries"]) == (1, 1, [])
    removed = site.greylist.lists.load(edited, sync=True)["removed_entries"]
    assert removed == [{"effect": "allow", "kind": "client-name", "pattern": "two.example"}]


@pytest.mark.slow
def test_progress_is_reported_while_reading_converting_and_importing(site: ImportTarget) -> None:
    rows = "".join(f"10.{number // 250}.{number % 250}.1,a@example.net,b@example.org\n" for number in range(1_000))
    lines: list[str] = []
    move_in(site.greylist, "csv", site.file("known.csv", rows), progress=lines.append)
    assert lines[:2] == ["1000 lines read", "1000 of 1000 triplets converted"]
    assert lines[-1] == "1000 of 1000 records of csv imported"
