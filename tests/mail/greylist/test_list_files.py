"""The syntax of list files, and their atomic import."""

from ipaddress import IPv4Address, IPv6Address, ip_network
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import codec
from raftcluster.errors import Incomplete, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.mail.greylist import limits as greylist_limits
from raftcluster.mail.greylist.lists import file_tables
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.lists.expressions import ExpressionSet, is_match, required_ending
from raftcluster.mail.greylist.lists.file_syntax import ABOUT, parse
from raftcluster.mail.greylist.lists.machine import FEATURE, ListsMachine
from raftcluster.mail.greylist.lists.networks import by_prefix, is_plain_network
from raftcluster.mail.greylist.lists.patterns import to_pattern
from tests.support.builders import make_lists
from tests.support.local_host import LocalHost, LocalTables
from tests.support.parts import backend_of

VALID_LINES = [
    ("client", "  Example.ORG.  # slow", "allow client-name example.org slow"),
    ("client", "*.example.org", "allow client-name example.org"),
    ("client", "163.example", "allow client-name 163.example"),
    ("client", "\u200bbücher.example\xa0", "allow client-name xn--bcher-kva.example"),
    ("client", r"/^mx\D+\.example$/#pool", r"allow client-name /^mx\D+\.example$/ pool"),
    ("client", "/[[:digit:]]{3}/i check_policy_service inet:[::1]:10023", "greylist client-name /[[:digit:]]{3}/"),
    ("client", "unknown\n\tgreylist", "greylist client-name unknown"),
    ("client", "192.0.2.7\tOK", "allow client 192.0.2.7/32"),
    ("client", "192.0.2", "allow client 192.0.2.0/24"),
    ("client", "192.0.*.*", "allow client 192.0.0.0/16"),
    ("client", "192.0.2.7/24 # a\tfeed", "allow client 192.0.2.0/24 a feed"),
    ("client", "192.0.2.0/255.255.255.128", "allow client 192.0.2.0/25"),
    ("client", "[2001:0DB8::]/32 permit", "allow client 2001:db8::/32"),
    ("client", "2001:db8:1", "allow client 2001:db8:1::/48"),
    ("client", "192.0.2.128/25", "allow client 192.0.2.128/25"),
    ("client", "::ffff:192.0.2.7", "allow client 192.0.2.7/32"),
    ("client", "0.0.0.0/0", "allow client 0.0.0.0/0"),
    ("sender", "<> OK", "allow sender <>"),
    ("sender", "@example.org", "allow sender-domain example.org"),
    ("sender", "<Jörg@bücher.example>,", "allow sender jörg@xn--bcher-kva.example"),
    ("recipient", "postmaster@", "allow recipient postmaster@"),
    ("recipient", "example.org", "allow recipient-domain example.org"),
]
INVALID_LINES = [
    ("client", "192.0.2.7 REJECT spam", "leave other actions to Postfix"),
    ("client", "192.0.2.7\n  554 spam", "leave other actions to Postfix"),
    ("client", "192.0.2.7 no_greylist", "leave other actions to Postfix"),
    ("client", "192.0.2.7 DUNNO", "for an exception"),
    ("client", "a.example b.example", "one entry per line"),
    ("client", "192.0.2.300", "no address"),
    ("client", "192.0.2.1-9", "no address"),
    ("client", "192.0.2.7/0", "everybody"),
    ("client", "!192.0.2.7 OK", "negation"),
    ("client", "if /a/\n/b/ OK\nendif", "conditions"),
    ("client", r"/(a)\1/", "back references"),
    ("client", "/a/x", "no flag"),
    ("client", r"^mx\.example$", "regular expression"),
    ("client", "a@example.org", "--about"),
    ("recipient", "192.0.2.7", "--about client"),
]


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([ListsMachine()])


@pytest.fixture
def lists(host: LocalHost) -> GreylistLists:
    return make_lists(host)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "whitelist_clients"
    path.write_text("# für Partner\r\na.example\r\nb.example\r\n", "utf-16")
    return path


def allowed(lists: GreylistLists) -> str:
    """Return the first letters of the allowed domains among a.example to d.example."""
    rulings = {
        letter: lists._indexer.ruling("192.0.2.7", f"mx.{letter}.example", b"", b"r@d", False) for letter in "abcd"
    }
    return "".join(letter for letter, ruling in rulings.items() if ruling and ruling.rule == "allowed")


@pytest.mark.parametrize(("about", "line", "entry"), VALID_LINES)
def test_valid_line_is_parsed_into_a_normalized_entry(about: str, line: str, entry: str) -> None:
    entries, skipped, *_ = parse(line, about, "allow")
    (((_, kind, pattern), (effect, comment)),) = entries.items()
    assert (f"{effect} {kind} {pattern} {comment}".strip(), skipped) == (entry, [])


