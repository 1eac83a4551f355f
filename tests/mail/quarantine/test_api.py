"""The quarantine's API: capture, release, seals and errors."""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import io
import logging
import threading
from collections.abc import Callable
from contextlib import closing
from typing import Any, BinaryIO, cast

import pytest

from raftcluster import codec, once
from raftcluster.errors import OutcomeUnknown, Refusal, Rejected, StorageFull, Unavailable
from raftcluster.internal import limits
from raftcluster.mail.quarantine import limits as quarantine_limits
from raftcluster.mail.quarantine.alone import AloneReleases
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.mail.quarantine.machine import MESSAGES, QuarantineMachine
from raftcluster.mail.quarantine.rules import (
    AlreadyDelivered,
    Claimed,
    DeliveryFailed,
    NoSuchRecipient,
    QuarantineFull,
    Tampered,
    UnknownMessage,
)
from raftcluster.storage.local import LocalStore
from tests.support.builders import make_quarantine
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of

KEY = b"a key that is nowhere but here.."
MESSAGE = b"To: other@example.com\r\nResent-To: x@example.com\r\n\r\nhello\r\n"


class MailApplication:
    """A mail product on one host that stores messages and records deliveries."""

    def __init__(self, host: LocalHost, key: bytes | list[bytes] = KEY, alone: AloneReleases | None = None) -> None:
        self.store = {"ref/1": MESSAGE}
        self.delivered: list[tuple[bytes, bytes]] = []
        self.on_delivery: Callable[[], str] = lambda: "250 taken"
        self.quarantine = make_quarantine(host, alone=alone)
        self.quarantine.attach(key, self.open, self.deliver)

    def open(self, reference: str) -> BinaryIO:
        if reference not in self.store:
            raise FileNotFoundError(reference)
        return io.BytesIO(self.store[reference])

    def deliver(self, envelope: Envelope, to: Recipient, message: bytes, left: Callable[[], float]) -> str:
        assert 0 < left() <= quarantine_limits.QUARANTINE_CLAIM_SECONDS * limits.LEASE_BELIEF
        reply = self.on_delivery()
        self.delivered.append((to.address, message))
        return reply

    def capture(self, **more: Any) -> str:
        return self.quarantine.capture(envelope(), **{**capture_arguments(), **more})


def envelope() -> Envelope:
    made = Envelope("spoofed@example.net")
    made.rcpt("box@example.test", orcpt="rfc822;alias@example.test")
    made.rcpt("second@example.test")
    return made


def capture_arguments() -> dict[str, Any]:
    return {"digest": hashlib.sha256(MESSAGE).digest(), "size": len(MESSAGE), "reference": "ref/1", "reason": "virus"}


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([QuarantineMachine()])


@pytest.fixture
def application(host: LocalHost) -> MailApplication:
    return MailApplication(host)


def test_message_can_be_released_from_another_node(host: LocalHost, application: MailApplication) -> None:
    other = MailApplication(host)
    message_id = application.capture()
    (row,) = other.quarantine.list().messages
    assert (row.id, row.sender, row.first, row.recipients, row.delivered) == (
        message_id,
        b"spoofed@example.net",
        b"box@example.test",
        2,
        0,
    )
    done = other.quarantine.release(message_id, 1, author="root")
    assert (done.state, done.address, done.author, done.detail) == (
        "delivered",
        b"box@example.test",
        "root",
        "250 taken",
    )
    assert other.delivered == [(b"box@example.test", MESSAGE)]
    assert application.delivered == []
    with pytest.raises(AlreadyDelivered, match="released by root"):
        application.quarantine.release(message_id, 1)
    details = application.quarantine.show(message_id)
    assert [each.state for each in details.recipients] == ["delivered", "held"]
    assert details.intact
    assert details.recipients[0].orcpt == "rfc822;alias@example.test"
    assert application.delivered == []


def test_other_nodes_cannot_release_a_message_during_a_delivery_retry(
    host: LocalHost, application: MailApplication
) -> None:
    other = MailApplication(host)
    message_id = application.capture()

    def refuse() -> str:
        raise DeliveryFailed("451 try later")

    def release_at_the_other_node() -> str:
        with pytest.raises(Claimed):
            other.quarantine.release(message_id, 1)
        return "250 taken"

    application.on_delivery = refuse
    with once(bytes(16)), pytest.raises(DeliveryFailed):
        application.quarantine.release(message_id, 1)
    application.on_delivery = release_at_the_other_node
    with once(bytes(16)):
        application.quarantine.release(message_id, 1)
    assert application.delivered == [(b"box@example.test", MESSAGE)]
    assert other.delivered == []


