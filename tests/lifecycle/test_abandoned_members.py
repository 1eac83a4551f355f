"""Removal and recovery protect data that only one member has, and detect an abandoned member that still runs."""

import json
import os
import random
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, Rejected, Unavailable, backup
from raftcluster.errors import TryAgain
from raftcluster.mail.quarantine.copies import census
from raftcluster.mail.quarantine.copies.copies import Copies
from raftcluster.mail.quarantine.copies.second_copy import SecondCopy
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust import recovery_statement
from raftcluster.membership.trust.recovery_statement import RecoveryInquiry
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.quarantine_nodes import HOLDING, file_of, hold, message

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def stop_copying(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let no message arrive from another host, as on a very slow line."""

    def download(
        copies: Copies, peer: str, contents: object, on_failure: Callable[[Unavailable], None]
    ) -> list[tuple[str, bytes]]:
        on_failure(Unavailable("the line is too slow", subject=peer))
        return []

    monkeypatch.setattr(Copies, "_download", download)
    monkeypatch.setattr(SecondCopy, "make", lambda *_: None)


@pytest.mark.nightly
def test_member_removal_reports_how_many_messages_would_be_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(os.environ.get("SEED", "1"))
    stop_copying(monkeypatch)
    monkeypatch.setattr(census, "_PAGE_FILE_BYTES", 1_000)
    with Cluster(tmp_path, 3, **HOLDING) as cluster:
        nodes = list(cluster.nodes.values())
        only = {node.name: 1 for node in nodes}
        for node in nodes:
            hold(node, message("not copied"))
        for _ in range(30):
            content = message("drawn")
            message_id = hold(draw.choice(nodes), content)
            files = {node: draw.choice([content, content[::-1], b""]) for node in nodes}
            for node, stored in files.items():
                file_of(node, message_id).unlink(missing_ok=True)
                if stored:
                    file_of(node, message_id).write_bytes(stored)
            intact = [node.name for node, stored in files.items() if stored == content]
            if len(intact) == 1:
                only[intact[0]] += 1
        for name, number in only.items():
            with pytest.raises(TryAgain) as caught:
                nodes[0].members.remove(name, wait_s=0)
            assert caught.value.message == f"held messages that would be lost with {name}: {number}"
        with pytest.raises(TryAgain, match="--force accepts the loss"):
            nodes[0].members.replace("mx2", "mx3", wait_s=0)

        cluster.stop(2)
        cluster.leader()
        nodes[0].members.remove("mx2")
        eventually(cluster.settled)
        nodes[0].members.remove("mx1", force=True)
        assert [each.name for each in nodes[0].members.list()] == ["mx0"]


def test_member_removal_waits_until_its_quarantined_mail_is_replicated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(census, "READING_SECONDS", 0)
    with Cluster(tmp_path, 2, **HOLDING) as cluster:
        staying, leaving = cluster.nodes[0], cluster.nodes[1]
        content = message("only there")
        with monkeypatch.context() as slow_line:
            stop_copying(slow_line)
            message_id = hold(leaving, content)
            with pytest.raises(TryAgain, match="lost with mx1: 1"):
                staying.members.remove("mx1", wait_s=0)
        staying.members.remove("mx1", wait_s=60)
        assert file_of(staying, message_id).read_bytes() == content


def test_recovery_is_refused_while_a_member_with_newer_data_is_reachable(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, observers=1) as cluster:
        assert cluster.nodes[0].give_up_vote()
        cluster.stop(0)
        cluster.nodes[2].config.set("late", 1)
        cluster.stop(1)
        loss = "committed log entries that would be lost with mx2: "
        assert loss in backup.preview(cluster.path(0)).possible_loss
        with pytest.raises(TryAgain, match=f"{loss}.*stop mx2 and run raftcluster recover there"):
            backup.recover(cluster.path(0), confirm="test")
        assert backup.preview(cluster.path(1)).possible_loss == ""
        assert loss in backup.recover(cluster.path(0), confirm="test", force=True).possible_loss


def test_quarantined_mail_is_recovered_when_the_host_storing_it_rejoins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(tmp_path, 2, **HOLDING) as cluster:
        with monkeypatch.context() as slow_line:
            stop_copying(slow_line)
            there = [hold(cluster.nodes[1], message("there")) for _ in range(2)]
            hold(cluster.nodes[0], message("here"))
            cluster.stop(0)
            cluster.stop(1)
        loss = "held messages that are lost unless a host that has them rejoins with its data directory: 2"
        assert backup.preview(cluster.path(0)).possible_loss == loss
        assert loss in run(cluster.path(0), "recover", "--confirm", "test").stderr
        recovered = cluster.start(0)
        cluster.start(1, ready_seconds=0)
        rejoin_cluster_of(cluster, 1, recovered)
        eventually(lambda: all(file_of(recovered, each).exists() for each in there))


def test_recovering_the_cluster_from_a_second_node_requires_force(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(0)
        cluster.stop(1)
        backup.recover(cluster.path(0), confirm="test")
        cluster.start(0)
        with pytest.raises(Rejected, match="mx0 was already recovered"):
            backup.recover(cluster.path(1), confirm="test")
        assert backup.recover(cluster.path(1), confirm="test", force=True).removed == ["mx0"]


@pytest.fixture
def split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """mx0 stopped first and was recovered. mx1, which had continued alone and held a message, is running again."""
    monkeypatch.setattr("raftcluster.node.membership.RecoveryInquiry", partial(RecoveryInquiry, look_s=0.1))
    monkeypatch.setattr("raftcluster.membership.trust.recovery_statement.RETRY_INTERVAL", 0.5)
    with Cluster(tmp_path, 2, **HOLDING) as cluster:
        assert cluster.nodes[0].give_up_vote()
        cluster.stop(0)
        hold(cluster.nodes[1], message("late"))
        cluster.stop(1)
        assert "do not start mx1 until then" in run(cluster.path(0), "recover", "--confirm", "test").stdout
        cluster.start(0)
        returned = cluster.start(1)
        eventually(lambda: "recovered" in returned.status()["alarms"])
        yield cluster


def rejoin_cluster_of(cluster: Cluster, number: int, to: Node) -> Node:
    cluster.stop(number)
    raftcluster.rejoin(cluster.path(number), address=to._mesh.address, token=to.members.invite(f"mx{number}"))
    return cluster.start(number)


def test_node_from_the_old_cluster_rejects_writes_after_a_recovery(split: Cluster) -> None:
    recovered, returned = split.nodes[0], split.nodes[1]
    with pytest.raises(Unavailable, match="accepts no changes, because mx0 was recovered"):
        returned.config.set("split", 1)
    assert returned.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org").degraded
    assert "mx1 still runs the cluster" in eventually(lambda: recovered.status()["alarms"].get("other-cluster"))

    moved = rejoin_cluster_of(split, 1, recovered)
    moved.config.set("whole", 1)
    (aside,) = eventually(lambda: list(split.path(1).glob("quarantine-former/*.eml")))
    assert aside.with_suffix(".envelope").read_text() == "MAIL FROM:<a@example.net>\nRCPT TO:<b@example.org>\n"
    eventually(lambda: "other-cluster" not in recovered.status()["alarms"])


@pytest.mark.nightly
def test_voter_left_out_of_a_recovery_stays_read_only_after_a_restart(split: Cluster) -> None:
    assert "members remove" not in split.nodes[1].status()["alarms"]["recovered"]
    first_recovery = split.nodes[0]._metadata["recovered_from"]["decided_at"]
    (held,) = (split.path(1) / "quarantine").iterdir()
    split.stop(0)
    split.stop(1)
    with pytest.raises(Unavailable, match="accepts no changes"):
        hold(split.start(1), message("refused"))

    split.stop(1)
    eventually(lambda: int(time.time()) > first_recovery)  # The times of recoveries are whole seconds.
    backup.recover(split.path(1), confirm="test")
    kept = split.start(1)
    earlier = split.start(0)
    eventually(lambda: "mx1 was recovered after mx0" in earlier.status()["alarms"].get("other-cluster", ""))
    with pytest.raises(Unavailable, match="accepts no changes, because mx1 was recovered"):
        earlier.config.set("split", 1)
    eventually(lambda: raftcluster.NodeHealth.from_status(earlier.status()).level == "critical")
    assert "yielding" not in kept.status()["alarms"]
    assert "ssh mx1 raftcluster invite mx0" in eventually(lambda: earlier.status()["next_step"])["command"]
    assert "mx0 should be a member" in eventually(lambda: kept.status()["alarms"].get("other-cluster"))
    assert rejoin_cluster_of(split, 0, kept).quarantine.headers(held.name) == [("Subject", "late")]

    # The name now means the new member, also when its removal is repeated.
    for _ in range(2):
        kept.members.remove("mx0", force=True)
    recovery = json.loads((split.path(1) / "node.json").read_text())["recovered_from"]
    assert "mx0" in recovery[recovery_statement.GIVEN_UP]
    assert recovery_statement.FORGOTTEN not in recovery


@pytest.mark.parametrize("is_recovered", [True, False], ids=["recovered later", "runs the original"])
def test_removed_host_cannot_block_writes_to_a_recovered_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_recovered: bool
) -> None:
    monkeypatch.setattr("raftcluster.node.membership.RecoveryInquiry", partial(RecoveryInquiry, look_s=0.1))
    monkeypatch.setattr(recovery_statement, "RETRY_INTERVAL", 0.5)
    monkeypatch.setattr(recovery_statement, "GIVE_WAY_DELAY", 0)
    monkeypatch.setattr(RecoveryInquiry, "_ask", lambda *_: "")  # The stolen host does not yield by itself.
    with Cluster(tmp_path, 2) as cluster:
        stolen_id = cluster.nodes[1].id
        assert cluster.nodes[0].give_up_vote()
        cluster.stop(0)
        cluster.stop(1)
        backup.recover(cluster.path(0), confirm="test")
        if is_recovered:
            first_recovery = int(time.time())
            eventually(lambda: int(time.time()) > first_recovery)
            backup.recover(cluster.path(1), confirm="test")
        cluster.start(1)

        with raftcluster.Service(cluster.path(0), policy=None, nameservers="none") as service:
            survivor = service.node
            eventually(lambda: f"members remove {stolen_id}" in survivor.status()["alarms"].get("other-cluster", ""))
            with pytest.raises(Rejected, match="mx2"):
                survivor.members.remove("mx2")
            with pytest.raises(Unavailable, match="accepts no changes"):
                survivor.config.set("a", 1)

            for name in (stolen_id, "mx1"):
                assert "this node now ignores it" in run(cluster.path(0), "members", "remove", name).stdout
                survivor.config.set("a", name)
            eventually(lambda: "other-cluster" not in survivor.status()["alarms"])

        # After a restart, neither the inquiry nor the firewall has the address, and old members must still yield.
        survivor = cluster.start(0)
        assert (
            recovery_statement.given_up_members(
                survivor._metadata, survivor.query("cluster", ClusterView.read, consistency="local")
            )
            == {}
        )
        assert recovery_statement.public_statement(cluster.path(0), survivor._metadata)["given_up"] is True
