"""`Quarantine.search` in an embedding program: matching, pagination and the fields of results."""

import pytest

from raftcluster.errors import Rejected
from raftcluster.mail.quarantine.rules import Tampered
from raftcluster.mail.quarantine.search import search
from tests.support.held_messages import MemoryQuarantine


@pytest.fixture
def shelf() -> MemoryQuarantine:
    return MemoryQuarantine()


@pytest.mark.parametrize(
    ("held", "term"),
    [
        ("dora+shop@example.org", "dora@example.org"),
        ("dora+shop@example.org", "Dora+Shop@example.org"),
        ("SRS0=a+b/=XY=srs.example=carl@forwarder.example", "carl@srs.example"),
        ("SRS0+ab=XY=srs.example=carl+news@forwarder.example", "carl@srs.example"),
        ("SRS1=cd=first.example==ab=XY=srs.example=carl@second.example", "carl@srs.example"),
        ("prvs=1234abcdef=erin@example.com", "erin@example.com"),
        ("info@xn--bcher-kva.example", "info@BÜCHER.example"),
        ("info@bücher.example", "info@xn--bcher-kva.example"),
    ],
)
@pytest.mark.parametrize("exact", [False, True])
def test_search_finds_equivalent_forms_of_an_address(
    shelf: MemoryQuarantine, held: str, term: str, exact: bool
) -> None:
    sent = shelf.hold(sender=held)
    received = shelf.hold(recipients=["other@example.org", held])
    written = shelf.hold(f"From: Somebody <{held}>")
    shelf.hold()
    assert shelf.found(sender=term, exact=exact) == [written, sent]
    assert shelf.found(recipient=term, exact=exact) == [received]
    assert shelf.found(address=term, exact=exact) == [written, received, sent]


def test_exact_search_matches_only_the_given_address(shelf: MemoryQuarantine) -> None:
    message_id = shelf.hold(
        recipients=["joann@example.org", "ann@example.org", "ann@example.org.test", "a@faß.example"]
    )
    assert shelf.quarantine.search(recipient="ann@example.org").messages[0].numbers == [1, 2, 3]
    assert shelf.quarantine.search(recipient="ann@example.org", exact=True).messages[0].numbers == [2]
    assert shelf.found(recipient="a@faß.example", exact=True) == [message_id]
    assert shelf.found(recipient="a@fass.example", exact=True) == []


def test_search_finds_mail_by_its_decoded_headers(shelf: MemoryQuarantine) -> None:
    message_id = shelf.hold(
        "From: =?utf-8?q?M=C3=BCller?= <billing@supplier.example>",
        "Subject: Fac\u200bture\u00a0: 1\u202f200",
        "X-Spam-Status: Yes,\r\n\tscore=7.1",
    )
    shelf.hold("Subject: Another")
    (found,) = shelf.quarantine.search(sender="müller", subject="FACTURE : 1 200").messages
    assert found.id == message_id
    assert found.from_header == "Müller <billing@supplier.example>"
    assert found.why == "X-Spam-Status: Yes, score=7.1"
    assert found.malware is False


def test_search_results_are_paginated_newest_first(shelf: MemoryQuarantine, monkeypatch: pytest.MonkeyPatch) -> None:
    ids = [shelf.hold(f"Subject: number {number}") for number in range(5)]
    assert shelf.found(limit=2) == ids[::-1]
    times = [shelf.quarantine.show(message_id).captured / 1000 for message_id in ids]
    assert shelf.found(since=times[1], before=times[3]) == [ids[2], ids[1]]
    monkeypatch.setattr(search, "QUARANTINE_SEARCH_SECONDS", 0.0)
    pages = shelf.pages(subject="number 0")
    assert [len(page.messages) for page in pages] == [0, 0, 0, 0, 1]
    assert [page.progress for page in pages] == pytest.approx([0, 0.25, 0.5, 0.75, 1], abs=0.01)


def test_search_counts_unreadable_messages(shelf: MemoryQuarantine) -> None:
    message_id = shelf.hold("From: billing@supplier.example")
    shelf.files.clear()
    assert shelf.quarantine.search(sender="billing@").unread == 1
    assert shelf.quarantine.search(sender="billing@", recipient="nobody@").unread == 0
    (found,) = shelf.quarantine.search().messages
    assert (found.id, found.malware) == (message_id, None)


def test_malware_header_is_found_after_many_other_headers(shelf: MemoryQuarantine) -> None:
    padding = ["X-Padding: " + "x" * 900] * 100
    message_id = shelf.hold("X-Virus-Status: Clean", *padding, "X-Virus-Status: Infected (Test.Sample)")
    assert shelf.quarantine.search().messages[0].malware is None
    assert shelf.quarantine.is_malware(message_id)
    assert not shelf.quarantine.is_malware(shelf.hold("X-Virus-Status: Clean"))
    shelf.files[f"file/{message_id}"] = b"X-Virus-Status: Clean\r\n\r\n"
    with pytest.raises(Tampered):
        shelf.quarantine.is_malware(message_id)


@pytest.mark.parametrize(("name", "value"), [("sender", " "), ("subject", 7), ("since", "7d"), ("before", [])])
def test_validation_error_names_the_invalid_search_term(shelf: MemoryQuarantine, name: str, value: object) -> None:
    with pytest.raises(Rejected) as raised:
        shelf.found(**{name: value})
    assert raised.value.subject == name
