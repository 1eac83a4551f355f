"""The quarantine's settings, eviction, and bulk discard and release, without real nodes."""

import hashlib
import io
import os
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import Incomplete, Rejected
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.audit import QuarantineTrail
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.machine import NAME, QuarantineMachine
from raftcluster.mail.quarantine.room import StoreRoom, cluster_alarm
from raftcluster.mail.quarantine.rules import DeliveryFailed, QuarantineFull
from raftcluster.mail.quarantine.store import MessageStore
from tests.support.builders import make_quarantine
from tests.support.local_host import LocalHost

DAY = 86_400_000
ANN = "ann@example.org"
BOB = "bob@example.org"
PLAIN = b"From: boss@example.net\r\nSubject: hello\r\n\r\nText\r\n"
INFECTED = b"X-Virus-Status: Infected (Eicar-Signature)\r\n" + PLAIN


class WatchedQuarantine:
    """A quarantine on one host, with the deliveries that it has made."""

    def __init__(self) -> None:
        self.host = LocalHost([QuarantineMachine()])
        self.delivered: list[str] = []
        self.quarantine = make_quarantine(self.host)
        messages = {"plain": PLAIN, "infected": INFECTED}
        self.quarantine.attach(b"k" * 32, lambda reference: io.BytesIO(messages[reference]), self._deliver)

    def hold(self, sender: str = "a@example.net", *recipients: str, message: bytes = PLAIN, **more: Any) -> str:
        self.host.now += 1
        envelope = Envelope(sender)
        for each in recipients or [ANN]:
            envelope.rcpt(each, orcpt="rfc822;sales@example.org")
        reference = "plain" if message == PLAIN else "infected"
        digest = hashlib.sha256(message).digest()
        return self.quarantine.capture(envelope, digest=digest, size=len(message), reference=reference, **more)

    def claim(self, message_id: str) -> None:
        self.host.propose(NAME, ["claim", bytes.fromhex(message_id), 1, "n2", "mx2", "admin", 60_000])

    def pass_time(self, milliseconds: int = 0) -> None:
        self.host.now += milliseconds
        self.host.entry(NAME, [])

    def held(self) -> list[str]:
        return [key.hex() for key in sorted(self.host.tables[NAME].rows["states"])]

    def selected(self, **terms: Any) -> list[str]:
        return sorted(each.id for each in self.quarantine.select(**terms).messages)

    def audited(self) -> list[tuple[str, str]]:
        return [(each.action, each.subject) for each in QuarantineTrail().newest(self.host, 100)]

    def alarm(self) -> str:
        return self.host.query(NAME, cluster_alarm)

    def _deliver(self, envelope: Envelope, to: Recipient, message: bytes, left: object) -> str:
        if to.address.startswith(b"gone@"):
            raise DeliveryFailed("550 no such user")
        self.delivered.append(to.address.decode())
        return "250 taken"


@pytest.fixture
def site() -> WatchedQuarantine:
    return WatchedQuarantine()


def test_settings_changes_are_audited_and_can_be_reverted(site: WatchedQuarantine) -> None:
    site.hold()
    assert site.quarantine.settings() == (30 * 86_400, 100_000, "wait")
    site.quarantine.configure({"retention": "2w", "messages": 1_000_000, "when_full": "EVICT"})
    assert site.quarantine.settings() == (14 * 86_400, 1_000_000, "evict")
    assert site.quarantine.usage()["bytes_limit"] > 1_000_000 * site.quarantine.usage()["bytes"]
    site.quarantine.configure({"messages": None})
    assert site.quarantine.usage()["messages_limit"] == 100_000
    assert site.audited() == [
        ("settings", "messages=null"),
        ("settings", "messages=1000000 retention=14d when_full=evict"),
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"retention": 14},
        {"retention": "6m"},
        {"retention": "366d"},
        {"retention": "soon"},
        {"messages": 0},
        {"messages": True},
        {"messages": 1_000_001},
        {"when_full": "drop"},
        {"size": "5G"},
    ],
)
def test_rejected_setting_does_not_wait_for_a_feature(site: WatchedQuarantine, changes: dict[str, Any]) -> None:
    with pytest.raises(Rejected, match="give"):
        site.quarantine.configure(changes)


