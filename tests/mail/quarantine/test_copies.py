"""Held messages are copied to every host with a quarantine, and deleted there when their record is removed."""

from __future__ import annotations

import hashlib
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, NodeHealth, Unavailable
from raftcluster.internal import limits
from raftcluster.mail.quarantine import limits as quarantine_limits
from raftcluster.mail.quarantine.copies import copies, only_copies, records, sweeper
from raftcluster.mail.quarantine.copies.copies import STREAM
from raftcluster.mail.quarantine.copies.only_copies import OnlyCopies
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.rules import Tampered
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.server.web.readiness import unready_reason
from tests.support.clusters import Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

OPTION: dict[str, Any] = {"quarantine": ("127.0.0.1", 0)}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(copies, "QUARANTINE_RETRY_SECONDS", 0.25)
    monkeypatch.setattr(only_copies, "QUARANTINE_SEARCH_SECONDS", 0.25)
    monkeypatch.setattr(copies, "_ROWS", 3)
    monkeypatch.setattr(records, "_IDS", 3)
    monkeypatch.setattr(records, "_LIKELY_IDS", 2)
    with Cluster(tmp_path, 3, **OPTION) as three:
        yield three


def store(node: Node) -> MessageStore:
    assert node._mail.quarantine.held_mail is not None
    return node._mail.quarantine.held_mail.store


def envelope() -> Envelope:
    made = Envelope("a@example.net")
    made.rcpt("b@example.org")
    return made


def hold(node: Node, subject: str, body: bytes = b"") -> str:
    assert node._mail.quarantine.held_mail is not None
    return node._mail.quarantine.held_mail.hold(envelope(), f"Subject: {subject}\r\n\r\n".encode() + body + b"\r\n")


def files(node: Node) -> list[str]:
    return sorted(os.listdir(store(node).folder))


def wait_for_copies(cluster: Cluster, *ids: str) -> None:
    what = "all have these messages"
    eventually(lambda: all(files(node) == sorted(ids) for node in cluster), what=what)  # This is far cheaper to poll.
    eventually(lambda: all(store(node).ids() == sorted(ids) for node in cluster), what=what)


def copies_alarm(node: Node) -> str:
    return str(node.status()["alarms"].get("quarantine-copies", ""))


def wait_until_ready(*nodes: Node) -> None:
    eventually(lambda: not any(unready_reason(node.status()) for node in nodes), what="the hosts are ready")