@pytest.mark.parametrize(("about", "line", "why"), INVALID_LINES)
def test_invalid_line_is_reported_and_the_other_lines_are_parsed(about: str, line: str, why: str) -> None:
    entries, skipped, *_ = parse(f"# first\n\n{line}\nnext.example", about, "allow")
    assert [pattern for _, _, pattern in entries] == ["next.example"]
    assert skipped[0].line == 3
    assert why in skipped[0].why


def test_first_of_two_conflicting_lines_wins() -> None:
    entries, (skipped,), *_ = parse("a.example greylist\na.example\nb.example # ours\nb.example", "client", "allow")
    assert list(entries.values()) == [("greylist", ""), ("allow", "ours")]
    assert skipped.line == 2


PIECES = st.sampled_from([*"/.:@*#;![]<>\\ \t+ü", "192", "0", "db8", "Example", "OK", "::", "/24"])


SPARSE = st.lists(st.sampled_from(["0", "1", "ffff"]), min_size=8, max_size=8).map(":".join).map(IPv6Address)


@pytest.mark.slow
@given(st.ip_addresses() | SPARSE, st.integers(0, 128))
def test_fast_network_parsing_agrees_with_ipaddress(address: IPv4Address | IPv6Address, shift: int) -> None:
    shift %= address.max_prefixlen + 1
    network = ip_network((address, address.max_prefixlen - shift), strict=False)
    assert by_prefix({str(address): "entry"}, address.version, shift) == {int(address) >> shift: "entry"}
    for text in str(network), network.exploded, f"0{network}", str(network).upper(), f"{address}/{network.prefixlen}":
        assert not is_plain_network(text) or to_pattern("client", text) == text


@pytest.mark.slow
@given(st.lists(PIECES | st.characters(codec="utf-8", exclude_characters="\n")).map("".join), st.sampled_from(ABOUT))
def test_parser_never_silently_drops_an_entry(line: str, about: str) -> None:
    try:
        entries, skipped, *_ = parse(f"a.example\nb.example\n{line}", about, "allow")
    except Rejected:
        assert "\ufffd" in line
        return
    assert len(entries) + len(skipped) == 3 or not line[:1].isalnum()
    assert all(to_pattern(kind, pattern) == pattern for _, kind, pattern in entries)


@pytest.mark.parametrize(
    ("expression", "matching", "ending"),
    [
        (r"/^(?:mx|out)[0-9]\.example\.org$/", "mx1.example.org", "example.org"),
        (r"/a\.b?c.org$/", "a.c-org", "org"),
        (r"/^smtp[0-9].example.com$/", "smtp1-example-com", "example?com"),
        (r"/\.org/", "a.org.net", ""),
        (r"/\.\x61$/", "b.a", ""),
        (r"/^mx|\.org$/", "mx.net", ""),
        (r"/(mx)|(a)\.org$/", "mx.net", ""),
        (r"/[(m]|[)]\.org$/", "mx.net", ""),
        (r"/\(?m|\)\.org$/", "mx.net", ""),
        (r"/\Qa.b$/", "a.b$c", ""),
    ],
)
def test_regex_prefilter_has_no_false_negatives(expression: str, matching: str, ending: str) -> None:
    assert is_match(expression, matching)
    assert required_ending(expression) == ending
    assert all(ExpressionSet.of([expression]).may_match(matching[at:]) for at in range(len(matching) + 1))


def test_import_removes_entries_only_with_the_sync_option(host: LocalHost, lists: GreylistLists, file: Path) -> None:
    def counts(**how: Any) -> list[int]:
        report = lists.load(file, **how)
        return [report[what] for what in ("added", "changed", "removed", "kept", "revision")]

    lists.add("allow", "client-name", "d.example")
    assert (counts(dry_run=True), allowed(lists)) == ([2, 0, 0, 0, 1], "d")
    assert (counts(), allowed(lists)) == ([2, 0, 0, 0, 2], "abd")
    assert counts(sync=True) == [0, 0, 0, 0, 2]
    file.write_text("b.example # new comment\nc.example")
    assert (counts(), allowed(lists)) == ([1, 1, 0, 1, 3], "abcd")
    assert (counts(sync=True), allowed(lists)) == ([0, 0, 1, 0, 4], "bcd")
    assert lists.changes(after=3)[0][1:3] == ("removed", [["allow", "client-name", "a.example", ""]])
    lists.remove("allow", "client-name", "C.example")
    assert allowed(lists) == "bd"
    lists.drop(file.name)
    assert (allowed(lists), lists.files(), host.tables["lists"].rows["parts"]) == ("d", [], {})