def test_rejected_release_does_not_break_request_deduplication(application: MailApplication) -> None:
    message_id = application.capture()
    spam = application.capture()
    with once(bytes(16)):
        application.quarantine.release(message_id, 1)
        assert application.quarantine.discard(spam)
    with once(bytes(16)):
        with pytest.raises(AlreadyDelivered):
            application.quarantine.release(message_id, 1)
        assert application.quarantine.discard(spam), "this is the stored answer of the first attempt"


def test_concurrent_releases_deliver_once(host: LocalHost, application: MailApplication) -> None:
    other = MailApplication(host)
    message_id = application.capture()
    started, resume = threading.Event(), threading.Event()

    def slowly() -> str:
        started.set()
        assert resume.wait(60)
        return "250 taken"

    application.on_delivery = slowly
    first = threading.Thread(target=application.quarantine.release, args=(message_id, 1))
    first.start()
    assert started.wait(60)
    with pytest.raises(Claimed, match=r"until \d+ ms of cluster time, for 120 s yet"):
        other.quarantine.release(message_id, 1)
    assert other.quarantine.release(message_id, 2).state == "delivered", "the other recipient is nobody's yet"
    resume.set()
    first.join(60)
    assert [to for to, _ in application.delivered + other.delivered] == [b"box@example.test", b"second@example.test"]


def test_caller_cannot_redirect_a_released_message() -> None:
    """No parameter can carry an address or a header."""
    for name in ("release", "arelease"):
        parameters = inspect.signature(getattr(Quarantine, name)).parameters
        consent = ["again", "malware", "banned", "expect_claims"]
        assert list(parameters) == ["self", "id", "number", "author", *consent, "claim", "deadline"]


def test_failed_release_can_be_retried(application: MailApplication) -> None:
    message_id = application.capture()

    def fail() -> str:
        raise DeliveryFailed("the server did not accept the message: 450 later", subject="smtp")

    application.on_delivery = fail
    with pytest.raises(DeliveryFailed, match="450 later"):
        application.quarantine.release(message_id, 1)
    failed = application.quarantine.show(message_id).recipients[0]
    assert (failed.state, failed.detail) == ("failed", "the server did not accept the message: 450 later")
    application.on_delivery = lambda: "250 now"
    assert application.quarantine.release(message_id, 1).claims == 2


@pytest.mark.parametrize("field", range(8))
def test_release_rejects_a_tampered_record(host: LocalHost, application: MailApplication, field: int) -> None:
    message_id = application.capture()
    rows = host.tables["quarantine"].rows[MESSAGES]
    ((key, row),) = rows.items()
    kept = codec.unpack(row)
    if isinstance(kept[field], bytes):
        kept[field] = kept[field][:-1] + bytes([kept[field][-1] ^ 1])
    elif isinstance(kept[field], list):
        kept[field][4][0][0] = b"evil@example.test"
    else:
        kept[field] = kept[field] + 1 if isinstance(kept[field], int) else kept[field] + "x"
    rows[key] = codec.pack(kept)
    with pytest.raises(Tampered, match="seal does not match"):
        application.quarantine.release(message_id, 1)
    assert application.quarantine.show(message_id).intact is False
    assert application.delivered == []
    assert application.quarantine.show(message_id).recipients[0].state == "held", "nothing was claimed"


def test_release_rejects_a_record_stored_under_the_wrong_id(host: LocalHost, application: MailApplication) -> None:
    ids = [application.capture(reason=reason) for reason in ("one", "two")]
    rows = host.tables["quarantine"].rows[MESSAGES]
    first, second = (bytes.fromhex(message_id) for message_id in ids)
    rows[first], rows[second] = rows[second], rows[first]
    for message_id in ids:
        with pytest.raises(Tampered):
            application.quarantine.release(message_id, 1)


@pytest.mark.parametrize("message", [MESSAGE + b"x", MESSAGE[:-1], MESSAGE.replace(b"hello", b"hullo"), b""])
def test_release_rejects_a_tampered_message(application: MailApplication, message: bytes) -> None:
    message_id = application.capture()
    application.store["ref/1"] = message
    with pytest.raises(Tampered, match="message is not what was captured"):
        application.quarantine.release(message_id, 1)
    assert application.delivered == []


def test_release_times_out_when_the_store_hangs(application: MailApplication, monkeypatch: pytest.MonkeyPatch) -> None:
    message_id = application.capture()
    monkeypatch.setattr("raftcluster.mail.quarantine.release.boot_seconds", iter([0.0, 121.0]).__next__)
    with pytest.raises(Unavailable, match="nothing was delivered: reading"):
        application.quarantine.release(message_id, 1)
    monkeypatch.undo()
    assert application.delivered == []
    assert application.quarantine.show(message_id).recipients[0].state == "held"
    assert application.quarantine.release(message_id, 1).state == "delivered"