def fail_transfers(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Make every transfer of a message fail. The returned list grows with each attempt."""
    attempts: list[int] = []

    def fail(stream: object, size: int, on_chunk: object = None) -> None:
        attempts.append(size)
        raise Unavailable("the line is bad")

    monkeypatch.setattr(copies, "_receive", fail)
    return attempts


@pytest.mark.nightly
def test_quarantined_mail_is_replicated_to_every_member(cluster: Cluster) -> None:
    first = hold(cluster[0], "large", os.urandom(limits.FRAME_BYTES))
    wait_for_copies(cluster, first)
    cluster.stop(2)
    ids = [first, *(hold(cluster[0], f"mail {number}") for number in range(7))]
    wait_for_copies(cluster, *ids)
    cluster.stop(0)
    cluster.start(2)
    wait_for_copies(cluster, *ids)
    for message_id in ids:
        assert (cluster.path(2) / "quarantine" / message_id).read_bytes() == (
            cluster.path(0) / "quarantine" / message_id
        ).read_bytes()

    cluster.start(0)
    cluster.stop(2)
    raftcluster.rejoin(cluster.path(2))
    assert sorted(os.listdir(cluster.path(2) / "quarantine")) == sorted(ids)


def test_missing_or_corrupt_file_is_repaired_only_from_an_intact_copy(cluster: Cluster) -> None:
    message_id = hold(cluster[0], "genuine")
    wait_for_copies(cluster, message_id)
    files = [store(node).folder / message_id for node in cluster]
    genuine = files[0].read_bytes()
    for intact in (1, 2):
        for number, file in enumerate(files):
            file.write_bytes(genuine if number == intact else genuine.replace(b"genuine", b"damaged"))
        assert cluster[0].quarantine.headers(message_id) == [("Subject", "genuine")]
        assert files[0].read_bytes() == genuine

    for file in files:
        file.write_bytes(genuine[:-1])
    with pytest.raises(Tampered):
        cluster[0].quarantine.release(message_id, 1)
    files[0].unlink()
    with pytest.raises(Unavailable, match="the message is lost"):
        cluster[0].quarantine.release(message_id, 1)
    assert not files[0].exists()
    assert cluster[0].quarantine.show(message_id).recipients[0].claims == 0

    files[2].write_bytes(genuine)
    assert cluster[0].quarantine.headers(message_id) == [("Subject", "genuine")]


def test_member_with_a_full_quarantine_reads_messages_from_a_peer(cluster: Cluster) -> None:
    cluster.stop(1)
    cluster.start(1, quarantine=None)
    cluster.stop(2)
    small = cluster.start(2, quarantine_size=1_000)
    assert small._mail.quarantine.held_mail is not None
    message_id = hold(cluster[0], "large", b"x" * 2_000)
    eventually(lambda: "not copied" in small.status()["alarms"].get("quarantine-full", ""), what="the alarm")
    assert small.quarantine.headers(message_id) == [("Subject", "large")]
    assert store(small).ids() == []
    assert cluster[1]._mesh.refusals.get("kind", 0) == 0

    with closing(small._mesh.open_stream(cluster[0].id, STREAM)) as stream:
        stream.send([["../node.json", 100], "nonsense", ["0" * 32, 100], [message_id, 7]])
        assert [stream.receive() for _ in range(5)] == [b"", b"", b"", b"Subject", b""]


@pytest.mark.parametrize("cause", ["failure", "loss"])
def test_unreplicated_or_lost_message_raises_an_alarm(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    def alarm() -> str:
        return copies_alarm(cluster[1])

    monkeypatch.setattr(quarantine_limits, "QUARANTINE_COPY_SECONDS", 0.0)
    with monkeypatch.context() as broken:
        fail_transfers(broken)
        message_id = hold(cluster[0], "not copied")
        if cause == "loss":
            (store(cluster[0]).folder / message_id).unlink()
            broken.undo()
            broken.setattr(copies, "QUARANTINE_SURVEY_SECONDS", 0.0)
            cluster.stop(1)
            cluster.start(1)
        assert message_id in eventually(alarm, what="the alarm")
        if cause == "loss":
            cluster[2].quarantine.discard(message_id)
    eventually(lambda: not alarm(), what="the alarm ends")
    assert (message_id in store(cluster[1])) == (cause == "failure")


def test_replicating_a_new_message_does_not_rescan_old_ones(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    digest = hashlib.sha256(b"x").digest()
    ids = [hold(cluster[0], f"mail {number}") for number in range(7)]
    backend_of(cluster[0].quarantine).capture(envelope(), digest, 1, "2f/17", "", 100 * 86_400, None, 30)
    wait_for_copies(cluster, *ids)
    ids.append(hold(cluster[1], "sorted before the foreign record"))
    wait_for_copies(cluster, *ids)
    ids.append(hold(cluster[1], "last but one"))
    wait_for_copies(cluster, *ids)

    wait_until_ready(*cluster)
    asked, contains = set[str](), MessageStore.__contains__
    monkeypatch.setattr(
        MessageStore,
        "__contains__",
        lambda self, message_id: asked.add(message_id) or contains(self, message_id),  # type: ignore[func-returns-value]
    )
    ids.append(hold(cluster[2], "last"))
    wait_for_copies(cluster, *ids)
    assert ids[-1] in asked
    assert not asked & {*ids[:5]}


def capture(node: Node, message_id: str, lifetime: float) -> str:
    """Hold a message as `hold` does, but with this id and lifetime."""
    assert node._mail.quarantine.held_mail is not None
    with node._mail.quarantine.held_mail.copies.capturing(message_id):
        store(node).put(message_id, b"x")
        return backend_of(node.quarantine).capture(
            envelope(), hashlib.sha256(b"x").digest(), 1, message_id, "", lifetime, message_id, 30
        )


def test_hosts_stay_in_sync_as_messages_are_added_and_removed(cluster: Cluster) -> None:
    ids = [capture(cluster[0], f"{number:02}" * 16, 86_400 * number) for number in range(10, 90, 10)]
    wait_for_copies(cluster, *ids)
    cluster[1].quarantine.discard(ids.pop(4))
    ids.append(capture(cluster[1], "45" * 16, 86_400 * 35))  # It is in the middle by its id and by its expiry.
    wait_for_copies(cluster, *ids)
    capture(cluster[2], "35" * 16, 1.0)
    # A slow host may still be writing its copy when the record has expired, and deletes it afterwards.
    left = [(sorted(ids), len(ids))] * 3
    eventually(lambda: [(files(node), store(node).size) for node in cluster] == left, what="only these files are left")

    cluster.stop(2)
    cluster[0].quarantine.discard(ids.pop())
    cluster.start(2)
    wait_for_copies(cluster, *ids)


def test_restarted_node_deletes_messages_discarded_while_it_was_down(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only a survey finds such a file, and the next survey is ten minutes away."""
    discarded = hold(cluster[0], "discarded")
    repeated = hold(cluster[0], "captured again after its discard")
    wait_for_copies(cluster, discarded, repeated)
    cluster.stop(2)
    cluster.start(2, quarantine=None)  # Otherwise it might see the records go while it catches up.
    cluster[2].quarantine.discard(discarded)
    cluster[2].quarantine.discard(repeated)
    cluster.stop(2)
    tomorrow = time.time() + 86_400
    os.utime(cluster.path(2) / "quarantine" / repeated, (tomorrow, tomorrow))

    def time_out(*arguments: object, **named: object) -> None:
        raise Unavailable("no quorum has answered in time")

    surveyed: list[str] = []
    survey = copies.Copies._survey

    def note_survey(self: copies.Copies) -> None:
        survey(self)
        if self._has_counted:
            surveyed.append(self._host.id)

    with monkeypatch.context() as election:
        election.setattr(copies.Copies, "_survey", note_survey)
        election.setattr(sweeper.Sweeper, "_delete", time_out)
        node = cluster.start(2, **OPTION)
        eventually(lambda: node.id in surveyed, what="the last survey of its start")
        assert files(node) == sorted([discarded, repeated])
    eventually(lambda: discarded not in files(node), what="the file is deleted")
    assert files(node) == [repeated]


def test_message_file_is_not_deleted_while_a_duplicate_is_being_received(cluster: Cluster) -> None:
    keeper = cluster[0]._mail.quarantine.held_mail
    assert keeper is not None
    repeated = hold(cluster[0], "repeated")
    failed = hold(cluster[0], "failed")
    other = hold(cluster[0], "other")
    wait_for_copies(cluster, repeated, failed, other)
    with pytest.raises(Unavailable), keeper.copies.capturing(failed):
        raise Unavailable("the capture may yet be committed")
    with keeper.copies.capturing(repeated):
        for message_id in (repeated, failed, other):
            cluster[1].quarantine.discard(message_id)
        eventually(lambda: not files(cluster[1]) and other not in files(cluster[0]), what="the others are deleted")
        assert files(cluster[0]) == sorted([repeated, failed])
    eventually(lambda: files(cluster[0]) == [failed], what="the file goes when the capture has ended")


def test_replication_to_a_full_host_resumes_when_space_is_freed(cluster: Cluster) -> None:
    cluster.stop(2)
    small = cluster.start(2, quarantine_size=1_000)
    first = hold(cluster[0], "first", b"x" * 600)
    wait_for_copies(cluster, first)
    second = hold(cluster[0], "second", b"x" * 600)
    eventually(
        lambda: small._mail.quarantine.held_mail and small._mail.quarantine.held_mail.copies.problem,
        what="the copy is refused",
    )
    cluster[0].quarantine.discard(first)
    wait_for_copies(cluster, second)


def test_host_resumes_copying_when_disk_space_is_freed(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """It used to wait for the next survey, which can be ten minutes away."""
    wait_until_ready(*cluster)
    keeper = cluster[2]._mail.quarantine.held_mail
    assert keeper is not None
    disk_usage = shutil.disk_usage

    def usage(folder: Path) -> Any:
        return disk_usage(folder)._replace(free=0) if folder == keeper.store.folder else disk_usage(folder)

    with monkeypatch.context() as full:
        full.setattr(shutil, "disk_usage", usage)
        message_id = hold(cluster[0], "while it is full")
        eventually(lambda: keeper.copies.problem, what="the copy is refused")
    wait_for_copies(cluster, message_id)


def test_orphan_file_is_deleted_only_after_a_grace_period(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = hold(cluster[0], "kept")
    unrecorded = "a" * 32  # A `restore` leaves such files.
    wait_for_copies(cluster, kept)
    for node in cluster:
        store(node).put(unrecorded, b"later than the backup")
        os.utime(store(node).folder / unrecorded, (0, 0))
    surveys, survey = list[str](), copies.Copies._survey

    def counted(self: copies.Copies) -> None:
        survey(self)
        surveys.append(self._host.id)

    def wait_for_surveys(node: Node) -> None:
        surveys.clear()
        eventually(lambda: surveys.count(node.id) >= 2, what="a whole survey")

    monkeypatch.setattr(copies.Copies, "_survey", counted)
    monkeypatch.setattr(copies, "QUARANTINE_SURVEY_SECONDS", 0.0)
    cluster.stop(2)
    node = cluster.start(2)
    wait_for_surveys(node)
    assert unrecorded in store(node), "the hour has not passed"

    cluster.stop(0)
    cluster.stop(1)
    monkeypatch.setattr(sweeper, "QUARANTINE_ORPHAN_SECONDS", 0.0)
    wait_for_surveys(node)
    assert unrecorded in store(node), "there is no quorum"

    cluster.start(0)
    wait_for_copies(cluster, kept)


def test_restarted_host_is_not_ready_without_a_quorum(cluster: Cluster) -> None:
    for number in range(3):
        cluster.stop(number)
    node = cluster.start(0, ready_seconds=0)
    assert node._mail.quarantine.held_mail is not None
    eventually(
        lambda: node._mail.quarantine.held_mail and node._mail.quarantine.held_mail.copies._next_survey,
        what="a survey without a quorum",
    )
    assert node._mail.quarantine.held_mail.unready_reason() == "the held messages are not counted yet"
    assert node.status()["quarantine"]["to_fetch"] is None
    cluster.start(1)
    wait_until_ready(node)
    assert node.status()["quarantine"]["to_fetch"] == 0


def test_hosts_stay_ready_while_a_new_message_is_replicated(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    wait_until_ready(*cluster)
    keepers = [node._mail.quarantine.held_mail for node in cluster if node._mail.quarantine.held_mail]

    def stay_ready() -> bool:
        assert [each.unready_reason() for each in keepers] == [None, None, None]
        return True

    with monkeypatch.context() as broken:
        attempts = fail_transfers(broken)
        message_id = hold(cluster[0], "on its way")
        eventually(lambda: stay_ready() and len(attempts) > 20, what="the others have asked for it")
    eventually(lambda: stay_ready() and all(message_id in store(node) for node in cluster), what="the copies")
    assert [copies_alarm(node) for node in cluster] == ["", "", ""]


def test_host_becomes_unready_when_message_replication_falls_behind(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until_ready(*cluster)
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_COPY_SECONDS", 0.3)
    with monkeypatch.context() as broken:
        fail_transfers(broken)
        message_id = hold(cluster[0], "late")
        eventually(
            lambda: unready_reason(cluster[1].status()) == "held messages left to fetch: 1", what="it is not ready"
        )
    wait_until_ready(*cluster)
    assert message_id in store(cluster[1])


@pytest.mark.nightly
def test_alarm_says_that_a_removed_host_has_the_only_copy(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backend_of(cluster[2].quarantine), "new_id", lambda: "0" * 32)  # A new one would get time.
    message_id = hold(cluster[2], "only there")
    wait_for_copies(cluster, message_id)
    for number in range(3):
        cluster.stop(number)
    for number in range(2):
        shutil.rmtree(cluster.path(number) / "quarantine")
        cluster.start(number, ready_seconds=0)
    eventually(lambda: copies_alarm(cluster[0]) and cluster[0].status()["leader"], 20)
    cluster[0].members.remove("mx2")
    eventually(lambda: "keep its data even if it was removed" in copies_alarm(cluster[0]), 20)
    assert cluster[0].status()["quarantine"]["missing"] == 1


def test_lost_message_raises_an_alarm_without_affecting_readiness(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backend_of(cluster[0].quarantine), "new_id", lambda: "0" * 32)  # An id of the year 1970.
    message_id = hold(cluster[0], "lost")
    wait_for_copies(cluster, message_id)
    for number in range(3):
        cluster.stop(number)
        shutil.rmtree(cluster.path(number) / "quarantine")
    for number in range(3):
        cluster.start(number, ready_seconds=0)
    wait_until_ready(*cluster)
    for node in cluster:
        assert f"held messages on no member: 1, such as {message_id}" in copies_alarm(node)
        assert node.status()["quarantine"]["missing"] == 1
    cluster[0].quarantine.discard(message_id)
    eventually(lambda: not any(map(copies_alarm, cluster)), what="the alarm ends")


@pytest.mark.parametrize("is_older", [False, True])
def test_new_node_is_not_ready_until_it_has_fetched_existing_mail(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_older: bool
) -> None:
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_COPY_SECONDS", 0.0)
    if is_older:
        monkeypatch.setattr(backend_of(cluster[0].quarantine), "new_id", lambda: "0" * 32)
    with monkeypatch.context() as broken:
        fail_transfers(broken)
        message_id = hold(cluster[0], "on one disk")
        cluster.stop(0)
    cluster.stop(1)
    node = cluster.start(1)
    assert node._mail.quarantine.held_mail is not None
    if is_older:
        eventually(
            lambda: (
                node._mail.quarantine.held_mail
                and node._mail.quarantine.held_mail.copies._has_counted
                and not node._mail.quarantine.held_mail.copies._wanted
            )
        )
        assert node._mail.quarantine.held_mail.unready_reason() == "held messages left to fetch: 1"
    else:
        wait_until_ready(node, cluster[2])
        assert f"held messages on no linked member: 1, such as {message_id}" in copies_alarm(node)
    cluster.start(0)
    wait_for_copies(cluster, message_id)
    wait_until_ready(*cluster)


def test_host_with_the_only_copy_of_a_message_raises_an_alarm(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def health() -> str:
        return str(NodeHealth.from_status(cluster[2].status()))

    monkeypatch.setattr(quarantine_limits, "QUARANTINE_COPY_SECONDS", 0.2)
    for number in (1, 2):
        cluster.stop(number)
        cluster.start(number, quarantine=None)
    message_id = hold(cluster[0], "on one disk")
    alarm = f"on {cluster[0].name}: held messages on this host only: 1, such as {message_id}"
    eventually(lambda: alarm in health(), what="a member without the quarantine shows the alarm")
    assert cluster[0].status()["quarantine"]["only_here"] == 1
    wait_until_ready(cluster[0])

    cluster.stop(1)
    cluster.start(1)
    eventually(lambda: not copies_alarm(cluster[0]), what="the copy ends the alarm")
    assert message_id in store(cluster[1])

    cluster.stop(1)
    shutil.rmtree(cluster.path(1) / "quarantine")
    cluster.start(1, quarantine_size=1)
    eventually(lambda: "on this host only: 1" in copies_alarm(cluster[0]), what="the lost copy is noticed")
    eventually(
        lambda: unready_reason(cluster[1].status()) == "held messages left to fetch: 1", what="a full host lacks it"
    )
    cluster[0].quarantine.discard(message_id)
    eventually(lambda: not copies_alarm(cluster[0]), what="the discard ends the alarm")
    wait_until_ready(*cluster)


def test_replicas_on_a_peer_are_reconfirmed_after_it_restarts(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    keeper = cluster[0]._mail.quarantine.held_mail
    assert keeper is not None
    cluster.stop(2)
    ids = [hold(cluster[0], f"mail {number}") for number in range(3)]

    def is_confirmed() -> bool:
        answers = keeper._only_copies._held_by.copy()
        return len(answers.get((cluster[1].id, keeper.copies.sources().get(cluster[1].id, "")), ())) == len(ids)

    eventually(is_confirmed, what="the member has said that it has them")
    monkeypatch.setattr(only_copies, "_IDS_PER_REQUEST", 2)
    monkeypatch.setattr(keeper.copies, "held_by", lambda peer, ids: [])
    cluster.stop(1)
    cluster.start(1)
    eventually(is_confirmed, what="its new process has said so, though no question is answered")
    assert cluster[0].status()["quarantine"]["only_here"] == 0


def test_single_node_cluster_raises_no_under_replication_alarm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_COPY_SECONDS", 0.0)
    monkeypatch.setattr(only_copies, "QUARANTINE_SEARCH_SECONDS", 0.05)
    searches: list[None] = []
    search = OnlyCopies._search

    def counted(self: OnlyCopies) -> None:
        searches.append(None)
        search(self)

    with Cluster(tmp_path, 1, **OPTION) as one:
        hold(one[0], "alone")
        monkeypatch.setattr(OnlyCopies, "_search", counted)
        eventually(lambda: len(searches) >= 2, what="a whole search")
        assert copies_alarm(one[0]) == ""
        wait_until_ready(one[0])