@pytest.mark.parametrize(
    ("line", "remaining"),
    [
        ("a.example REJCT", "ab"),
        ("d.example a.example", "ab"),
        ("d.example STRICT", "b"),
        ("a.example?", "abc"),
        (";a.example;Partner", "abc"),
        ("a.example\t554 see c.example", "b"),
        ("!a.example OK", "b"),
        ("if /a/\n/b/ OK\nendif", "b"),
    ],
)
def test_sync_keeps_the_entries_that_an_unreadable_line_may_stand_for(
    lists: GreylistLists, file: Path, line: str, remaining: str
) -> None:
    file.write_text("a.example\nb.example\nc.example")
    lists.load(file)
    file.write_text(f"{line}\nb.example\nother.example")
    with pytest.raises(Incomplete, match="line 1") as raised:
        lists.load(file, sync=True)
    assert (allowed(lists), raised.value.result["kept"]) == (remaining, len(remaining) - 1)


def test_sync_removes_the_last_entry_once_it_is_commented_out(lists: GreylistLists, file: Path) -> None:
    lists.load(file)
    file.write_text("# a.example")
    assert lists.load(file, sync=True)["removed"] == 2


def test_stray_byte_in_a_comment_is_harmless(lists: GreylistLists, file: Path) -> None:
    file.write_bytes("# Müller GmbH\na.example # Müller\nb.example".encode("latin-1"))
    lists.load(file)
    assert allowed(lists) == "ab"


@pytest.mark.parametrize("line", [b"c.example\n", b"cc.example\n", b"192.0.2.7 OK\r\n"])
def test_line_that_a_shell_appends_to_utf16_is_no_entry(lists: GreylistLists, file: Path, line: bytes) -> None:
    file.write_bytes(file.read_bytes() + line)
    with pytest.raises((Rejected, Incomplete), match="line 4"):
        lists.load(file)
    assert {each["pattern"] for each in lists.show()["entries"]} <= {"a.example", "b.example"}


def test_manual_entry_overrides_an_imported_entry(lists: GreylistLists, file: Path) -> None:
    lists.load(file)
    lists.add("greylist", "client-name", "a.example")
    first = lists.show(limit=2)
    shown = first["entries"] + lists.show(first["next"])["entries"]
    assert [(each["pattern"][0], each["file"]) for each in shown] == [("a", ""), ("a", file.name), ("b", file.name)]
    own, imported = lists.test("192.0.2.7", "", "r@d", client_name="a.example")["entries"]
    assert allowed(lists) == "b"
    assert own["decides"]
    assert "takes its place" in imported["why"]


def test_list_type_is_inferred_from_the_file_name(lists: GreylistLists, tmp_path: Path) -> None:
    for name in ("access", "whitelist_recipients.local"):
        (tmp_path / name).write_text("postmaster@\n")
    with pytest.raises(Rejected, match="--about"):
        lists.load(tmp_path / "access")
    lists.load(tmp_path / "whitelist_recipients.local")
    assert lists.test("192.0.2.7", "", "postmaster@example.org")["rule"] == "opted-out"


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b";;\n",
        b"Domain,Action\n",
        b";a.example;A\n;b.example;B",
        b"<html>\n<h1>Not Found</h1>\n</html>",
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03",
    ],
)
def test_syncing_from_an_invalid_file_removes_no_entries(lists: GreylistLists, file: Path, content: bytes) -> None:
    lists.load(file)
    file.write_bytes(content)
    with pytest.raises(Rejected, match=file.name):
        lists.load(file, sync=True)
    assert allowed(lists) == "ab"


@pytest.mark.slow
def test_import_of_100000_entries_is_atomic(host: LocalHost, lists: GreylistLists, file: Path) -> None:
    lists.load(file)
    other, seen = make_lists(host), []
    host.on_apply("lists", lambda _: seen.append(allowed(other)))
    file.write_text("\n".join(["c.example", *(f"host{n}.example" for n in range(99_998)), "d.example"]))
    assert lists.load(file, sync=True)["added"] == 100_000
    assert 2 < len(seen) < 20
    assert seen == (len(seen) - 1) * ["ab"] + ["cd"]
    assert max(map(len, host.tables["lists"].rows["parts"].values())) < limits.OPERATION_BYTES


