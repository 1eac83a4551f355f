"""`quarantine.hold` on a node and on a worker."""

from __future__ import annotations

import asyncio
import io
import ipaddress
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import Envelope, Worker
from raftcluster.errors import OutcomeUnknown, Refusal, Rejected, StorageFull, Unavailable
from raftcluster.mail.quarantine import incoming, limits, sending, uploads
from raftcluster.mail.quarantine.delivery import BARE
from raftcluster.mail.quarantine.held_mail import HELO
from raftcluster.mail.quarantine.messages import to_stored
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.testing import Cluster
from tests.mail.quarantine.single_host import MESSAGE
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.quarantine_nodes import HOLDING, file_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LARGE = MESSAGE + b"".join(b"%998d\r\n" % number for number in range(700))


def envelope():
    made = Envelope("a@example.net")
    made.rcpt("ann@example.org")
    made.rcpt("bob@example.org")
    return made


@pytest.fixture
def worker(host, tmp_path):
    host.start(workers=tmp_path / "workers.sock")
    with Worker(tmp_path / "workers.sock") as worker:
        yield worker


def test_every_way_of_holding_a_message_gives_the_same_record(host, worker):
    for message in (MESSAGE, LARGE):
        message_id = worker.quarantine.hold(envelope(), message)
        assert host.node.quarantine.export(message_id) == message
        assert host.hold(message) == message_id
        for handle in (host.node, worker):
            assert handle.quarantine.hold(envelope(), bytearray(message)) == message_id
            assert asyncio.run(handle.quarantine.ahold(envelope(), message)) == message_id
        worker.quarantine.release(message_id, 2)
    assert len(host.listed()) == len(host.server.taken) == 2


def test_message_larger_than_any_frame_is_held_and_copied():
    message = MESSAGE + (os.urandom(499).hex().encode() + b"\r\n") * 12_000
    with Cluster(2, **HOLDING) as cluster:
        message_id = cluster.worker(0).quarantine.hold(envelope(), message, deadline=120)
        eventually(file_of(cluster[1], message_id).exists)
        assert file_of(cluster[1], message_id).read_bytes() == message


def test_reason_is_shown_and_does_not_hide_the_subject(host, worker):
    quarantine = host.node.quarantine
    message_id = worker.quarantine.hold(envelope(), MESSAGE, reason="score 17")
    found = quarantine.describe(message_id)
    assert (found.reason, found.why, found.subject, found.malware) == ("score 17", "score 17", "Grüße", False)
    assert quarantine.show(message_id).reason == "score 17"
    assert quarantine.export(message_id) == MESSAGE

    (host.keeper.store.folder / message_id).unlink()
    assert quarantine.describe(message_id).subject == "Grüße"


def test_sender_cannot_supply_a_reason_in_the_subject(host):
    message_id = host.hold(b"Subject: =?utf-8?q?harmless=1Fhello?=\r\n\r\n")
    assert host.node.quarantine.describe(message_id).why == ""


def test_malware_is_released_only_on_request(host, worker):
    message_id = worker.quarantine.hold(envelope(), b"X-Virus-Status: Clean\r\n" + MESSAGE, malware=True)
    assert worker.quarantine.is_malware(message_id)
    with pytest.raises(Rejected) as refused:
        worker.quarantine.release(message_id, 1)
    assert refused.value.code == "quarantine-malware"
    worker.quarantine.release(message_id, 1, malware=True)
    assert len(host.server.taken) == 1


@given(st.lists(st.sampled_from([b"\r", b"\n", b"a", b"."])).map(b"".join))
def test_stored_message_can_be_sent_by_smtp(message):
    stored = to_stored(message, malware=False)
    assert stored.endswith(b"\r\n")
    assert not BARE.search(stored)
    assert stored.split() == message.split()
    assert to_stored(stored, malware=False) == stored


@pytest.mark.parametrize("calls_before_restart", range(1, 5))
def test_restart_of_the_node_at_any_step_holds_the_message_once(
    host, worker, tmp_path, monkeypatch, calls_before_restart
):
    connection = worker._client.connection()
    wait = connection.wait
    calls = []

    def wait_and_restart(outgoing, **options):
        answer = wait(outgoing, **options)
        calls.append(outgoing.call.name)
        if len(calls) != calls_before_restart:
            return answer
        host.start(workers=tmp_path / "workers.sock")
        return wait(outgoing, **options) if calls[-1] == "quarantine.hold" else answer  # As if its answer was lost.

    monkeypatch.setattr(connection, "wait", wait_and_restart)
    message_id = worker.quarantine.hold(envelope(), LARGE, deadline=120)
    assert calls.count("quarantine.upload") > len(LARGE) // sending.PART_BYTES + 1, "the message was sent again"
    assert host.listed() == [message_id]
    assert host.node.quarantine.export(message_id) == LARGE


def test_invalid_call_is_rejected_and_leaves_no_file(host, worker, monkeypatch):
    monkeypatch.setattr(limits, "QUARANTINE_MESSAGE_BYTES", len(LARGE) - 1)
    for handle in (host.node, worker):
        for arguments, options in [
            ((Envelope("a@example.net"), MESSAGE), {}),
            (("a@example.net", MESSAGE), {}),
            ((envelope(), MESSAGE.decode()), {}),
            ((envelope(), LARGE), {}),
            ((envelope(), MESSAGE), {"deadline": "soon"}),
        ]:
            with pytest.raises(Rejected):
                handle.quarantine.hold(*arguments, **options)
    assert host.keeper.store.ids() == []


