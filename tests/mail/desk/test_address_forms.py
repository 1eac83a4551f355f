"""Searches at the desk, in the mail log and in the quarantine find mail whose address was rewritten."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import select_logs
from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import Triplet, normal_sender
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.search.index_file import to_lines
from raftcluster.mail.quarantine.search.matching import sender_spellings, to_terms
from raftcluster.mail.quarantine.search.selection import AddressPattern
from raftcluster.types import Batch, Logged, MailLogEntry

RECIPIENT = "box@site.example"
DOMAINS = [["partner.example", "Partner.Example"], ["bücher.example", "xn--bcher-kva.example"]]
TAGS = ["{}", "prvs=1234abcdef={}", "msprvs1=19abCd={}", "btv1==123abc=={}"]
FORWARDS = ["{user}@{domain}", "SRS0=h+2x=T7={domain}={user}@one.example"]
FORWARDS += ["SRS1=Zz9a=one.example==hQ2x=T7={domain}={user}@two.example"]


def is_held_mail_found(typed, sender, *, by_words, from_header=""):
    envelope = Envelope(sender, smtputf8=True)
    envelope.rcpt(RECIPIENT)
    terms = to_terms("", "", typed, "", 0, None, False)._replace(by_words=by_words)
    indexed = to_lines(sender_spellings(envelope, from_header))
    is_indexed = all(terms.fold(part).encode() in indexed for part in terms.parts(terms.address))
    return is_indexed and bool(terms.found_recipients(envelope, from_header, ""))


def log_entry(sender):
    return {"client": "192.0.2.7", "sender": sender, "recipient": RECIPIENT}


def results_by_search(typed, sender):
    """Return for each kind of search whether it finds the sender's mail."""
    (batch,) = select_logs([Batch([Logged("mx1", MailLogEntry(0, "Passed", **log_entry(sender)))], [])], sender=typed)
    return {
        "logs": bool(batch.entries),
        "quarantine": is_held_mail_found(typed, sender, by_words=False),
        **results_at_desk(typed, sender),
    }


def results_at_desk(typed, sender):
    search = AddressSearch(typed)
    triplet = Triplet(b"192.0.2.0/24", normal_sender(sender), RECIPIENT.encode())
    packed = triplet.pack()
    rows = [(b"key", Record(0, 0, 0, False, ((b"node", 1, 0),), packed).pack())]
    line = json.dumps(log_entry(sender), separators=(",", ":")).encode() + b"\n"
    return {
        "held mail at the desk": is_held_mail_found(typed, sender, by_words=True),
        "records at the desk": bool(search.candidates(rows)) and search.matches(b"key", packed),
        "history at the desk": any(search.candidate_lines(line)) and search.is_logged_match(sender, triplet),
    }


@pytest.mark.slow
@given(st.data(), st.sampled_from(["ann", "Ann.Lee", "news-2027"]), st.sampled_from(DOMAINS))
def test_search_finds_rewritten_sender_addresses(data, user, domains):
    def draw(choices):
        return data.draw(st.sampled_from(choices))

    sender = draw(FORWARDS).format(user=draw(TAGS).format(user + draw(["", "+shop"])), domain=draw(domains))
    typed = draw(["{}", "mailto:{}", "mailto:{}?subject=Hi"]).format(draw([f"{user}@{draw(domains)}", sender]))
    assert [name for name, is_found in results_by_search(typed, sender).items() if not is_found] == []
    assert not any(results_by_search(f"bob@{domains[0]}", sender).values())
    assert not any(results_by_search(f"{user}@other.example", sender).values())


@pytest.mark.parametrize("quoted", ["{}", "'{}'", '"{}"', "\u2018{}\u2019", "„{}“", "`{}`", "<{}>", "(mailto:{})"])
def test_desk_finds_an_address_that_was_pasted_with_punctuation(quoted):
    sender = "o'neil@partner.example"
    for end in ("", ".", "?", ":", "…", "。"):
        for typed in (quoted.format(sender) + end, quoted.format(sender + end)):
            assert all(results_at_desk(typed, sender).values()), typed


@pytest.mark.parametrize("sender", ["prvs=ann=1234abcdef@163.example", "SRS0=hQ2x=T7=163.example=ann@one.example"])
def test_greylist_search_does_not_find_a_normalized_sender_by_its_original_address(sender):
    found = results_by_search("ann@163.example", sender)
    assert [name for name in found if not found[name]] == ["records at the desk"]


@pytest.mark.parametrize(("typed", "name"), [("Jorg Muller", "Müller, Jörg"), ("Søren", "Soren"), ("Lukasz", "Łukasz")])
def test_desk_name_search_ignores_accents(typed, name):
    assert is_held_mail_found(typed, "x@a.example", by_words=True, from_header=f'"{name}" <x@a.example>')


@pytest.mark.parametrize(
    ("typed", "sender"),
    [
        ("jorg", "Jörg@a.example"),
        ("jörg@a.example", "jorg@a.example"),
        ("soren@", "søren@a.example"),
        ("ann@bucher.example", "ann@bücher.example"),
        ("bucher", "ann@xn--bcher-kva.example"),
    ],
)
def test_all_searches_of_the_desk_ignore_accents(typed, sender):
    assert [name for name, is_found in results_at_desk(typed, sender).items() if not is_found] == []
    assert not any(results_at_desk("georg", sender).values())


def test_api_search_treats_accented_and_tagged_addresses_as_distinct():
    for typed in ("änn@a.example", "ann+spam@a.example", "prvs=1234abcdef=ann@a.example"):
        assert not is_held_mail_found(typed, "ann@a.example", by_words=False)


@pytest.mark.parametrize("sender", ["btv1==123abc==ann@a.example", "SRS0=hQ2x=T7=a.example=ann@one.example"])
def test_address_pattern_does_not_match_rewritten_senders(sender):
    assert not AddressPattern("ann@a.example", "sender").fits(sender.encode())


@pytest.mark.parametrize(
    "sender",
    [
        "prvs=ann=1234abcdef@a.example",
        "SRS0=hQ2x=T7=163.example=ann@one.example",
        "SRS0=hQ2x=T7=a.example=list-12-ann=b.example@one.example",
    ],
)
def test_sender_is_found_by_its_raw_and_its_normalized_form(sender):
    assert all(results_by_search(sender, sender).values())
    found = results_by_search(normal_sender(sender).decode(), sender)
    assert found["logs"]
    assert found["records at the desk"]
