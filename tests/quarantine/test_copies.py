"""Held messages reach every host that has a quarantine, and leave it when their record has gone."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, Unavailable, limits
from raftcluster.machines.quarantine.envelope import Envelope
from raftcluster.machines.quarantine.machine import Tampered
from raftcluster.quarantine import copies
from raftcluster.quarantine.store import MessageStore
from raftcluster.transport.handshake import QUARANTINE
from tests.support.clusters import Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

OPTION: dict[str, Any] = {"quarantine": ("127.0.0.1", 0)}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(limits, "QUARANTINE_RETRY_SECONDS", 0.05)
    monkeypatch.setattr(copies, "_ROWS", 3)
    with Cluster(tmp_path, 3, **OPTION) as three:
        yield three


def store(node: Node) -> MessageStore:
    assert node.keeper is not None
    return node.keeper.store


def envelope() -> Envelope:
    made = Envelope("a@example.net")
    made.rcpt("b@example.org")
    return made


def hold(node: Node, subject: str, body: bytes = b"") -> str:
    assert node.keeper is not None
    return node.keeper.hold(envelope(), f"Subject: {subject}\r\n\r\n".encode() + body + b"\r\n")


def wait_for_copies(cluster: Cluster, *ids: str) -> None:
    eventually(lambda: all(store(node).ids() == sorted(ids) for node in cluster), what="all have these messages")


def test_copies_reach_running_returning_and_rejoined_members_from_any_member(cluster: Cluster) -> None:
    first = hold(cluster[0], "large", os.urandom(limits.FRAME_BYTES))
    wait_for_copies(cluster, first)
    cluster.stop(2)
    ids = [first, *(hold(cluster[0], f"mail {number}") for number in range(7))]
    wait_for_copies(cluster, *ids)
    cluster.stop(0)
    cluster.start(2)
    wait_for_copies(cluster, *ids)
    for ident in ids:
        assert (cluster.path(2) / "quarantine" / ident).read_bytes() == (
            cluster.path(0) / "quarantine" / ident
        ).read_bytes()

    cluster.start(0)
    cluster.stop(2)
    raftcluster.rejoin(cluster.path(2))
    assert sorted(os.listdir(cluster.path(2) / "quarantine")) == sorted(ids)


def test_a_missing_or_damaged_file_is_replaced_by_an_intact_copy_only(cluster: Cluster) -> None:
    ident = hold(cluster[0], "genuine")
    wait_for_copies(cluster, ident)
    files = [store(node).folder / ident for node in cluster]
    genuine = files[0].read_bytes()
    for intact in (1, 2):
        for number, file in enumerate(files):
            file.write_bytes(genuine if number == intact else genuine.replace(b"genuine", b"damaged"))
        assert cluster[0].quarantine.headers(ident) == [("Subject", "genuine")]
        assert files[0].read_bytes() == genuine

    for file in files:
        file.write_bytes(genuine[:-1])
    with pytest.raises(Tampered):
        cluster[0].quarantine.release(ident, 1)
    files[0].unlink()
    with pytest.raises(Unavailable, match="neither on this host nor on a member"):
        cluster[0].quarantine.release(ident, 1)
    assert not files[0].exists()
    assert cluster[0].quarantine.show(ident).recipients[0].claims == 0

    files[2].write_bytes(genuine)
    assert cluster[0].quarantine.headers(ident) == [("Subject", "genuine")]


def test_a_member_without_the_option_is_not_asked_and_a_full_one_still_reads(cluster: Cluster) -> None:
    cluster.stop(1)
    cluster.start(1, quarantine=None)
    cluster.stop(2)
    small = cluster.start(2, quarantine_size=1_000)
    assert small.keeper is not None
    ident = hold(cluster[0], "large", b"x" * 2_000)
    assert "not copied" in eventually(small.keeper.troubles, what="the alarm")["quarantine-full"]
    assert small.quarantine.headers(ident) == [("Subject", "large")]
    assert store(small).ids() == []
    assert cluster[1].mesh.refusals.get("kind", 0) == 0

    with closing(small.mesh.open_stream(cluster[0].id, QUARANTINE)) as stream:
        stream.send([["../node.json", 100], "nonsense", ["0" * 32, 100], [ident, 7]])
        assert [stream.receive() for _ in range(5)] == [b"", b"", b"", b"Subject", b""]


@pytest.mark.parametrize("cause", ["failure", "loss"])
def test_a_message_that_is_on_one_disk_or_on_none_is_an_alarm(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    def alarm() -> str:
        return str(cluster[1].status()["alarms"].get("quarantine-copies", ""))

    def fail(*arguments: object) -> None:
        raise Unavailable("the line is bad")

    monkeypatch.setattr(limits, "QUARANTINE_COPY_SECONDS", 0.0)
    with monkeypatch.context() as broken:
        broken.setattr(copies, "_receive", fail)
        ident = hold(cluster[0], "not copied")
        if cause == "loss":
            (store(cluster[0]).folder / ident).unlink()
            broken.undo()
            broken.setattr(limits, "QUARANTINE_SURVEY_SECONDS", 0.0)
            cluster.stop(1)
            cluster.start(1)
        assert ident in eventually(alarm, what="the alarm")
        if cause == "loss":
            cluster[2].quarantine.discard(ident)
    eventually(lambda: not alarm(), what="the alarm ends")
    assert (ident in store(cluster[1])) == (cause == "failure")


def test_a_round_reads_only_new_records_and_none_of_an_embedding_program(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = hashlib.sha256(b"x").digest()
    ids = [hold(cluster[0], f"mail {number}") for number in range(7)]
    cluster[0].quarantine.capture(envelope(), digest=digest, size=1, reference="2f/17", lifetime=100 * 86_400)
    wait_for_copies(cluster, *ids)
    ids.append(hold(cluster[1], "sorted before the foreign record"))
    wait_for_copies(cluster, *ids)
    ids.append(hold(cluster[1], "last but one"))
    wait_for_copies(cluster, *ids)

    asked, contains = set[str](), MessageStore.__contains__
    monkeypatch.setattr(MessageStore, "__contains__", lambda self, ident: asked.add(ident) or contains(self, ident))  # type: ignore[func-returns-value]
    ids.append(hold(cluster[2], "last"))
    wait_for_copies(cluster, *ids)
    assert ids[-1] in asked and not asked & {*ids[:5]}


def test_a_file_is_deleted_only_after_the_cluster_has_had_no_record_for_a_while(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept, discarded = hold(cluster[0], "kept"), hold(cluster[0], "discarded")
    wait_for_copies(cluster, kept, discarded)
    cluster[1].quarantine.discard(discarded)
    for node in cluster:
        os.utime(store(node).folder / discarded, (0, 0))
    surveys, survey = list[str](), copies.Copies._survey

    def counted(self: copies.Copies) -> None:
        survey(self)
        surveys.append(self._host.id)

    def wait_for_surveys(node: Node) -> None:
        surveys.clear()
        eventually(lambda: surveys.count(node.id) >= 2, what="a whole survey")

    monkeypatch.setattr(copies.Copies, "_survey", counted)
    monkeypatch.setattr(limits, "QUARANTINE_SURVEY_SECONDS", 0.0)
    cluster.stop(2)
    node = cluster.start(2)
    wait_for_surveys(node)
    assert discarded in store(node), "the hour has not passed"

    cluster.stop(0)
    cluster.stop(1)
    monkeypatch.setattr(limits, "QUARANTINE_ORPHAN_SECONDS", 0.0)
    wait_for_surveys(node)
    assert discarded in store(node), "there is no quorum"

    cluster.start(0)
    wait_for_copies(cluster, kept)
