"""A new entry matches the mail that its author meant, or is refused with a spelling that does."""

import pytest

from raftcluster import list_warning
from raftcluster.errors import Rejected
from raftcluster.mail.greylist.lists.file_syntax import parse
from raftcluster.mail.greylist.lists.machine import ListsMachine
from tests.support.builders import make_lists
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of

MISSPELLED = [
    ("bounce-*@news.example", "bounce-abc@news.example"),
    ("*-news@bücher.example", "daily-news@xn--bcher-kva.example"),
    ("a.*.b@news.example", "a.x.b@news.example"),
    ("SMTP:ben@supplier.example", "ben@supplier.example"),
    ("mailto:kim@bank.example", "kim@bank.example"),
    ("mailto:kim@", "kim@bank.example"),
    ("\u201canna@partner.example\u201d", "anna@partner.example"),
    ("\u2018anna@partner.example\u2019", "anna@partner.example"),
    ("o\u2019brien@partner.example", "o'brien@partner.example"),
    ("anna@big\u2013firm.example", "anna@big-firm.example"),
]


@pytest.fixture
def host():
    return LocalHost([ListsMachine()])


def rule_for(lists, kind, address):
    mail = {"sender": "s@other.example", "recipient": "r@other.example", kind: address}
    return lists.test("192.0.2.7", **mail)["rule"]


@pytest.mark.parametrize("kind", ["sender", "recipient"])
@pytest.mark.parametrize(("written", "meant"), MISSPELLED)
def test_refusal_names_a_spelling_that_matches(host, kind, written, meant):
    lists = make_lists(host)
    with pytest.raises(Rejected, match="matches no ordinary mail") as caught:
        lists.add("allow", kind, written)
    right = caught.value.remedy.split()[-1]
    entries, (skipped,), *_ = parse(written, kind, "allow")
    assert not entries
    assert right in skipped.why

    lists.add("allow", kind, right)
    assert rule_for(lists, kind, meant) == "allowed"
    assert rule_for(lists, kind, "someone@news.example") == ""


@pytest.mark.parametrize(
    ("kind", "written"),
    [
        ("sender", "a@a.example,b@b.example"),
        ("sender", "Anna Berg anna@a.example"),
        ("sender", r"^news\d+@a.example"),
        ("sender", "anna@a.example?subject=hello"),
        ("recipient", "sales+*@a.example"),
        ("sender-domain", "smtp:a.example"),
        ("client-name", "mx?.a.example"),
        ("client-name", "\u201ca.example\u201d"),
    ],
)
def test_pattern_with_a_foreign_character_is_refused(host, kind, written):
    with pytest.raises(Rejected, match="matches no ordinary mail"):
        make_lists(host).add("allow", kind, written)


@pytest.mark.parametrize(
    "address",
    [
        "o'brien@a.example",
        "a!#$%&/=?^_`{|}~-b@a.example",
        '"a: b"@a.example',
        "jörg@bücher.example",
        "postmaster@[192.0.2.1]",
        "postmaster@[IPv6:2001:db8::1]",
        "SRS0=abcd=xy=a.example=anna@forwarder.example",
        "news+*@a.example",
    ],
)
def test_unusual_but_valid_sender_is_accepted(host, address):
    lists = make_lists(host)
    lists.add("allow", "sender", address)
    assert rule_for(lists, "sender", address) == "allowed"
    (entry,) = lists.show()["entries"]
    assert list_warning("sender", entry["pattern"]) == ""


@pytest.mark.parametrize(
    ("written", "network"),
    [("192.0.2.x", "192.0.2.0/24"), ("10.X.x.x", "10.0.0.0/8"), ("192.168.xxx.xxx", "192.168.0.0/16")],
)
def test_network_with_placeholders_is_refused_with_its_spelling(host, written, network):
    with pytest.raises(Rejected, match=f"write the client {network}"):
        make_lists(host).add("allow", "client-name", written)
    entries, (skipped,), *_ = parse(written, "client", "allow")
    assert not entries
    assert network in skipped.why


@pytest.mark.parametrize("kind", ["sender", "recipient"])
@pytest.mark.parametrize("is_imported", [False, True])
@pytest.mark.parametrize(
    ("written", "sent"),
    [
        ('"odd user"@example.test', "odd user@example.test"),
        ('"odd user"@example.test', '"odd user"@example.test'),
        (r'"a\"b"@example.test', 'a"b@example.test'),
        ("äää@example.test", "ÄÄÄ@example.test"),
        ("ÄÄÄ@", "äää@example.test"),
        ("Ä@bücher.example", "ä@BÜCHER.example"),
    ],
)
def test_entry_matches_the_address_as_postfix_sends_it(host, tmp_path, kind, is_imported, written, sent):
    lists = make_lists(host)
    if is_imported:
        (tmp_path / "list").write_text(f"{written} OK", "utf-8")
        lists.load(tmp_path / "list", about=kind, effect="allow")
    else:
        lists.add("allow", kind, written)
    found = lists.test("192.0.2.7", **{"sender": "s@other.example", "recipient": "r@other.example", kind: sent})
    assert (found["rule"], found["entries"][0]["decides"]) == ("allowed", True)
    lists.remove("allow", kind, written.swapcase())
    assert rule_for(lists, kind, sent) == ""


def test_local_part_with_a_space_is_refused_with_its_quotes(host):
    with pytest.raises(Rejected, match=r'"odd user"@example\.test'):
        make_lists(host).add("opt-out", "recipient", "odd user@example.test")


def test_stored_mistake_has_a_warning_and_can_be_removed(host):
    lists = make_lists(host)
    host.propose("lists", ["add", [["allow", "sender", "smtp:ben@a.example", "", None]], "", "mx1", "", False])
    backend_of(lists).put_part(32 * "a", 0, ["allow", "sender", ["news*@a.example"], [""]])
    backend_of(lists).put_file("senders", "", 32 * "a", [["added", [4 * [""]], 1]])
    warnings = [list_warning(each["kind"], each["pattern"]) for each in lists.show()["entries"]]
    assert [each.split()[-1] for each in warnings] == ["ben@a.example", r"/^news.*@a\.example$/"]

    lists.remove("allow", "sender", "SMTP:Ben@a.example")
    lists.remove("allow", "sender", "news*@a.example")
    assert lists.show()["entries"] == []