def test_keys_can_be_rotated(host: LocalHost, application: MailApplication) -> None:
    message_id = application.capture()
    new = b"another key, of the same length."
    assert MailApplication(host, [new, KEY]).quarantine.show(message_id).intact is True
    stranger = MailApplication(host, new)
    with pytest.raises(Tampered):
        stranger.quarantine.release(message_id, 1)
    assert MailApplication(host, [new, KEY]).quarantine.release(message_id, 1).state == "delivered"
    for keys in (b"short", [], [new, b"short"], "text" * 10):
        with pytest.raises(Rejected, match="at least 32 bytes") as caught:
            MailApplication(host, keys)  # type: ignore[arg-type]
        assert "short" not in str(caught.value)


def test_quarantine_key_is_never_stored_or_logged(
    host: LocalHost, application: MailApplication, caplog: pytest.LogCaptureFixture
) -> None:
    commands: list[Any] = []
    propose = host.propose

    def listening(machine: str, command: Any, **more: Any) -> Any:
        commands.append(command)
        return propose(machine, command, **more)

    host.propose = listening  # type: ignore[method-assign]
    with caplog.at_level(logging.DEBUG):
        application.quarantine.release(application.capture(), 1)
    assert len(commands) == 3
    assert KEY not in codec.pack(commands)
    assert KEY not in host.tables["quarantine"].image()
    assert KEY.decode() not in caplog.text


def test_unknown_ids_and_recipients_raise_descriptive_errors(application: MailApplication) -> None:
    message_id = application.capture()
    with pytest.raises(UnknownMessage, match="it may have expired"):
        application.quarantine.release("00" * 16, 1)
    for number in (0, 3, -1):
        with pytest.raises(NoSuchRecipient, match="recipients 1 to 2"):
            application.quarantine.release(message_id, number)
    for wrong in ("", "xyz", message_id + "00", None):
        with pytest.raises(Rejected, match="not a message id"):
            application.quarantine.show(wrong)  # type: ignore[arg-type]
    with pytest.raises(Rejected, match="a claim lasts"):
        application.quarantine.release(message_id, 1, claim=0.0)
    application.store.clear()
    with pytest.raises(DeliveryFailed, match="cannot read the message"):
        application.quarantine.release(message_id, 1)
    assert application.quarantine.show(message_id).recipients[0].claims == 0


def test_oversized_messages_are_rejected_before_they_are_proposed(
    host: LocalHost, application: MailApplication
) -> None:
    for wrong in (
        {"size": quarantine_limits.QUARANTINE_MESSAGE_BYTES + 1},
        {"reference": "x" * 2_000},
        {"lifetime": 1e300},
    ):
        with pytest.raises(Rejected):
            application.capture(**wrong)
    crowd = Envelope("a@example.net")
    for number in range(quarantine_limits.QUARANTINE_RECIPIENTS):
        crowd.rcpt(f"{number:0800}@example.org")
    with pytest.raises(Rejected, match=r"an envelope of \d+ bytes, at most"):
        application.quarantine.capture(crowd, **capture_arguments())
    assert host.proposals == 0


def test_unconfigured_quarantine_refuses_to_hold_or_release_mail(host: LocalHost) -> None:
    bare = make_quarantine(host)
    with pytest.raises(Refusal, match="no key"):
        bare.capture(envelope(), **capture_arguments())
    bare.attach(KEY)
    message_id = bare.capture(envelope(), **capture_arguments())
    assert make_quarantine(host).show(message_id).intact is None
    with pytest.raises(Refusal, match="reading or delivering"):
        bare.release(message_id, 1)


def test_capturing_a_message_twice_stores_it_once(
    host: LocalHost, application: MailApplication, monkeypatch: pytest.MonkeyPatch
) -> None:
    message_id = application.quarantine.new_id()
    assert application.capture(id=message_id) == application.capture(id=message_id) == message_id
    with pytest.raises(Rejected, match="another message"):
        application.capture(id=message_id, reason="other")
    assert application.quarantine.usage()["messages"] == 1
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_MESSAGES", 1)
    with pytest.raises(QuarantineFull):
        application.capture()
    assert application.quarantine.discard(message_id)
    assert not application.quarantine.discard(message_id)
    assert application.capture()