def test_changing_retention_updates_the_expiry_of_existing_mail(site: WatchedQuarantine) -> None:
    old = [site.hold() for _ in range(260)]
    own_lifetime = site.hold(lifetime=100 * 86_400)
    site.quarantine.configure({"retention": "60d"})
    site.pass_time()
    site.pass_time(45 * DAY)
    assert site.held() == [*old, own_lifetime]
    young = site.hold()
    site.claim(old[0])
    site.quarantine.configure({"retention": "7d"})
    site.pass_time()
    assert site.held() == [old[0], own_lifetime, young]
    site.pass_time(7 * DAY - 1)
    assert site.held() == [own_lifetime, young]
    site.pass_time(1)
    assert site.held() == [own_lifetime]


@pytest.mark.parametrize("days", [29, 30, 31])
def test_shorter_retention_spares_an_explicit_lifetime(site: WatchedQuarantine, days: int) -> None:
    site.hold(lifetime=None)
    own_lifetime = site.hold(lifetime=days * 86_400)
    site.quarantine.configure({"retention": "7d"})
    site.pass_time()
    site.pass_time(8 * DAY)
    assert site.held() == [own_lifetime]


def test_retention_change_updates_all_messages_even_in_an_idle_cluster(site: WatchedQuarantine, tmp_path: Path) -> None:
    ids = [site.hold() for _ in range(501)]
    site.quarantine.configure({"retention": "60d"})
    StoreRoom(site.host, store_with(tmp_path, [], 1), limits_of_others=dict).apply_retention()
    newest = site.quarantine.show(ids[-1])
    assert newest.expires - newest.captured == 60 * DAY


def test_alarm_is_raised_near_the_message_limit(site: WatchedQuarantine) -> None:
    site.quarantine.configure({"messages": 10})
    ids = [site.hold() for _ in range(8)]
    assert site.alarm() == ""
    site.hold()
    assert "holds 9 of 10 messages" in site.alarm()
    site.hold()
    refused = site.quarantine.new_id()
    with pytest.raises(QuarantineFull, match="quarantine settings messages=1000000"):
        site.hold(id=refused)
    site.quarantine.discard(ids[0])
    assert site.hold(id=refused) in site.held()
    assert "quarantine settings messages=1000000" in site.alarm()
    site.quarantine.configure({"messages": 1_000_000})
    assert site.alarm() == ""


def test_old_mail_is_evicted_when_envelopes_use_too_much_space(
    site: WatchedQuarantine, monkeypatch: pytest.MonkeyPatch
) -> None:
    many = [f"recipient-{number}@example.org" for number in range(200)]
    small = site.hold()
    large = site.hold("a@example.net", *many)
    monkeypatch.setattr(limits, "QUARANTINE_BYTES", site.quarantine.usage()["bytes"] + 10)
    site.quarantine.configure({"messages": 4})
    assert "the envelopes in the quarantine take" in site.alarm()
    site.quarantine.configure({"when_full": "evict"})
    assert site.held() == [small, large]
    newest = site.hold("a@example.net", *many)
    assert site.held() == [newest]


def test_eviction_removes_the_oldest_unclaimed_message(site: WatchedQuarantine) -> None:
    site.quarantine.configure({"messages": 2, "when_full": "evict"})
    first = site.hold()
    second = site.hold()
    site.claim(first)
    third = site.hold()
    assert site.held() == [first, third]
    assert site.audited()[0] == ("evicted", f"1 up to {second}")
    assert site.alarm() == ""
    site.claim(third)
    with pytest.raises(QuarantineFull):
        site.hold()
    assert site.host.propose(NAME, ["evict", [bytes.fromhex(first)], "mx1"]) == []
    assert site.held() == [first, third]


def test_eviction_is_disabled_by_default(site: WatchedQuarantine) -> None:
    message_id = site.hold()
    assert site.host.propose(NAME, ["evict", [bytes.fromhex(message_id)], "mx1"]) == []
    assert site.held() == [message_id]


def store_with(folder: Path, ids: list[str], messages: int) -> MessageStore:
    """Return a store that has room for this many messages, with old files for these ids."""
    store = MessageStore(folder, messages * len(PLAIN))
    for message_id in ids:
        store.put(message_id, PLAIN)
        os.utime(folder / message_id, (0, 0))
    return store


