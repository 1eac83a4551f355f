"""Lines that Postfix would misread are rejected. tests/e2e/mail_hosts/test_tables.py uses a real Postfix."""

import pytest

from raftcluster import Rejected
from raftcluster.mail.files import limits
from raftcluster.mail.files.source import check_change, prepare

FIRST = {"table": "ann@example.org OK\n", "cidr": "192.0.2.0/24 OK\n", "pcre": "/^a/ OK\n", "regexp": "/^a/ OK\n"}


@pytest.mark.parametrize(
    ("ending", "line", "fault"),
    [
        ("table", "  ben@example.org OK", "indented"),
        ("table", "\tben REJECT gone", "indented"),
        ("table", " ben@example.org ben@example.net", "indented"),
        ("cidr", "  2001:db8::/32 REJECT", "indented"),
        ("pcre", "  /^b/i REJECT", "indented"),
        ("regexp", "\t!/^b/ REJECT", "indented"),
        ("table", '"ben@example.org"\t"OK"', "is in quotes"),
        ("table", "'ben@example.org' OK", "is in quotes"),
        ("table", 'ben@example.org "OK"', "the value"),
        ("table", "ben@example.org, OK", "comma"),
        ("table", "ben@example.org;REJECT gone", "semicolon"),
        ("table", "<ben@example.org> OK", "angle brackets"),
        ("table", "SMTP:ben@example.org OK", "prefix"),
        ("table", "ben@example.org\u200b OK", "invisible"),
        ("table", "ben@example.org\xa0REJECT gone", "invisible"),
        ("table", "/^ben@/ OK", "is a pattern"),
        ("table", "198.51.100.0/24 OK", "is a network"),
        ("table", "*.example.net OK", "wildcard"),
        ("table", "198.51.100.* OK", "wildcard"),
        ("table", "192.0.2.x OK", "wildcard"),
        ("table", "10.X.X.X OK", "wildcard"),
        ("table", "192.0.2.0-192.0.2.9 OK", "is a range"),
        ("table", "2001:db8::1-2001:db8::9 OK", "is a range"),
        ("table", "198.51.100. OK", "ends with a dot"),
        ("table", "info@example.org ben@example.org # sales", "comment"),
    ],
)
def test_line_that_postfix_would_misread_is_rejected_with_its_line_number(ending: str, line: str, fault: str) -> None:
    with pytest.raises(Rejected, match=f"a.{ending}, line 4: .*{fault}.*--force"):
        check_change(f"a.{ending}", "", f"{FIRST[ending]}# staff\n\n{line}\n")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.table", "<> OK\n* smtp:[relay.example]\n@example.org ann\n.example.org OK\nann@ OK\n198.51.100 OK\n"),
        ("a.table", '"ann smith"@example.org OK\no\'neil@example.org OK\njörg@example.org OK\n2001:db8::1 OK\n'),
        ("a.table", "[relay.example]:587 encrypt\nsales/east@example.org OK\nspam.example REJECT see rule #4\n"),
        ("a.table", "all@example.org ann@example.org,\n  ben@example.org eve@example.org\n"),
        ("a.table", "all@example.org\n  ann@example.org ben@example.org\n# gone\n  eve@example.org\n"),
        ("a.table", "spam.example REJECT please ask\n  postmaster@example.org for help\n"),
        ("a.table", "partner.example secure\n  match=mx.partner.example protocols=TLSv1.3\n"),
        ("a.table", "1-2.example OK\n192.0.2.7-static.example OK\n163.xyz OK\n"),
        ("a.pcre", "/^Subject: (a|\n  b)/x\n  REJECT no\n"),
        ("a.txt", "*.example.org\n  198.51.100.0/24 OK\n"),
    ],
)
def test_valid_tables_are_accepted_unchanged(name: str, text: str) -> None:
    check_change(name, "", text)
    assert prepare(name, text.encode()) == text


def test_edit_that_drops_half_of_a_tables_keys_is_rejected() -> None:
    before = "".join(f"user{number}@example.org OK\n" for number in range(100))
    check_change("a.table", before, before.upper())
    check_change("a.table", before, before.replace(".org", ".net", 49))
    with pytest.raises(Rejected, match=r"lose 50 of its 100 keys, such as 'user0@example\.org' in line 1"):
        check_change("a.table", before, before.replace(".org", ".net", 50))


def test_duplicate_key_is_rejected_only_if_its_values_differ() -> None:
    assert prepare("a.table", b"a b c\nA b\n  c\nd e\n") == "a b c\n# duplicate: A b\n# duplicate: c\nd e\n"
    with pytest.raises(Rejected, match="line 3: the key 'A' has a different value in line 1"):
        prepare("a.table", b"a OK\n\nA REJECT\n")
    assert prepare("a.table", b"a OK\nA REJECT\n", force=True) == "a OK\n# duplicate: A REJECT\n"


@pytest.mark.parametrize("name", ["a.pcre", "a.regexp"])
@pytest.mark.parametrize(("raw", "escaped"), [(b"\xef\xbb\xbf", r"\xEF\xBB\xBF"), (b"\r", r"\x0D")])
def test_pattern_is_rejected_if_storing_would_change_it(name: str, raw: bytes, escaped: str) -> None:
    with pytest.raises(Rejected, match="line 2") as refusal:
        prepare(name, b"# for all\r\n/a" + raw + b"/ REJECT\r\n")
    assert f"write {escaped}" in str(refusal.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_utf8_and_utf16_patterns_are_accepted(encoding: str, line_end: str) -> None:
    text = "/Grüße/ OK\n/b/ OK\n"
    assert prepare("a.pcre", text.replace("\n", line_end).encode(encoding)) == text


@pytest.mark.parametrize("name", ["a.pcre", "a.regexp", "a.table", "a.txt"])
def test_replacement_character_is_rejected_because_hosts_would_not_write_it(name: str) -> None:
    with pytest.raises(Rejected, match=r"line 2: it has U\+FFFD.*write \\xEF\\xBF\\xBD"):
        prepare(name, "# note\n/a\ufffd/ REJECT\n".encode(), force=True)


@pytest.mark.parametrize("line_end", [b"\n", b"\r\n", b"\r"])
def test_stray_byte_is_refused_only_outside_a_comment(line_end: bytes) -> None:
    lines = [b"a OK", b" # M\xfcller", b"b OK"]
    assert prepare("a.table", line_end.join(lines)) == "a OK\n # M?ller\nb OK\n"
    with pytest.raises(Rejected, match="line 4: it is not UTF-8"):
        prepare("a.table", line_end.join([*lines, b"c REJECT # M\xfcller"]))


def test_file_size_limit_is_measured_in_utf8_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FILE_BYTES", 10)
    with pytest.raises(Rejected, match="has 17 bytes as UTF-8"):
        prepare("a.txt", ("ä" * 8).encode("utf-16"))
