"""What shared files mean to the real `postmap`, and how the real `postconf` shows their use. No daemon runs."""

import os
import pwd
import subprocess
from pathlib import Path

import pytest

from raftcluster import Rejected
from raftcluster.mail.files.content import pack
from raftcluster.mail.files.fitness import unusable_lines
from raftcluster.mail.files.source import check_change, prepare
from raftcluster.mail.files.usage import check_tables
from raftcluster.mail.files.writer import FilesNotWritten, Writer
from raftcluster.mail.postconf import read_configuration

MASTER_CF = """\
smtp    inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
rewrite unix - - n - - trivial-rewrite
"""
CHANGED = "${default_database_type}:$shared/changed"
CLIENTS = f"smtpd_client_restrictions = check_client_access cidr:$shared/c.cidr, check_client_access {CHANGED}"
FILES = {
    "boxes.table": b"ann@example.org OK\n",
    "c.cidr": b"192.0.2.0/24 OK\n",
    "v.regexp": b"/^ann@/ ben@example.org\n",
    "domains.txt": b"example.org\n",
}


class Host:
    """A folder of shared files, its writer, and a configuration of Postfix."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.shared = home / "shared"
        self.writer = Writer(self.shared)
        self.configure("")

    def configure(self, main_cf: str, master_cf: str = "") -> None:
        common = f"compatibility_level = 3.6\nmyhostname = mx.example.org\nshared = {self.shared}\n"
        for name, text in {"main.cf": f"{common}{main_cf}\n", "master.cf": f"{MASTER_CF}{master_cf}\n"}.items():
            (self.home / name).write_text(text)
            os.utime(self.home / name, (0, 0))  # Postfix's programs wait while a file is less than a second old.

    def write(self, files: dict[str, bytes]) -> None:
        self.writer.apply({f"files/{name}": pack(name, prepare(name, each)) for name, each in files.items()}, 1)

    def look_up(self, table: str, key: bytes) -> bytes:
        command = ["postmap", "-h", "-q", "-", table] if key.startswith(b"Subject") else ["postmap", "-q", "-", table]
        done = subprocess.run(command, input=key + b"\n", cwd=self.shared, capture_output=True, check=False)
        return done.stdout.rpartition(b"\t")[2].strip()


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setenv("MAIL_CONFIG", str(tmp_path))
    return Host(tmp_path)


@pytest.mark.parametrize(
    ("line", "key"),
    [
        ("  ben@example.org OK", "ben@example.org"),
        ('"ben@example.org" "OK"', "ben@example.org"),
        ("ben@example.org, OK", "ben@example.org"),
        ("198.51.100.0/24 OK", "198.51.100"),
    ],
)
def test_put_rejects_keys_that_postmap_would_silently_drop(host: Host, line: str, key: str) -> None:
    text = f"ann@example.org OK\n{line}\n"
    host.write({"a.table": text.encode()})
    assert host.look_up("a.table", key.encode()) == b""
    with pytest.raises(Rejected, match="line 2"):
        check_change("a.table", "", text)


def test_duplicate_keys_are_accepted_unless_their_values_conflict(host: Host) -> None:
    host.write({"a.table": "Jörg@example.org OK\nJÖRG@example.org OK\nann@example.org OK\n".encode()})
    assert host.look_up("a.table", "jörg@example.org".encode()) == b"OK"
    assert host.look_up("a.table", b"ann@example.org") == b"OK"
    with pytest.raises(FilesNotWritten, match=r"a\.table, line 2: duplicate entry.*as in line 1"):
        host.write({"a.table": "straße@example.org A\nstrasse@example.org B\n".encode()})


def test_pcre_patterns_match_non_ascii_bytes(host: Host) -> None:
    host.write({"a.pcre": b"/^Subject: \\xEF\\xBF\\xBD/ DISCARD\n/^Subject:.*[\\xC0-\\xFF]{4}/ REJECT\n"})
    assert host.look_up("pcre:a.pcre", "Subject: \ufffd".encode()) == b"DISCARD"
    assert host.look_up("pcre:a.pcre", "Subject: Привет".encode("cp1251")) == b"REJECT"
    assert host.look_up("pcre:a.pcre", "Subject: Grüße".encode()) == b""


def test_indexes_are_rebuilt_when_the_default_database_type_changes(host: Host) -> None:
    main_cf = f"relay_recipient_maps = ${{default_database_type}}:$shared/boxes.table\n{CLIENTS}\n"
    host.configure(main_cf)
    host.write(FILES)
    host.configure(f"{main_cf}default_database_type = lmdb")
    host.write(FILES)
    assert host.look_up("lmdb:boxes.table", b"ann@example.org") == b"OK"
    assert host.writer.status["warnings"] == {}


def test_alias_maps_cannot_use_a_symlink_to_a_shared_table(host: Host) -> None:
    (host.home / "aliases.db").symlink_to(host.shared / "boxes.table.db")
    host.configure(f"alias_maps = hash:{host.home}/aliases")
    with pytest.raises(FilesNotWritten, match="alias_maps names"):
        host.write(FILES)
    assert not host.shared.exists()


SUBMISSION = "submission inet n - n - - smtpd -o smtpd_client_restrictions=permit"
SENDERS = "smtpd_sender_restrictions = check_sender_access regexp:$shared/v.regexp"
SITES = [
    (CLIENTS, "", None),
    (f"{CLIENTS}\n{SENDERS}", "", None),
    (f"relay_domains = $shared/domains.txt, {CHANGED}", "", None),
    (f"mine = regexp:$shared/v.regexp\nheader_checks = $mine, {CHANGED}", "", None),
    (f"{CLIENTS}\n{SENDERS}", SUBMISSION, ("warning", "smtpd_sender_restrictions", "after a reload")),
    (f"{CLIENTS}\nvirtual_alias_maps = regexp:$shared/v.regexp", "", ("warning", "virtual_alias_maps", "a reload")),
    (f"{CLIENTS}\npostscreen_access_list = cidr:$shared/c.cidr", "", ("warning", "postscreen_access_list", "reload")),
    ("relay_domains = $shared/domains.txt", "", ("warning", "relay_domains", "after a reload")),
    ("relay_recipient_maps = texthash:$shared/boxes.table", "", ("warning", "relay_recipient_maps", "after a reload")),
    ("header_checks = regexp:$shared/c.cidr", "", ("warning", "header_checks", "as regexp")),
    ("smtp_sasl_password_maps = hash:$shared/boxes.table", "", ("warning", "smtp_sasl_password_maps", "secrets")),
    ("transport_maps = hash:$shared/box.table", "", ("error", "transport_maps", "does not exist")),
    ("transport_maps = btree:$shared/boxes.table", "", ("error", "transport_maps", "as btree")),
    ("transport_maps = hash:$shared/domains.txt", "", ("error", "transport_maps", "as hash")),
    ("transport_maps = $shared/boxes.table", "", ("error", "transport_maps", "without a type")),
]


def test_misconfigured_references_to_shared_tables_are_reported(host: Host) -> None:
    host.write(FILES)
    for main_cf, master_cf, expected in SITES:
        host.configure(main_cf, master_cf)
        configuration = read_configuration()
        assert configuration is not None
        findings = check_tables(configuration, host.shared)
        assert [(each.level, each.setting) for each in findings] == ([expected[:2]] if expected else []), main_cf
        if expected:
            assert expected[2] in findings[0].problem


def test_first_write_creates_the_file_that_signals_table_changes(host):
    host.write({"domains.txt": b"example.org\n"})
    assert (host.shared / "changed.db").exists()


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("nets.txt", "192.0.2.0/24 # the office: ours", "192.0.2.1/24"),
        ("nets.txt", "[2001:db8::]/32, ![::1]", "2001:db8::/32"),
        ("nets.txt", "mx.example.org", "192.0.2.0/33"),
        ("domains.txt", "!a.example .example", "! a.example"),
        ("domains.txt", "inline:{a.example=1}", "https://a.example"),
        ("c.cidr", "if 10.0.0.0/8\n10.1.0.0/16 554 no\nendif\n0.0.0.0/0 permit_mynetworks,reject", "0.0.0.0/0 DUNO"),
    ],
)
def test_host_keeps_the_old_file_if_postfix_cannot_use_the_new_one(host, name, good, bad):
    host.configure(f"mynetworks = $shared/nets.txt\nrelay_domains = $shared/domains.txt\n{CLIENTS}")
    host.write({name: b"# empty"})
    host.write({name: good.encode()})
    with pytest.raises(FilesNotWritten, match=r"line 2: .* would defer mail"):
        host.write({name: f"# a change\n{bad}".encode()})
    assert (host.shared / name).read_text() == f"{good}\n"


@pytest.mark.parametrize(("kind", "line"), [("cidr", b"! 10.0.0.0/8 REJECT"), ("regexp", b"! /^10/ REJECT")])
def test_negated_pattern_accepts_a_space_after_the_exclamation_mark(host, kind, line):
    host.configure(f"smtpd_client_restrictions = check_client_access {kind}:$shared/a.{kind}")
    host.write({f"a.{kind}": b"# empty"})
    host.write({f"a.{kind}": line})
    assert host.look_up(f"{kind}:a.{kind}", b"192.0.2.1") == b"REJECT"


def test_actions_are_validated_only_in_the_last_table_of_a_pipemap(host):
    table = f"pipemap:{{ cidr:{host.shared}/groups.cidr, texthash:{host.shared}/actions.table }}"
    host.configure(f"smtpd_client_restrictions = check_client_access {table}")
    files = {"groups.cidr": b"192.0.2.0/24 partner", "actions.table": b"partner OK"}
    host.write(dict.fromkeys(files, b"# empty"))
    host.write(files)
    assert host.look_up(table, b"192.0.2.1") == b"OK"
    with pytest.raises(FilesNotWritten, match="would defer mail"):
        host.write(files | {"actions.table": b"partner DUNO"})


def test_validation_accepts_an_include_file_readable_only_by_root(host):
    """Postfix opens its lists as root, whereas the node runs as a user of its own."""
    (host.home / "private").mkdir(mode=0o700)
    included = host.home / "private/networks"
    configuration = read_configuration()
    assert list(unusable_lines(configuration, "mynetworks", "", str(included)))
    included.write_text("192.0.2.0/24\n")
    os.seteuid(pwd.getpwnam("nobody").pw_uid)
    try:
        faults = list(unusable_lines(configuration, "mynetworks", "", str(included)))
    finally:
        os.seteuid(0)
    assert faults == []


def test_hash_table_is_accepted_if_postfix_redirects_it_to_lmdb(host):
    """Only Postfix 3.11 knows that parameter. An older `postconf` prints it if another one refers to it."""
    main_cf = "default_database_type = lmdb\nrelay_recipient_maps = hash:$shared/boxes.table\n"
    for level, errors in (("disable", 1), ("enable-redirect", 0)):
        host.configure(f"{main_cf}mail_name = $non_bdb_migration_level\nnon_bdb_migration_level = {level}")
        host.write(FILES)
        assert len(host.writer.errors) == errors