def test_release_delivers_nothing_after_a_lock_timeout(host: LocalHost, application: MailApplication) -> None:
    message_id = application.capture()
    propose = host.propose

    def lost(machine: str, command: Any, **more: Any) -> Any:
        propose(machine, command, **more)
        raise OutcomeUnknown("no result came in time", subject="cluster")

    host.propose = lost  # type: ignore[method-assign]
    with pytest.raises(OutcomeUnknown, match="nothing was delivered, but it may be claimed"):
        application.quarantine.release(message_id, 1, claim=1.0)
    host.propose = propose  # type: ignore[method-assign]
    assert application.delivered == []
    with pytest.raises(Claimed):
        application.quarantine.release(message_id, 1)
    host.now += 1_000
    assert application.quarantine.release(message_id, 1).state == "delivered"


def test_delivery_is_recorded_despite_a_brief_quorum_loss(host: LocalHost, application: MailApplication) -> None:
    message_id = application.capture()

    def no_quorum() -> str:
        host.failure = Unavailable("no leader")
        threading.Timer(0.5, lambda: setattr(host, "failure", None)).start()
        return "250 taken"

    application.on_delivery = no_quorum
    assert application.quarantine.release(message_id, 1).state == "delivered"


def test_release_raises_outcome_unknown_if_the_node_fails_after_the_delivery(
    host: LocalHost, application: MailApplication
) -> None:
    message_id = application.capture()

    def fill_disk() -> str:
        host.failure = StorageFull("the disk is full")
        return "250 taken"

    application.on_delivery = fill_disk
    with pytest.raises(OutcomeUnknown, match="the mail server accepted it"):
        application.quarantine.release(message_id, 1)


def test_release_raises_outcome_unknown_if_the_result_is_never_committed(
    host: LocalHost, application: MailApplication
) -> None:
    message_id = application.capture()

    def no_quorum() -> str:
        host.failure = Unavailable("no leader")
        backend_of(application.quarantine).close()
        return "250 taken"

    application.on_delivery = no_quorum
    with pytest.raises(OutcomeUnknown, match="the mail server accepted it, but the cluster has not confirmed"):
        application.quarantine.release(message_id, 1)
    host.failure = None
    assert application.quarantine.show(message_id).recipients[0].state == "claimed"


@pytest.mark.parametrize("fault", ["the message expires", "the node stops answering"])
@pytest.mark.parametrize("call", ["release", "release_many", "release_alone"])
def test_release_succeeds_even_if_a_read_fails_after_delivery(
    host: LocalHost, monkeypatch: pytest.MonkeyPatch, call: str, fault: str
) -> None:
    def unavailable(*arguments: Any, **options: Any) -> None:
        raise Unavailable("the node does not answer")

    def accept(envelope: Envelope, to: Recipient, message: bytes, left: Callable[[], float]) -> str:
        application.delivered.append((to.address, message))
        if fault == "the message expires":
            host.now += 3_600_000
        else:
            monkeypatch.setattr(host, "query", unavailable)
        return "250 taken"

    with closing(AloneReleases(host, cast(LocalStore, MemoryRows()), is_merging=lambda: False)) as alone:
        application = MailApplication(host, alone=alone)
        application.quarantine.attach(KEY, application.open, accept)
        message_id = application.capture(lifetime=60.0)
        if call == "release_many":
            (outcome,) = application.quarantine.release_many([message_id], recipient="box@example.test")
            assert (outcome.outcome, outcome.detail) == ("delivered", "250 taken")
        else:
            if call == "release_alone":
                host.failure = Unavailable("no leader")
            done = getattr(application.quarantine, call)(message_id, 1, author="root")
            assert (done.state, done.deliveries, done.author, done.node) == ("delivered", 1, "root", host.name)
            assert done.detail.endswith("250 taken")
    assert application.delivered == [(b"box@example.test", MESSAGE)]


def test_async_api_can_capture_list_and_release_messages(application: MailApplication) -> None:
    async def work() -> None:
        message_id = await application.quarantine.acapture(envelope(), **capture_arguments())
        assert [each.id for each in (await application.quarantine.alist()).messages] == [message_id]
        assert (await application.quarantine.arelease(message_id, 2)).state == "delivered"
        assert (await application.quarantine.ashow(message_id)).recipients[1].state == "delivered"
        with pytest.raises(Rejected, match="another message"):
            await application.quarantine.acapture(envelope(), **{**capture_arguments(), "reason": "x"}, id=message_id)

    asyncio.run(work())


def test_list_pagination_returns_every_message_once(application: MailApplication) -> None:
    ids = [application.capture(reason=str(number)) for number in range(7)]
    found, after = list[str](), ""
    while True:
        page = application.quarantine.list(after=after, limit=3)
        found += [each.id for each in page.messages]
        if not (after := page.next):
            break
    assert sorted(found) == sorted(ids)
    assert len(found) == 7
