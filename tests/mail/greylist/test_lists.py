"""The greylist's lists: patterns, precedence, and their effect on checks."""

import asyncio
from itertools import permutations
from struct import error
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import RaftclusterError, Rejected, TryAgain, Unavailable
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists import machine as machine_of_lists
from raftcluster.mail.greylist.lists.explanation import match_entry
from raftcluster.mail.greylist.lists.index import ListIndex
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.lists.patterns import to_pattern
from raftcluster.mail.greylist.lists.rules import EFFECTS, KINDS, OPTS, ListEntry, ListQuery, normal_pattern
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.machine.rules import normal_recipient, normal_sender
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost

MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@mail.example.net", "recipient": "b+x@example.org"}
NAME = "mx.example.net"
DELAY_MS = 180_000

PATTERNS = [
    ("client", "192.0.2.7", "192.0.2.7/32"),
    ("client", "192.0.2.0/24", "192.0.2.0/24"),
    ("client", "::ffff:192.0.2.0/120", "192.0.2.0/24"),
    ("client", "2001:DB8::/32", "2001:db8::/32"),
    ("client", "fe80::1%two\nlines", "fe80::1/128"),
    ("client-name", "*.Example.ORG.", "example.org"),
    ("client-name", ".example.org", "example.org"),
    ("sender", "", "<>"),
    ("sender", "<>", "<>"),
    ("sender", "prvs=1234=User+tag@Example.org.", "user@example.org"),
    ("sender-domain", "Example.org", "example.org"),
    ("recipient", "User+Tag@Example.org", "user+tag@example.org"),
    ("recipient", " user@example.org ", "user@example.org"),
    ("recipient-domain", "müller.example", "müller.example"),
]

INVALID_PATTERNS = [
    ("client", "192.0.2.1/24", "did you mean 192.0.2.0/24"),
    ("client", "192.0.2.7/0", "everybody"),
    ("client", "/^192/", "use the kind client-name"),
    ("client-name", "/(/", "missing )"),
    ("client-name", "/^(?!mx)/", "without look-around"),
    ("client-name", "/.{900}/", "steps, more than"),
    ("recipient", "*@", "is no address"),
    ("client", "192.0.2.0/33", "no address and no network"),
    ("client", "192.0.2.0/x", "no prefix length"),
    ("client", "example.org", "no address"),
    ("client-name", "mail*.example.org", "no domain has"),
    ("client-name", "a@example.org", "is an address"),
    ("sender", "example.org", "sender-domain"),
    ("sender", "*@example.org", "sender-domain"),
    ("sender", "a@*.example.org", "is no address"),
    ("recipient", "a@.example.org", "is no address"),
    ("recipient", "a@ example.org", "is no address"),
    ("sender", "a\n@example.org", "control"),
    ("sender", "a" * 10_240 + "@example.org", "more than"),
    ("sender-domain", "a@example.org", "for one address there is sender"),
    ("sender-domain", "a..b", "empty label"),
    ("sender-domain", "", "empty label"),
    ("sender-domain", "x" * 64 + ".org", "more than 63"),
    ("sender-domain", "exa mple.org", "no domain has"),
    ("recipient", "\ud800@example.org", "no valid text"),
    ("recipient", 7, "no text"),
]


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost) -> Greylist:
    return make_greylist(host)


def reason(greylist: Greylist, **mail: Any) -> str:
    """Return the reason for a pass, or `waits` for a deferral."""
    verdict = greylist.check(**{**MAIL, "client_name": NAME, **mail})
    return "waits" if verdict.action == "defer" else verdict.reason


@pytest.mark.parametrize(("kind", "written", "kept"), PATTERNS)
def test_patterns_are_normalized_before_they_are_stored(kind: str, written: str, kept: str) -> None:
    assert normal_pattern(kind, written) == kept
    assert normal_pattern(kind, kept) == kept


@pytest.mark.parametrize(("kind", "pattern", "expected_text"), INVALID_PATTERNS)
def test_pattern_that_can_never_match_is_rejected_with_a_suggested_fix(
    host: LocalHost, greylist: Greylist, kind: str, pattern: Any, expected_text: str
) -> None:
    with pytest.raises(Rejected) as caught:
        greylist.lists.add("allow", kind, pattern)
    assert expected_text in f"{caught.value}"
    assert host.proposals == 0