def test_full_quarantine_evicts_only_enough_messages_to_make_room(site: WatchedQuarantine, tmp_path: Path) -> None:
    ids = [site.hold() for _ in range(25)]
    site.claim(ids[0])
    store = store_with(tmp_path, ids, 25)
    room = StoreRoom(site.host, store, limits_of_others=dict)
    room.make_room(0, 1.0)
    assert site.held() == ids
    assert "when_full=evict" in room.alarm()
    site.quarantine.configure({"when_full": "evict"})
    room.make_room(0, 1.0)
    room.make_room(0, 1.0)
    assert site.held() == [ids[0], *ids[3:]]
    assert store.ids() == site.held()
    assert room.alarm() == ""


def test_undersized_host_does_not_evict_existing_mail(site: WatchedQuarantine, tmp_path: Path) -> None:
    ids = [site.hold() for _ in range(10)]
    site.quarantine.configure({"when_full": "evict"})
    room = StoreRoom(site.host, store_with(tmp_path, ids[-3:], 3), limits_of_others=dict)
    room.make_room(0, 1.0)
    assert site.held() == ids
    assert "lacks the oldest messages" in room.alarm()


def test_excess_mail_is_evicted_after_the_limit_is_lowered(site: WatchedQuarantine) -> None:
    for _ in range(300):
        site.hold()
    site.quarantine.configure({"messages": 2, "when_full": "evict"})
    newest = [site.hold(), site.hold()]
    assert site.held() == newest


def test_bulk_discard_skips_messages_being_released(site: WatchedQuarantine) -> None:
    ids = [site.hold() for _ in range(252)]
    site.claim(ids[0])
    with pytest.raises(Incomplete, match=ids[0]) as caught:
        site.quarantine.discard_many([*ids, ids[-1], "0" * 32])
    assert caught.value.result == (251, [ids[0]])
    assert site.held() == [ids[0]]
    assert site.audited()[:3] == [
        ("discarded", ids[251]),
        ("discarded", ids[250]),
        ("discarded-many", f"249 up to {ids[249]}"),
    ]


def test_bulk_operations_do_not_match_partial_addresses(site: WatchedQuarantine) -> None:
    ann = site.hold("News@example.net", ANN)
    joann = site.hold("fakenews@example.net", "joann@example.org")
    longer = site.hold("news@example.net.example.com", "ann+shop@example.org")
    bounce = site.hold("", "ann@sub.example.org")
    assert site.selected(sender="news@EXAMPLE.net") == [ann]
    assert site.selected(sender="@example.net") == [ann, joann]
    assert site.selected(sender="<>") == [bounce]
    assert site.selected(recipient=ANN) == [ann]
    assert site.selected(recipient="@example.org") == [ann, joann, longer]
    assert site.selected(sender="boss@example.net") == [], "the From header does not count"
    assert site.selected(recipient="sales@example.org") == [], "ORCPT does not count"
    assert site.selected(before=(site.host.now - 1.5) / 1000) == [ann, joann]
    for terms in ({}, {"sender": "news"}, {"sender": "@"}, {"recipient": "ann@"}, {"sender": "*@example.net"}):
        with pytest.raises(Rejected, match="give a"):
            site.selected(**terms)


def test_bulk_release_filters_by_recipient_and_skips_malware(site: WatchedQuarantine) -> None:
    shared = site.hold("a@example.net", "gone@example.org", BOB, ANN)
    infected = site.hold(message=INFECTED)
    with pytest.raises(Incomplete, match="2 of 3 releases") as caught:
        site.quarantine.release_many([shared, infected, "0" * 32], recipient=ANN)
    assert [each.outcome for each in caught.value.result] == ["delivered", "malware", "failed"]
    assert site.delivered == [ANN]
    with pytest.raises(Incomplete, match="1 of 3 releases") as caught:
        site.quarantine.release_many([shared, infected], malware=True)
    assert [each.outcome for each in caught.value.result] == ["failed", "delivered", "delivered"]
    assert site.delivered == [ANN, BOB, ANN]
