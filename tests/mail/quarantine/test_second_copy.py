"""A message is on a second host before its hold returns, and no member can stop the quarantine."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from raftcluster import Envelope, Node, OutcomeUnknown
from raftcluster.mail.quarantine import extension, limits, store
from raftcluster.mail.quarantine.copies import copies, only_copies, second_copy
from raftcluster.mail.quarantine.held_mail import HeldMail
from raftcluster.mail.quarantine.rules import QuarantineFull
from tests.support.clusters import Cluster
from tests.support.helpers import NEVER_SECONDS, PATIENCE_SECONDS, eventually
from tests.support.quarantine_nodes import HOLDING, file_of, hold, message

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Three hosts that fetch nothing by themselves, so that each copy is the work of a hold."""
    monkeypatch.setattr(copies.Copies, "_fetch", lambda self: None)
    monkeypatch.setattr(only_copies, "QUARANTINE_SEARCH_SECONDS", 0.1)
    monkeypatch.setattr(second_copy, "HEDGE_SECONDS", 0.05)
    monkeypatch.setattr(second_copy, "SILENCE_SECONDS", NEVER_SECONDS)
    with Cluster(tmp_path, 3, **HOLDING) as three:
        wait_for_links(three[0])
        yield three


@pytest.fixture
def hung_disks(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[set[Path]]:
    """The folders of the stores whose writes hang until the test ends."""
    hung: set[Path] = set()
    ended = threading.Event()
    replace_file = store.replace_file

    def write(path: Path, content: bytes) -> None:
        if path.parent in hung:
            ended.wait()
        replace_file(path, content)

    monkeypatch.setattr(store, "replace_file", write)
    yield hung
    ended.set()


def held_mail(node: Node) -> HeldMail:
    assert node._mail.quarantine.held_mail is not None
    return node._mail.quarantine.held_mail


def wait_for_links(node: Node) -> None:
    eventually(lambda: len(held_mail(node).copies.sources()) == 2, what="links to both other hosts")


def has_copy(node: Node, message_id: str, content: bytes) -> bool:
    return message_id in held_mail(node).store and file_of(node, message_id).read_bytes() == content


def test_each_message_is_on_a_second_host_when_its_hold_returns(cluster: Cluster) -> None:
    def is_copied(lines: int) -> bool:
        content = message("copied", lines)
        message_id = hold(cluster[0], content)
        return has_copy(cluster[1], message_id, content) or has_copy(cluster[2], message_id, content)

    with ThreadPoolExecutor(16) as pool:
        assert all(pool.map(is_copied, [20_000, *range(24)]))

    cluster.stop(2)
    cluster.stop(1)
    cluster.start(1)
    eventually(held_mail(cluster[0]).copies.sources, what="a link to the restarted host")
    content = message("after a restart")
    assert has_copy(cluster[1], hold(cluster[0], content), content)


def test_full_or_hung_member_is_passed_over(cluster: Cluster, hung_disks: set[Path]) -> None:
    for faulty, healthy in ((cluster[1], cluster[2]), (cluster[2], cluster[1])):
        faulty_store = held_mail(faulty).store
        faulty_store.limit = 1
        content = message("one is full")
        assert has_copy(healthy, hold(cluster[0], content), content)
        faulty_store.limit = held_mail(healthy).store.limit

    first_choice = held_mail(cluster[0]).second_copy._senders_by_preference()[0].peer
    faulty, healthy = sorted((cluster[1], cluster[2]), key=lambda node: node.id != first_choice)
    hung_disks.add(held_mail(faulty).store.folder)
    for _ in range(12):
        content = message("one hangs")
        assert has_copy(healthy, hold(cluster[0], content), content)


def test_hold_is_not_acknowledged_because_its_own_node_has_ended_the_transfers(
    cluster: Cluster, hung_disks: set[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(only_copies, "HAND_OVER_SECONDS", 0.0)
    hung_disks.update(held_mail(cluster[number]).store.folder for number in (1, 2))
    senders = held_mail(cluster[0]).second_copy._senders_by_preference()
    with ThreadPoolExecutor(1) as pool:
        holding = pool.submit(hold, cluster[0], message("on its way"))
        eventually(lambda: all(each.silence() for each in senders), what="a transfer to both other hosts")
        cluster.stop(0)
        with pytest.raises(OutcomeUnknown):
            holding.result(PATIENCE_SECONDS)


def test_hold_goes_on_if_the_next_node_of_its_host_can_make_the_copies(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in (1, 2):
        held_mail(cluster[number]).store.limit = 1
    storage = held_mail(cluster[0])
    with monkeypatch.context() as patch:
        patch.setattr(type(storage._handover), "is_changing", True)
        storage.second_copy.prepare_to_stop()
    assert cluster[0].quarantine.describe(hold(cluster[0], message("before a restart")))


def test_stopping_host_without_members_finishes_its_holds(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, **HOLDING) as one:
        held_mail(one[0]).second_copy.prepare_to_stop()
        assert one[0].quarantine.describe(hold(one[0], message("the last one")))


def test_hold_goes_on_with_an_alarm_if_no_other_host_takes_the_copy(
    cluster: Cluster, hung_disks: set[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    held_mail(cluster[1]).store.limit = 1
    hung_disks.add(held_mail(cluster[2]).store.folder)
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    content = message("the deadline does not weaken the answer")
    with pytest.raises(OutcomeUnknown):
        cluster[0].quarantine.hold(envelope, content, deadline=0.5)

    monkeypatch.setattr(second_copy, "SILENCE_SECONDS", 0.1)
    monkeypatch.setattr(limits, "QUARANTINE_COPY_SECONDS", 0.0)
    ids = {hold(cluster[0], each) for each in (content, *(message("alone") for _ in range(11)))}
    alarm = f"held messages on this host only: {len(ids)}"
    eventually(lambda: alarm in cluster[0].status()["alarms"].get("quarantine-copies", ""), what="the alarm")


def test_members_get_no_refused_or_damaged_message_and_delete_a_discarded_one(cluster: Cluster) -> None:
    cluster[0].quarantine.configure({"messages": 1})
    message_id = hold(cluster[0], message("kept"))
    with pytest.raises(QuarantineFull):
        hold(cluster[0], message("refused"))
    with closing(cluster[0]._mesh.open_stream(cluster[1].id, second_copy.COPY_STREAM)) as stream:
        for value in (["0" * 32, 100, bytes(32)], b"cut short", b""):
            stream.send(value)
        assert stream.receive() == len(b"cut short")
        assert stream.receive() is False
    cluster[0].quarantine.discard(message_id)
    eventually(lambda: not any(os.listdir(held_mail(cluster[number]).store.folder) for number in (1, 2)))


def test_member_without_confirmations_gets_the_message(
    monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    monkeypatch.setattr(extension, "COPY_STREAM", "unknown to 3.0")
    cluster = request.getfixturevalue("cluster")
    content = message("for 3.0", 20_000)
    message_id = hold(cluster[0], content)
    assert has_copy(cluster[1], message_id, content) or has_copy(cluster[2], message_id, content)
