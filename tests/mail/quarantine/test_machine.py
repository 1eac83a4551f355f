"""The quarantine's state machine, also against a simple model."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, rule, run_state_machine_as_test

from raftcluster.errors import Rejected
from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.machine import Inspectable, StateMachine
from raftcluster.mail.quarantine import limits as quarantine_limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import (
    STATES,
    Content,
    QuarantineMachine,
    read_audit_entries,
    read_message,
    read_page,
    read_release,
    read_releases,
    read_usage,
)
from raftcluster.mail.quarantine.rules import Claimed, QuarantineFull
from raftcluster.mail.trail import ACTS
from tests.support.histories import shorten_histories
from tests.support.local_host import MachineHost

KEY = b"k" * 32


def content(number: int, recipients: int = 2, lifetime: int = 100_000) -> Content:
    envelope = Envelope("a@example.net")
    for each in range(recipients):
        envelope.rcpt(f"r{each}@example.org")
    digest = hashlib.sha256(bytes([number % 256])).digest()
    return Content(number.to_bytes(16, "big"), envelope.values(), digest, 10, f"ref/{number}", "", lifetime, "mx1")


class QuarantineHost(MachineHost):
    def __init__(self) -> None:
        super().__init__(QuarantineMachine())

    def capture(self, number: int, **fields: Any) -> bytes:
        made = content(number, **fields)
        self.propose("quarantine", ["capture", *made, made.seal(KEY)])
        return made.id

    def claim(self, message_id: bytes, number: int = 1, node: str = "n1", ms: int = 10_000) -> int:
        return int(self.propose("quarantine", ["claim", message_id, number, node, f"{node}.test", "admin", ms])[0])

    def finish(self, message_id: bytes, token: int, delivered: bool = True, number: int = 1) -> bool:
        return bool(
            self.propose("quarantine", ["finish", message_id, number, token, delivered, "said", "admin", "n1.test"])
        )

    def state(self, message_id: bytes, number: int = 1) -> str:
        return read_release(self.rows, read_message(self.rows, self.now, message_id), number).state


@pytest.fixture
def cluster() -> QuarantineHost:
    return QuarantineHost()


def test_row_validation_rejects_only_corrupt_rows(cluster: QuarantineHost) -> None:
    machine = QuarantineMachine()
    assert all(isinstance(machine, kind) for kind in (StateMachine, Inspectable))
    message_id = cluster.capture(1)
    cluster.finish(message_id, cluster.claim(message_id))
    cluster.claim(message_id, 2)
    cluster.propose("quarantine", ["settings", {"messages": 5}, "admin", "n1.test", ""])
    for table, rows in cluster.rows.rows.items():
        assert rows
        for key, value in rows.items():
            machine.inspect(table, key, value)
            with pytest.raises(Exception, match=r"."):
                machine.inspect(table, b"\xff" + key, value + b"x")


def test_conflicting_claim_error_names_the_holder_and_expiry(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    token = cluster.claim(message_id)
    with pytest.raises(Claimed, match=r"claimed by n1\.test until 1750000010000 ms .* for 10 s") as caught:
        cluster.claim(message_id, node="n2")
    assert caught.value.code == "quarantine-claimed"
    assert cluster.claim(message_id, 2, "n2") == token + 1, "each recipient by himself"
    assert cluster.finish(message_id, token), "said twice is said once"
    assert cluster.finish(message_id, token), "said twice is said once"
    with pytest.raises(Rejected, match=r"recipient 1 has it: released by admin at n1\.test") as caught:
        cluster.claim(message_id, node="n2")
    assert caught.value.code == "quarantine-delivered"
    message = read_message(cluster.rows, cluster.now, message_id)
    assert message.delivered == 1
    assert read_release(cluster.rows, message, 1).deliveries == 1


def test_message_can_be_claimed_again_after_a_failed_release(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    assert cluster.finish(message_id, cluster.claim(message_id), delivered=False)
    assert cluster.state(message_id) == "failed"
    assert cluster.finish(message_id, cluster.claim(message_id, node="n2"))
    assert cluster.state(message_id) == "delivered"


def test_delivery_is_recorded_even_if_its_lock_has_expired(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    first = cluster.claim(message_id)
    cluster.now += 9_999
    with pytest.raises(Claimed, match="1 s yet"):
        cluster.claim(message_id, node="n2")
    cluster.now += 1
    second = cluster.claim(message_id, node="n2")
    with pytest.raises(Rejected) as caught:
        cluster.finish(message_id, first, delivered=False)
    assert caught.value.code == "quarantine-claim-lost", "that it failed says nothing of the second one"
    assert cluster.state(message_id) == "claimed"
    assert cluster.finish(message_id, first), "the first one has delivered it after all"
    with pytest.raises(Rejected) as caught:
        cluster.claim(message_id, node="n3")
    assert caught.value.code == "quarantine-delivered"
    assert not cluster.finish(message_id, second), "and so has the second one: it came twice, and that is counted"
    (release, _) = read_releases(cluster.rows, read_message(cluster.rows, cluster.now, message_id))
    assert (release.deliveries, release.delivered_by, release.claims) == (2, first, 2)


def test_finishing_a_delivery_that_was_never_started_is_rejected(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    for token in (0, 1, -1, True, "1", None, 2**70):
        with pytest.raises((Rejected, OverflowError)):
            cluster.finish(message_id, token)  # type: ignore[arg-type]
    assert cluster.state(message_id) == "held"


def test_claiming_an_unknown_message_or_recipient_fails(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    for number in (0, 3, -1, 65_537, True, "1", None):
        with pytest.raises(Rejected, match="recipients 1 to 2") as caught:
            cluster.claim(message_id, number)  # type: ignore[arg-type]
        assert caught.value.code == "quarantine-recipient"
    for other in (b"x" * 16,):
        with pytest.raises(Rejected, match="holds no message") as caught:
            cluster.claim(other)
        assert caught.value.code == "quarantine-unknown"
    with pytest.raises(Rejected, match="16 bytes"):
        cluster.claim(b"x")


def test_quarantining_a_message_is_idempotent(cluster: QuarantineHost) -> None:
    cluster.capture(1)
    before = cluster.rows.image()
    cluster.capture(1)
    assert cluster.rows.image() == before
    with pytest.raises(Rejected, match="another message"):
        cluster.capture(1, recipients=3)
    assert cluster.rows.image() == before


def test_full_quarantine_rejects_new_messages_without_evicting(
    cluster: QuarantineHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_MESSAGES", 3)
    kept = [cluster.capture(number) for number in range(3)]
    with pytest.raises(QuarantineFull, match="full: 3 messages") as caught:
        cluster.capture(4)
    assert caught.value.code == "quarantine-full"
    assert [cluster.state(message_id) for message_id in kept] == ["held"] * 3
    assert cluster.propose("quarantine", ["discard", kept[0], "admin", "n1.test"]) is True
    assert cluster.propose("quarantine", ["discard", kept[0], "admin", "n1.test"]) is False
    cluster.capture(4)
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_MESSAGES", 10)
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_BYTES", read_usage(cluster.rows)[1] + 10)
    with pytest.raises(QuarantineFull, match="full"):
        cluster.capture(5)


def test_expired_messages_are_hidden_at_once_and_removed_later(cluster: QuarantineHost) -> None:
    for number in range(5):
        message_id = cluster.capture(number, lifetime=10_000 + number)
        cluster.finish(message_id, cluster.claim(message_id, ms=1_000))
    claimed = cluster.capture(9, lifetime=10_000)
    cluster.now += 9_000
    token = cluster.claim(claimed, ms=60_000)
    cluster.now += 5_000
    assert [each.content.id for each in read_page(cluster.rows, cluster.now, b"", 10, 10_000)[0]] == [claimed]
    cluster.entry("quarantine", [])
    assert read_usage(cluster.rows)[0] == 1, "what is claimed outlives its time until the claim's end"
    assert cluster.finish(claimed, token)
    cluster.now += 60_000
    cluster.entry("quarantine", [])
    assert {name for name, rows in cluster.rows.rows.items() if rows} == {STATE, ACTS}
    assert read_usage(cluster.rows) == (0, 0)


def test_claimed_message_cannot_be_discarded(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    cluster.claim(message_id, 2)
    with pytest.raises(Claimed, match="claimed by"):
        cluster.propose("quarantine", ["discard", message_id, "admin", "n1.test"])
    cluster.now += 10_000
    assert cluster.propose("quarantine", ["discard", message_id, "admin", "n1.test"])


def test_page_size_is_limited_by_message_count_and_bytes(cluster: QuarantineHost) -> None:
    made = [cluster.capture(number, recipients=20) for number in range(10)]
    for limit, most in ((3, 10_000), (100, 1_000), (1, 1), (100, 10**6)):
        found, after = list[bytes](), b""
        while True:
            page, after = read_page(cluster.rows, cluster.now, after, limit, most)
            assert 0 < len(page) <= limit
            found += [each.content.id for each in page]
            if not after:
                break
        assert found == made
    assert read_page(cluster.rows, cluster.now, made[-1], 5, 10) == ([], b"")


@pytest.mark.parametrize(
    "command",
    [
        None,
        [],
        ["capture"],
        ["capture", *content(1)],
        ["capture", *content(1), b"short"],
        ["capture", *content(1)._replace(id=b"x"), b"s" * 32],
        ["capture", *content(1)._replace(digest="x" * 32), b"s" * 32],  # type: ignore[arg-type]
        ["capture", *content(1)._replace(size=-1), b"s" * 32],
        ["capture", *content(1)._replace(size=quarantine_limits.QUARANTINE_MESSAGE_BYTES + 1), b"s" * 32],
        ["capture", *content(1)._replace(size=True), b"s" * 32],
        ["capture", *content(1)._replace(reference=""), b"s" * 32],
        ["capture", *content(1)._replace(reference="x" * 1_025), b"s" * 32],
        ["capture", *content(1)._replace(lifetime=999), b"s" * 32],
        ["capture", *content(1)._replace(lifetime=2**62), b"s" * 32],
        ["capture", *content(1, recipients=0), b"s" * 32],
        ["capture", *content(1)._replace(envelope=[b"a", "", "", False, [[b"a b", "", ""]]]), b"s" * 32],
        ["capture", *content(1)._replace(envelope=[b"a", "", "", False, [[b"b", ""]]]), b"s" * 32],
        ["claim", b"x" * 16, 1, "n", "n", "a"],
        ["claim", b"x" * 16, 1, "n", "n", "a", 999],
        ["claim", b"x" * 16, 1, "n", "n" * 254, "a", 1_000],
        ["finish", b"x" * 16, 1, 1, 1, "", "a", "n"],
        ["finish", b"x" * 16, 1, 1, True, b"", "a", "n"],
        ["finish", b"x" * 16, 1, 1, True, "", "a" * 300, "n"],
        ["discard", None, "", ""],
        ["discard", b"x" * 16],
    ],
)
def test_malformed_commands_are_rejected_and_leave_no_trace(cluster: QuarantineHost, command: Any) -> None:
    with pytest.raises(Rejected):
        cluster.propose("quarantine", command)
    assert not any(cluster.rows.rows.values())


def test_audit_history_is_bounded(cluster: QuarantineHost, monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_histories(monkeypatch, 4)
    message_id = cluster.capture(1)
    first = cluster.claim(message_id)
    cluster.now += 10_000
    second = cluster.claim(message_id, node="n2")
    cluster.finish(message_id, first)
    cluster.finish(message_id, first)
    cluster.finish(message_id, second)
    cluster.propose("quarantine", ["discard", message_id, "joe", "n3.test"])
    found = read_audit_entries(cluster.rows, 0, 10)
    assert [(each.number, each.what, each.node, each.deliveries) for each in found] == [
        (2, "claimed", "n2.test", 0),
        (3, "delivered", "n1.test", 1),
        (4, "delivered", "n1.test", 2),
        (5, "discarded", "n3.test", 1),
    ]
    assert {(each.message, each.recipient, each.address) for each in found[:3]} == {(message_id, 1, b"r0@example.org")}


class Model(RuleBasedStateMachine):
    """Two nodes apply the same entries; the model is one dict per message."""

    message_ids = Bundle("message_ids")
    tokens = Bundle("tokens")

    def __init__(self) -> None:
        super().__init__()
        self.one, self.other = QuarantineHost(), QuarantineHost()
        self.messages: dict[bytes, dict[int, list[Any]]] = {}
        """id -> recipient -> [state, last token, until, deliveries]"""
        self.expires: dict[bytes, int] = {}
        self.last = 0
        self.delivered_by: dict[tuple[bytes, int], set[int]] = {}

    def both(self, command: Any) -> Any:
        (answer,), (again,) = self.one.entry("quarantine", [command]), self.other.entry("quarantine", [command])
        assert repr(answer) == repr(again)
        return answer

    def live(self, message_id: bytes) -> bool:
        return message_id in self.messages and self.one.now < self.expires[message_id]

    @rule(target=message_ids, number=st.integers(0, 5), lifetime=st.sampled_from([2_000, 20_000]))
    def capture(self, number: int, lifetime: int) -> bytes:
        made = content(number, lifetime=lifetime)
        there = self.live(made.id)
        before = self.one.rows.get(STATES, made.id)
        answer = self.both(["capture", *made, made.seal(KEY)])
        if not there and not isinstance(answer, Rejected):
            self.messages[made.id] = {1: ["held", 0, 0, 0], 2: ["held", 0, 0, 0]}
            self.expires[made.id] = self.one.now + lifetime
            for key in [each for each in self.delivered_by if each[0] == made.id]:
                del self.delivered_by[key]
        elif there:
            assert self.one.rows.get(STATES, made.id) == before
        return made.id

    @rule(target=tokens, message_id=message_ids, number=st.integers(0, 3), ms=st.sampled_from([1_000, 5_000]))
    def claim(self, message_id: bytes, number: int, ms: int) -> tuple[bytes, int, int]:
        answer = self.both(["claim", message_id, number, "n", "n", "", ms])
        row = self.messages.get(message_id, {}).get(number)
        free = self.live(message_id) and row is not None
        free = free and (row[0] in ("held", "failed") or (row[0] == "claimed" and self.one.now >= row[2]))  # type: ignore[index]
        assert isinstance(answer, Rejected) != free
        if not free:
            return message_id, number, 0
        assert row is not None, "tokens only grow"
        assert answer[0] > self.last, "tokens only grow"
        self.last = answer[0]
        row[:3] = ["claimed", answer[0], self.one.now + ms]
        self.expires[message_id] = max(self.expires[message_id], row[2])
        return message_id, number, answer[0]

    @rule(token=tokens, delivered=st.booleans())
    def finish(self, token: tuple[bytes, int, int], delivered: bool) -> None:
        message_id, number, given = token
        answer = self.both(["finish", message_id, number, given, delivered, "", "", "n"])
        row = self.messages.get(message_id, {}).get(number)
        if not self.live(message_id) or row is None or not 0 < given <= row[1]:
            assert isinstance(answer, Rejected)
            return
        mine = row[0] == "claimed" and row[1] == given
        if not delivered:
            assert isinstance(answer, Rejected) != mine
            row[0] = "failed" if mine else row[0]
        elif row[0] != "delivered":
            assert answer is True
            row[0], row[3] = "delivered", row[3] + 1
            self.delivered_by[message_id, number] = {given}
        elif given in self.delivered_by[message_id, number] and answer is True:
            pass
        else:
            assert answer is False
            row[3] += 1

    @rule(message_id=consumes(message_ids))
    def discard(self, message_id: bytes) -> None:
        answer = self.both(["discard", message_id, "admin", "n1.test"])
        if not self.live(message_id):
            assert answer is False
        elif any(row[0] == "claimed" and self.one.now < row[2] for row in self.messages[message_id].values()):
            assert isinstance(answer, Rejected)
        else:
            assert answer is True
            del self.messages[message_id], self.expires[message_id]

    @rule(ms=st.sampled_from([1, 999, 1_000, 5_000, 20_000]))
    def wait(self, ms: int) -> None:
        self.one.now += ms
        self.other.now = self.one.now

    @invariant()
    def agrees(self) -> None:
        assert self.one.rows.image() == self.other.rows.image()
        page, _ = read_page(self.one.rows, self.one.now, b"", 100, 10**6)
        assert {each.content.id for each in page} == {each for each in self.messages if self.live(each)}
        for message in page:
            rows = self.messages[message.content.id]
            for release in read_releases(self.one.rows, message):
                assert [release.state, release.token, release.deliveries] == [
                    rows[release.number][n] for n in (0, 1, 3)
                ]
            assert message.delivered == sum(row[0] == "delivered" for row in rows.values())
        count, size = read_usage(self.one.rows)
        assert count == len(self.one.rows.rows["messages"]) == len(self.one.rows.rows["expiries"])
        assert size == sum(map(len, self.one.rows.rows["messages"].values()))


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.hypothesis
def test_two_replicas_match_a_reference_model() -> None:
    run_state_machine_as_test(Model, settings=settings(settings.default, stateful_step_count=40))


def test_two_concurrent_redelivery_requests_deliver_only_once(cluster: QuarantineHost) -> None:
    message_id = cluster.capture(1)
    first = cluster.claim(message_id)
    cluster.finish(message_id, first)
    again = ["claim-again", message_id, 1, "n1", "n1.test", "admin", 10_000, first]
    second, _ = cluster.propose("quarantine", again)
    with pytest.raises(Claimed, match="is claimed"):
        cluster.propose("quarantine", again)
    assert cluster.finish(message_id, second)
    with pytest.raises(Rejected, match="has it"):
        cluster.propose("quarantine", again)
    message = read_message(cluster.rows, cluster.now, message_id)
    assert message.delivered == 1
    assert read_release(cluster.rows, message, 1).deliveries == 2