# Each kind, as an entry that matches MAIL and one that nearly does.
KINDS_OF_ENTRIES = [
    ("client", "192.0.2.0/28", "192.0.2.8/29"),
    ("client", "*", "::/0"),
    ("client", "128.0.0.0/1", "192.0.16.0/20"),
    ("client", "0.0.0.0/0", "::/0"),
    ("client-name", r"/^MX\d*\.example/", "/^example/"),
    ("sender", "A@", "b@"),
    ("sender", "/^a@mail/", "/^mail/"),
    ("recipient", "b@", "b+y@"),
    ("recipient", "/org$/", "/net$/"),
    ("client-name", "example.net", "x.mx.example.net"),
    ("sender", "a@mail.example.net", "a@example.net"),
    ("sender-domain", "example.net", "ample.net"),
    ("recipient", "b@example.org", "b+y@example.org"),
    ("recipient-domain", "org", "mx.example.org"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "matching", "near"), KINDS_OF_ENTRIES)
def test_list_entries_of_every_type_can_allow_or_greylist_mail(
    host: LocalHost, greylist: Greylist, kind: str, matching: str, near: str
) -> None:
    greylist.lists.add("allow", kind, near)
    assert reason(greylist) == "waits"
    greylist.lists.add("allow", kind, matching)
    assert reason(greylist) == "allowed"
    assert greylist.stats()["exempt"] == {"allowed": 1}
    with pytest.raises(Rejected, match="there is an entry: allow") as caught:
        greylist.lists.add("greylist", kind, matching)
    assert caught.value.code == "entry-exists"
    greylist.lists.add("greylist", kind, matching, replace=True)
    assert reason(greylist, spf_pass=True) == "waits"
    greylist.lists.remove("greylist", kind, matching)
    assert reason(greylist, spf_pass=True) == "spf"
    with pytest.raises(Rejected, match="there is no rule entry"):
        greylist.lists.remove("greylist", kind, matching)


@pytest.mark.parametrize("how", ["check", "acheck", "submit"])
def test_sync_async_and_callback_checks_accept_allowlisted_mail(host: LocalHost, greylist: Greylist, how: str) -> None:
    greylist.lists.add("allow", "sender-domain", "example.net")
    before = host.proposals
    if how == "submit":
        answers: list[Any] = []
        greylist.submit(lambda verdict, error: answers.append(verdict), **MAIL)
        (verdict,) = answers
    else:
        verdict = greylist.check(**MAIL) if how == "check" else asyncio.run(greylist.acheck(**MAIL))
    assert (verdict.action, verdict.reason, verdict.header, verdict.degraded) == ("pass", "allowed", None, False)
    assert host.proposals == before, "what is exempt becomes no command"


def test_invalid_unicode_client_name_matches_nothing(greylist: Greylist) -> None:
    greylist.lists.add("allow", "client-name", "example.net")
    assert reason(greylist, client_name="\ud800") == "waits"
    assert greylist.lists.test(**MAIL, client_name="\ud800")["rule"] == ""


def test_greylist_entry_takes_precedence_over_a_broader_allowlist_entry(greylist: Greylist) -> None:
    greylist.lists.add("allow", "client", "192.0.2.7")
    greylist.lists.add("greylist", "sender-domain", "example.net")
    assert reason(greylist) == "waits"
    greylist.lists.add("allow", "sender", MAIL["sender"])
    assert reason(greylist) == "allowed"
    greylist.lists.add("greylist", "client", "192.0.2.0/24")
    assert reason(greylist) == "allowed"
    assert reason(greylist, client="192.0.2.9") == "waits"


def test_recipients_can_opt_in_to_or_out_of_greylisting(greylist: Greylist) -> None:
    greylist.lists.add("greylist", "client", "192.0.2.7")
    greylist.lists.add("opt-out", "recipient-domain", "example.org")
    assert reason(greylist) == "opted-out"
    greylist.lists.add("opt-in", "recipient", "b@example.org")
    assert reason(greylist) == "waits"
    assert reason(greylist, recipient="c@example.org") == "opted-out"
    greylist.configure({"recipients": "opted-in"})
    assert reason(greylist) == "waits"
    assert reason(greylist, recipient="c@example.com") == "not-opted-in"
    greylist.lists.remove("opt-out", "recipient-domain", "example.org")
    assert reason(greylist, recipient="c@example.org") == "not-opted-in"
    with pytest.raises(Rejected, match="about recipients"):
        greylist.lists.add("opt-out", "sender", "a@example.net")