def test_interrupted_import_changes_nothing_and_is_cleaned_up(
    host: LocalHost, lists: GreylistLists, file: Path
) -> None:
    failures = [Unavailable("no quorum")]
    host.on_apply("lists", lambda _: setattr(host, "failure", failures.pop() if failures else None))
    with pytest.raises(Unavailable):
        lists.load(file)
    assert allowed(lists) == ""
    host.failure = None
    host.now += int(1000 * file_tables.LIST_UPLOAD_SECONDS)
    lists.load(file)
    rows = host.tables["lists"].rows
    assert (allowed(lists), len(rows["parts"]), rows["uploads"]) == ("ab", 1, {})


def test_second_concurrent_import_is_rejected(lists: GreylistLists, file: Path) -> None:
    backend_of(lists).put_part(32 * "a", 0, ["allow", "client", ["*"], [""]])
    lists.load(file)
    with pytest.raises(Rejected, match="changed meanwhile"):
        backend_of(lists).put_file(file.name, "", 32 * "a", [["added", [["allow", "client", "*", ""]], 1]])
    assert allowed(lists) == "ab"


def test_total_number_of_imported_entries_is_limited(
    lists: GreylistLists, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(greylist_limits, "LIST_FILES_ENTRIES", 3)
    lists.load(file)
    with pytest.raises(Rejected, match="3 entries in files, not 4"):
        lists.load(file, name="again")


def test_malformed_patterns_from_a_faulty_member_match_nothing(lists: GreylistLists) -> None:
    backend_of(lists).put_part(
        32 * "a", 0, ["allow", "client", ["", "1.2.3.4/99", "1.2.3.4/-1", ":/x", "x/8", "\0:/8"], 6 * [""]]
    )
    backend_of(lists).put_part(32 * "a", 1, ["allow", "client-name", ["", "/(/", "a.example"], 3 * [""]])
    backend_of(lists).put_file("f", "", 32 * "a", [["added", [4 * [""]], 7]])
    assert allowed(lists) == "a"


def test_extended_patterns_require_their_feature_flag() -> None:
    machine, cluster = ListsMachine(), LocalTables(["facts"])
    machine.gate = FeatureGate(cluster, machine.features)
    host = LocalHost([machine])
    with pytest.raises(Rejected, match="has an empty label"):
        make_lists(host).add("opt-out", "recipient", "postmaster@")
    lists = make_lists(host)
    lists.add("allow", "sender-domain", "bücher.example")
    cluster.put("facts", b"enabled", codec.pack([FEATURE]))
    assert lists.add("opt-out", "recipient", "postmaster@") == 2


@pytest.mark.parametrize("line", ["192.0.2.3-192.0.2.7", "192.0.2.3 - 192.0.2.7 OK # ours"])
def test_ip_range_is_converted_to_cidr_networks(line: str) -> None:
    entries, (reversed_,), *_ = parse(f"{line}\n192.0.2.9-192.0.2.8", "client", "allow")
    assert [pattern for _, _, pattern in entries] == ["192.0.2.3/32", "192.0.2.4/30"]
    assert "the lower one first" in reversed_.why


@pytest.mark.parametrize(
    ("about", "line", "why"),
    [
        ("client", r"/^192\.0\.2\.[0-9]+$/ OK", "write a network"),
        ("client", r"/^(10|172)\.\d{1,3}\./", "write a network"),
        ("client", r"/^2001:db8:/", "write a network"),
        ("client", r"/^mx\d{,2}\.foo\.example$/", "write {0,N}"),
        ("client", r"/\<mail\.foo\.example$/ OK", r"write \b"),
        ("client", r"/\.bücher\.example$/", "xn--bcher-kva"),
        ("sender", r"/^bounce-[0-9]+@foo\.example$/ OK", "see as bounce-#@foo.example"),
        ("sender", r"/^a\+news@foo\.example$/ OK", "see as a@foo.example"),
        ("sender", r"/\+news@/", "see as a@example.org"),
        ("sender", "<a+news@foo.example> OK", "every sender that checks see as a@foo.example"),
        ("client", r"/^mx\d{0,2}\.foo\.example$/", ""),
        ("client", r"/([0-9]{1,3}[.-]){3}/", ""),
        ("sender", r"/^(bounce-#|news\d+)(\+.*)?@foo\.example$/", ""),
        ("sender", "Jörg@Foo.example.", ""),
        ("sender", "<>", ""),
        ("recipient", r"/^a\+news-\d+@/", ""),
    ],
)
def test_pattern_that_may_not_match_as_intended_gets_a_warning(
    lists: GreylistLists, file: Path, about: str, line: str, why: str
) -> None:
    file.write_text(f"# first\n{line}")
    report = lists.load(file, about=about)
    assert report["taken"] == 1
    assert [(each["line"], why in each["why"]) for each in report["warnings"]] == ([(2, True)] if why else [])