@pytest.mark.parametrize("reason", ["score " + "x" * 2_000, "score caf\udce9"], ids=["long", "8-bit"])
def test_reason_never_fails_a_hold(host, worker, reason):
    for number, handle in enumerate((host.node, worker)):
        held = handle.quarantine.hold(envelope(), MESSAGE + b"%d" % number, reason=reason)
        assert handle.quarantine.describe(held).why.startswith("score ")


@pytest.mark.parametrize(
    ("value", "text"), [(None, ""), (ipaddress.ip_address("192.0.2.7"), "192.0.2.7"), (b"192.0.2.7", "192.0.2.7")]
)
def test_value_that_is_only_for_people_never_fails_a_hold(host, worker, value, text):
    for number, handle in enumerate((host.node, worker)):
        held = handle.quarantine.hold(envelope(), MESSAGE + b"%d" % number, reason=value, client=value)
        assert handle.quarantine.describe(held).why == text
    host.node.maillog.flush()
    assert {each.client for each in host.node.maillog.read() if each.action == "Held"} == {text}


def test_error_after_the_commit_does_not_say_that_nothing_was_held(host, worker, monkeypatch):
    def fail(message_id):
        raise StorageFull("the disk is full")

    monkeypatch.setattr(host.keeper.unacknowledged, "acknowledge", fail)
    for number, handle in enumerate((host.node, worker)):
        with pytest.raises(OutcomeUnknown, match="the disk is full"):
            handle.quarantine.hold(envelope(), MESSAGE + b"%d" % number)
    assert len(host.listed()) == 2


@pytest.mark.parametrize("message", [MESSAGE, LARGE], ids=["small", "large"])
def test_refused_retry_does_not_say_that_nothing_was_held(host, worker, tmp_path, monkeypatch, message):
    is_held = threading.Event()

    def refuse(*_):
        raise StorageFull("the disk is full")

    def lose_the_answer(*_):
        monkeypatch.setattr(MessageStore, "put", refuse)
        is_held.set()
        eventually(lambda: not (tmp_path / "workers.sock").exists(), what="the node closes its socket")

    monkeypatch.setattr(host.keeper.unacknowledged, "acknowledge", lose_the_answer)
    with ThreadPoolExecutor(1) as pool:
        holding = pool.submit(worker.quarantine.hold, envelope(), message)
        assert is_held.wait(PATIENCE_SECONDS)
        host.start(workers=tmp_path / "workers.sock")
        with pytest.raises(OutcomeUnknown, match="the disk is full"):
            holding.result(PATIENCE_SECONDS)
    assert len(host.listed()) == 1


def test_full_quarantine_refuses_the_message(host, worker):
    host.keeper.store.limit = 10
    for message in (MESSAGE, LARGE):
        with pytest.raises(Refusal, match="no room"):
            worker.quarantine.hold(envelope(), message)


def test_node_that_stores_no_messages_rejects_hold(host, worker):
    host.node.quarantine.attach(b"k" * 32, lambda reference: io.BytesIO(MESSAGE), lambda *_: "250 taken")
    with Cluster(1) as cluster:
        for handle in (host.node, worker, cluster[0], cluster.worker(0)):
            for message in (MESSAGE, LARGE):
                with pytest.raises(Refusal, match="does not store messages"):
                    handle.quarantine.hold(envelope(), message)


def test_abandoned_uploads_give_up_their_room(host, worker, monkeypatch):
    for number in range(incoming.QUARANTINE_INCOMING_MESSAGES):
        worker.call("quarantine.upload", name=b"%d" % number, offset=0, part=b"x")
    with pytest.raises(Unavailable, match="too many messages"):
        worker.quarantine.hold(envelope(), LARGE)
    monkeypatch.setattr(uploads, "UPLOAD_IDLE_SECONDS", 3_600.0)
    for upload in host.keeper.uploads._uploads.values():
        upload.last_used -= 3_601
    assert host.listed() == []
    message_id = worker.quarantine.hold(envelope(), LARGE)
    assert host.listed() == [message_id]


def test_client_in_the_mail_log_is_the_caller_s_and_never_from_the_header(host, worker):
    forged = f"Received: from {HELO} (localhost [127.0.0.1])\r\n".encode() + MESSAGE
    host.node.quarantine.hold(envelope(), forged)
    worker.quarantine.hold(envelope(), forged + b"2", client="192.0.2.99")
    host.node.maillog.flush()
    logged = {(each.client, each.client_name, each.helo) for each in host.node.maillog.read() if each.action == "Held"}
    assert logged == {("", "", ""), ("192.0.2.99", "", "")}
    assert host.keeper.alarms() == {}


@pytest.mark.parametrize(("envid", "is_sent"), [("a+2B0A", True), ("a+0Ab", False), ("a+FF", False)])
def test_release_omits_an_envelope_id_that_postfix_would_refuse(host, envid, is_sent):
    held = Envelope("a@example.net", envid=envid)
    held.rcpt("ann@example.org")
    host.node.quarantine.release(host.node.quarantine.hold(held, MESSAGE), 1)
    assert (b"ENVID=" in b" ".join(host.server.taken[0].commands)) == is_sent