def test_recipient_opt_out_without_a_domain_covers_all_domains(greylist: Greylist) -> None:
    greylist.lists.add("opt-out", "recipient", "Hotline@")
    greylist.lists.add("opt-in", "recipient-domain", "example.org")
    greylist.lists.add("opt-in", "recipient", "hotline@example.com")
    for recipient in ("hotline@example.org", "HOTLINE+x@example.net", "hotline"):
        assert reason(greylist, recipient=recipient) == "opted-out"
    for recipient in ("hotline@example.com", "no-hotline@example.org"):
        assert reason(greylist, recipient=recipient) == "waits"


@pytest.mark.parametrize("client", ["192.0.2.7", "2001:db8::7"])
def test_greylisting_can_be_limited_to_clients_without_reverse_dns(greylist: Greylist, client: str) -> None:
    greylist.lists.add("allow", "client", "*")
    greylist.lists.add("greylist", "client-name", "unknown")
    assert reason(greylist, client=client) == "allowed"
    assert {reason(greylist, client=client, client_name=name) for name in ("unknown", "", None)} == {"waits"}
    assert "greylist client-name unknown" in greylist.explain(**MAIL)["text"]


@pytest.mark.parametrize("domains", list(permutations(["BÜcher.example", "xn--bcher-kva.example"])))
@pytest.mark.parametrize("kind", KINDS[1:])
def test_unicode_and_punycode_domains_are_the_same_entry(
    greylist: Greylist, kind: str, domains: tuple[str, str]
) -> None:
    one, other = (f"a@{domain}" if kind in ("sender", "recipient") else domain for domain in domains)
    greylist.lists.add("allow", kind, one)
    for domain in domains:
        assert reason(greylist, client_name=domain, sender=f"a@{domain}", recipient=f"a@{domain}") == "allowed"
    with pytest.raises(Rejected, match="there is an entry"):
        greylist.lists.add("greylist", kind, other)
    greylist.lists.remove("allow", kind, other)
    assert greylist.lists.show()["entries"] == []


def test_precedence_is_exact_name_then_regex_then_domain(greylist: Greylist) -> None:
    greylist.lists.add("allow", "client-name", "example.net")
    greylist.lists.add("allow", "client-name", "/^m/")
    greylist.lists.add("greylist", "client-name", "/^mx/")
    assert reason(greylist) == "waits"
    greylist.lists.add("allow", "client-name", NAME)
    assert reason(greylist) == "allowed"
    others = greylist.lists.test(**MAIL, client_name=NAME)["entries"][1:]
    assert {each["why"] for each in others} == {f"allow client-name {NAME} is more specific"}


def test_pathological_regex_does_not_stall_a_check(greylist: Greylist) -> None:
    """A backtracking regex engine would not terminate on this input."""
    largest = [f"/a[ab]{{950}}c{number}/" for number in range(60)]
    greylist.lists.add_all({"effect": "allow", "kind": "sender", "pattern": each} for each in ["/^(a+)+$/", *largest])
    assert reason(greylist, sender=f"{200 * 'a'}@example.net") == "waits"
    assert reason(greylist, sender=f"{951 * 'a'}c9@example.net") == "allowed"


def test_authenticated_client_is_accepted_immediately(greylist: Greylist) -> None:
    greylist.lists.add("greylist", "client", "192.0.2.7")
    assert reason(greylist, authenticated=True) == "authenticated"
    assert reason(greylist) == "waits"


def test_spf_exemption_can_be_disabled(greylist: Greylist) -> None:
    assert reason(greylist, spf_pass=True) == "spf"
    greylist.configure({"skip_spf": False})
    assert reason(greylist) == "waits"
    assert reason(greylist, spf_pass=True) == "waits"


def test_allowlist_does_not_need_a_quorum(host: LocalHost, greylist: Greylist) -> None:
    greylist.lists.add("allow", "client", "192.0.2.7")
    host.failure = Unavailable("no quorum")
    assert greylist.check(**MAIL).degraded is False


def test_list_change_takes_effect_on_other_nodes(host: LocalHost, greylist: Greylist) -> None:
    other = make_greylist(host)
    assert reason(other) == "waits"
    greylist.lists.add("allow", "client", "192.0.2.7")
    assert reason(other) == "allowed"


def test_entry_expires_after_its_lifetime(host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.mail.greylist.lists.indexer.CLOCK_SECONDS", 0.0)
    greylist.lists.add("allow", "client", "192.0.2.7", lifetime=60, comment="only now")
    host.now += 59_999
    assert reason(greylist) == "allowed"
    host.now += 1
    assert reason(greylist) == "waits"
    (shown,) = greylist.lists.show()["entries"]
    assert (shown["expired"], shown["comment"]) == (True, "only now")
    with pytest.raises(Rejected, match="no rule entry"):
        greylist.lists.remove("allow", "client", "192.0.2.7")
    greylist.lists.add("greylist", "client", "192.0.2.7")  # takes the place of what has expired
    assert [each["effect"] for each in greylist.lists.show()["entries"]] == ["greylist"]


@pytest.mark.parametrize("lifetime", [0, -1, "x", True, float("nan"), 1e12])
def test_invalid_lifetime_is_rejected(greylist: Greylist, lifetime: Any) -> None:
    with pytest.raises(Rejected, match="must be greater than 0"):
        greylist.lists.add("allow", "client", "192.0.2.7", lifetime=lifetime)


def test_add_all_is_atomic(host: LocalHost, greylist: Greylist) -> None:
    good = [{"effect": "allow", "kind": "sender-domain", "pattern": f"d{n}.example"} for n in range(500)]
    assert greylist.lists.add_all(good, author="admin") == 1
    assert host.proposals == 1
    with pytest.raises(Rejected, match="there is an entry"):
        greylist.lists.add_all([{"effect": "allow", "kind": "client", "pattern": "192.0.2.7"}, good[7]])
    assert len(greylist.lists.show()["entries"]) == 500
    for wrong in ([], [*good, *good], [{"effect": "allow"}], [{**good[0], "why": "x"}]):
        with pytest.raises(Rejected):
            greylist.lists.add_all(wrong, replace=True)
    first = greylist.lists.show(limit=300)
    second = greylist.lists.show(after=first["next"], limit=300)
    assert (len(first["entries"]), len(second["entries"]), second["next"]) == (300, 200, "")
    assert greylist.lists.revision() == 1


def test_entry_limit_does_not_count_expired_entries(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine_of_lists, "ENTRIES_MAX", 10)
    for number in range(10):
        greylist.lists.add("allow", "client", f"192.0.2.{number}", lifetime=60 if number < 4 else None)
    with pytest.raises(Rejected, match="take 10 entries"):
        greylist.lists.add("allow", "client", "198.51.100.1")
    host.now += 60_000
    for number in range(4):
        greylist.lists.add("allow", "client", f"198.51.100.{number}")
    with pytest.raises(Rejected, match="take 10 entries"):
        greylist.lists.add("allow", "client", "198.51.100.99")


def test_nearly_full_lists_are_not_searched_for_expired_entries_while_there_is_room(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine_of_lists, "ENTRIES_MAX", 2)
    greylist.lists.add("allow", "client", "192.0.2.1", lifetime=60)
    host.now += 60_000
    greylist.lists.add("allow", "client", "192.0.2.2")
    assert [each["expired"] for each in greylist.lists.show()["entries"]] == [True, False]


@pytest.mark.parametrize(
    "command",
    [
        [],
        ["add"],
        ["add", [], "", "", "", False],
        ["add", [["allow", "client", "192.0.2.1/24", "", None]], "", "", "", False],
        ["add", [["allow", "client", "192.0.2.7", "", None]], "", "", "", False],
        ["add", [["allow", "client", "192.0.2.7/32", "two\nlines", None]], "", "", "", False],
        ["add", [["allow", "client", "192.0.2.7/32", "", 1.5]], "", "", "", False],
        ["add", [["allow", "client", "192.0.2.7/32", "", None]], 7, "", "", False],
        ["add", [["deny", "client", "192.0.2.7/32", "", None]], "", "", "", False],
        ["add", [["allow", ["client"], "192.0.2.7/32", "", None]], "", "", "", False],
        ["add", [["allow", "client", "192.0.2.7/32"]], "", "", "", False],
        ["remove", [["rule", "client", 7]], "", "", ""],
        ["remove", [["rule", "client", "x" * 10_000]], "", "", ""],
        ["remove", [["no", "such", "entry"]], "", "", ""],
        ["upload", 32 * "a", 0, ["allow", "client", [], []]],
        ["upload", 32 * "a", 0, ["allow", "client", [7], [""]]],
        ["import", "f", "", "", [["added", [7], 1]], "", "", ""],
        b"bytes",
    ],
)
def test_malicious_list_command_is_rejected_and_changes_nothing(host: LocalHost, command: Any) -> None:
    with pytest.raises(Rejected):
        host.propose("lists", command)
    assert host.tables["lists"].image() == LocalHost([ListsMachine()]).tables["lists"].image()


@pytest.mark.parametrize(
    "command",
    [
        ["upload", "short", 0, ["allow", "client", ["*"], [""]]],
        ["upload", 32 * "a", -1, ["allow", "client", ["*"], [""]]],
        ["import", "f", "", 32 * "a", [["added", [4 * [""]], 1]], "", "", ""],
    ],
)
def test_part_of_an_unknown_upload_is_refused_and_changes_nothing(host: LocalHost, command: Any) -> None:
    with pytest.raises(TryAgain, match="interrupted"):
        host.propose("lists", command)
    assert host.tables["lists"].image() == LocalHost([ListsMachine()]).tables["lists"].image()


@pytest.mark.parametrize("sign", ["\u0378", "\U0001fae8", "\U000323b0"], ids=["none", "Unicode 15", "Unicode 17"])
def test_validation_does_not_depend_on_the_unicode_version(host: LocalHost, sign: str) -> None:
    item = ["allow", "sender-domain", f"{sign}.org", f"why {sign}", None]
    assert host.propose("lists", ["add", [item], sign, sign, sign, False]) == 1


@pytest.mark.parametrize("sign", ["\n", "\x1b", "\x85", "\u2028", "\u202e", "\u200b", "\ufeff", "\U000e0041"])
def test_hidden_characters_are_rejected(host: LocalHost, sign: str) -> None:
    for pattern, comment in ((f"x{sign}y.org", ""), ("x.org", f"x{sign}y")):
        with pytest.raises(Rejected):
            host.propose("lists", ["add", [["allow", "sender-domain", pattern, comment, None]], "", "", "", False])


def test_integrity_check_rejects_only_corrupt_rows(host: LocalHost, greylist: Greylist) -> None:
    for kind, pattern, _ in PATTERNS:
        greylist.lists.add("allow", kind, pattern, replace=True, lifetime=60, author="root")
    machine = ListsMachine()
    for table, rows in host.tables["lists"].rows.items():
        for key, row in rows.items():
            machine.inspect(table, key, row)
            with pytest.raises((ValueError, error, RaftclusterError)):
                machine.inspect(table, key + b"/", row[:-1])


@pytest.mark.parametrize(("kind", "pattern"), [("sender", "a@*.example.org"), ("client", "fe80::1%a/128")])
def test_entries_normalized_by_an_older_release_can_be_removed(
    host: LocalHost, greylist: Greylist, kind: str, pattern: str
) -> None:
    greylist.lists.add("allow", "sender", "b@example.org")
    rows = host.tables["lists"].rows[machine_of_lists.ENTRIES]
    ((key, row),) = rows.items()
    rows[old := key.replace(b"sender/b@example.org", f"{kind}/{pattern}".encode())] = row
    ListsMachine().inspect(machine_of_lists.ENTRIES, old, row)
    greylist.lists.remove("allow", kind, pattern)
    assert list(rows) == [key]


# --- `lists.test`: the deciding entry, and why the others do not apply


def test_list_diagnostics_explain_why_each_entry_was_used_or_ignored(greylist: Greylist) -> None:
    greylist.lists.add("allow", "client", "192.0.2.0/24")
    greylist.lists.add("allow", "client", "192.0.2.7")
    greylist.lists.add("greylist", "sender-domain", "example.net")
    greylist.lists.add("allow", "sender", "c@mail.example.net")
    greylist.lists.add("allow", "client-name", "example.net")
    greylist.lists.add("allow", "recipient-domain", "a.example.org")
    greylist.lists.add("allow", "client", "2001:db8::/32")
    result = greylist.lists.test(**MAIL)
    assert result["rule"] == "listed"
    why = {(each["kind"], each["pattern"]): (each["matches"], each["why"]) for each in result["entries"]}
    assert why == {
        ("sender-domain", "example.net"): (True, "it decides"),
        ("client", "192.0.2.0/24"): (True, "greylist sender-domain example.net takes precedence over allow entries"),
        ("client", "192.0.2.7/32"): (True, "greylist sender-domain example.net takes precedence over allow entries"),
        ("sender", "c@mail.example.net"): (False, "the sender is a@mail.example.net"),
        ("client-name", "example.net"): (False, "the client has no verified name"),
        ("recipient-domain", "a.example.org"): (False, "example.org is above a.example.org, not below it"),
        ("client", "2001:db8::/32"): (False, "the client's address is IPv4"),
    }
    assert [each["decides"] for each in result["entries"]] == [True] + 6 * [False]


LABELS = st.sampled_from(["a", "ü", "xn--tda", "org"])
DOMAINS = st.lists(LABELS, min_size=1, max_size=3).map(".".join)
ADDRESSES = st.builds("{}@{}".format, st.sampled_from(["u", "u+x", "v", "bounce-12"]), DOMAINS)
CLIENTS = st.sampled_from(["192.0.2.7", "192.0.3.1", "::ffff:192.0.2.7", "2001:db8::7", "2001:db9::1"])
NETWORKS = st.sampled_from(["192.0.2.0/24", "192.0.0.0/16", "192.0.2.7", "2001:db8::/32", "2001:db8::/64", "2000::/3"])
WIDE = st.sampled_from(["u@", "u+x@", "/^u/", "/org$/", "/<>/"])
PATTERNS_OF = {
    "client": NETWORKS | st.sampled_from(["*", "::/0"]),
    "client-name": DOMAINS | st.sampled_from(["unknown", "/^a/", "/n$/"]),
    "sender": st.one_of(ADDRESSES, st.just("<>"), WIDE),
    "sender-domain": DOMAINS,
    "recipient": ADDRESSES | WIDE,
    "recipient-domain": DOMAINS,
}


@st.composite
def entries(draw: st.DrawFn) -> list[ListEntry]:
    found = {}
    for _ in range(draw(st.integers(0, 14))):
        kind = draw(st.sampled_from(KINDS))
        effect = draw(st.sampled_from([e for e in EFFECTS if kind.startswith("recipient") or e not in OPTS]))
        pattern = to_pattern(kind, draw(PATTERNS_OF[kind]))
        expires = draw(st.sampled_from([None, None, 5, 15]))
        entry = ListEntry(effect, kind, pattern, "", "", "", 0, expires)
        found[entry.list, kind, pattern] = entry
    return list(found.values())


@pytest.mark.slow
@given(entries(), CLIENTS, st.one_of(st.just(""), DOMAINS), st.one_of(st.just(""), ADDRESSES), ADDRESSES, st.booleans())
def test_explanation_names_the_entry_that_decided_the_lookup(
    kept: list[ListEntry], client: str, name: str, sender: str, recipient: str, opted_in_only: bool
) -> None:
    question = ListQuery(client, name, normal_sender(sender), normal_recipient(recipient))
    ruling = ListIndex.of(kept, 10).rule(question, opted_in_only)
    judged = [match_entry(entry, question, ruling, 10) for entry in kept]
    assert [each.entry for each in judged if each.decides] == ([] if ruling.entry is None else [ruling.entry])
    assert all(each.why for each in judged)
    matching = [each.entry for each in judged if each.matches]
    opts = [entry for entry in matching if entry.list == "opt"]
    rules = [entry for entry in matching if entry.list == "rule"]
    if ruling.rule == "":
        assert not rules
        assert not opted_in_only or opts
    elif ruling.rule in ("allowed", "listed"):
        assert ruling.entry in rules
    elif ruling.rule == "opted-out":
        assert ruling.entry in opts
    else:
        assert opted_in_only
        assert not opts
