"""A planned stop of one of two real nodes: the other one goes on alone, and the vote comes back."""

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, NodeHealth, Rejected, Service, Unavailable, testing
from raftcluster.errors import TryAgain
from raftcluster.internal import limits
from raftcluster.mail.quarantine.copies import copies
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.membership.reconciliation import decisions
from raftcluster.node import planned_stop
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture
def two(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(limits, "DOWN_SECONDS", 1.0)
    monkeypatch.setattr(limits, "ALARM_HOLD_SECONDS", 0.2)
    with Cluster(tmp_path, 2) as cluster:
        yield cluster


def stop(cluster: Cluster, number: int) -> None:
    """Stop a node as `serve` does."""
    assert cluster.nodes[number].give_up_vote()
    cluster.stop(number)


def voters(node: Node) -> int:
    return len(node.status()["voters"])


def test_remaining_host_accepts_writes_while_its_peer_is_stopped(two: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    going = two.leader()
    staying = 1 - going
    name = two.nodes[going].name
    features = two.nodes[going].members.features()
    stop(two, going)
    two.nodes[staying].config.set("first", 1)

    assert not two.nodes[staying].give_up_vote()
    two.stop(staying)
    node = two.start(staying)
    node.config.set("second", 2)
    monkeypatch.setattr(decisions, "ISOLATED_ALARM_DELAY", 0.001)
    eventually(lambda: {"one-copy", "member-down"} <= node.status()["alarms"].keys())
    assert "alone" not in node.status()["alarms"]
    health = NodeHealth.from_status(node.status())
    assert health.level == "warning"
    assert f"{name} has given up its vote for a stop, so {node.name} has the only copy" in health.summary

    back = two.start(going)
    assert voters(back) == 2
    assert back.config.get("second") == 2
    eventually(lambda: "one-copy" not in node.status()["alarms"])
    assert node.members.features() == features


def test_one_of_two_hosts_remains_a_voter_when_both_stop_at_once(two: Cluster) -> None:
    two.nodes[0].config.set("kept", 1)
    with ThreadPoolExecutor(2) as threads:
        given_up = list(threads.map(Node.give_up_vote, [two.nodes[0], two.nodes[1]]))
    assert sorted(given_up) == [False, True]
    away = given_up.index(True)
    partner = two.nodes[1 - away].name
    two.stop(0)
    two.stop(1)

    node = two.start(away, ready_seconds=0)
    with pytest.raises(Unavailable, match=f"gave up its vote when it stopped, and is waiting for {partner}"):
        node.wait_ready(0.1)
    alarm = eventually(lambda: node.status()["alarms"].get("no-quorum"))
    assert f"{partner} is down or unreachable. {node.name} gave up its vote when it stopped" in alarm
    with pytest.raises(Unavailable, match="if the problem persists, there is no quorum"):
        node.config.set("refused", 1, deadline=0.3)

    two.start(1 - away)
    eventually(lambda: voters(node) == 2)
    assert node.config.get("kept", consistency="linearizable") == 1


def test_administrative_changes_are_blocked_while_a_host_is_stopped(
    two: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = two.nodes[0]
    away = two.nodes[1].name
    stop(two, 1)
    with pytest.raises(TryAgain, match=f"{away} has given up its vote for a stop, and the removal") as refused:
        node.members.remove(node.name)
    assert f"members remove {away}" in refused.value.remedy

    before = node.members.get(away).generation
    with monkeypatch.context() as patch:
        patch.setattr(decisions, "renewal_reason", lambda view, local: "due" * (view.active.number == before))
        eventually(lambda: "one-copy" in node.status()["alarms"])
        assert node.certs.show().pending is None
        two.start(1)
        eventually(lambda: node.members.get(away).generation > before)
    eventually(two.settled)


def test_role_changes_are_rejected_while_a_host_is_stopped() -> None:
    with testing.Cluster(2, observers=1) as cluster:
        staying = cluster[0]
        away = cluster[1].name
        observer = cluster[2].name
        assert cluster[1].give_up_vote()
        cluster.stop(1)
        refusal = f"{away} has given up its vote for a stop, and a change of role needs both hosts"
        with pytest.raises(TryAgain, match=refusal):
            staying.members.set_role(observer, "voter")
        with pytest.raises(TryAgain, match=refusal):
            staying.members.set_role(away, "observer")
        assert staying.members.get(observer).role == "observer"

        cluster.start(1)
        eventually(lambda: voters(staying) == 2)
        assert staying.members.set_role(observer, "voter").role == "voter"


def test_observer_raises_an_alarm_when_only_one_voter_remains(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DOWN_SECONDS", 1.0)
    monkeypatch.setattr(limits, "ALARM_HOLD_SECONDS", 0.2)
    with Cluster(tmp_path, 2, observers=1) as cluster:
        staying = cluster.nodes[0]
        away = cluster.nodes[1].name
        observer = cluster.nodes[2]
        name = staying._metadata["cluster"]
        stop(cluster, 1)
        monkeypatch.setattr(decisions, "ISOLATED_ALARM_DELAY", 0.001)
        eventually(lambda: {"one-copy", "member-down"} <= observer.status()["alarms"].keys())
        assert f"so {staying.name} has the only copy" in observer.status()["alarms"]["one-copy"]
        eventually(lambda: "alone" not in observer.status()["alarms"], what="the observer is in touch")
    recovered = run(staying._directory.path, "recover", "--confirm", name)
    assert f"raftcluster invite {away}, then" in recovered.stdout
    assert f"raftcluster invite {observer.name} --observer, then" in recovered.stdout


@pytest.mark.parametrize("survivor", [0, 1], ids=["the only voter", "the host without a vote"])
def test_two_node_cluster_can_be_recovered_after_losing_either_disk(two: Cluster, survivor: int) -> None:
    paths = [two.nodes[number]._directory.path for number in (0, 1)]
    cluster = two.nodes[0]._metadata["cluster"]
    only_voter = two.nodes[0].name
    two.nodes[0].config.set("early", 1)
    stop(two, 1)
    two.nodes[0].config.set("late", 2)
    with pytest.raises(Rejected, match="with this node they are a majority"):
        raftcluster.backup.recover(paths[1], confirm=cluster)
    two.stop(0)
    shutil.rmtree(paths[1 - survivor])

    warning = f"held mail are only on {only_voter}, and a recovery here loses them"
    assert (warning in raftcluster.backup.preview(paths[survivor]).possible_loss) is (survivor == 1)
    assert (warning in run(paths[survivor], "recover", "--confirm", cluster).stderr) is (survivor == 1)
    node = two.start(survivor)
    assert node.config.get("early") == 1
    assert ("late" in node.config.keys("")) is (survivor == 0)
    node.config.set("after", 3)


def test_graceful_shutdown_stops_waiting_if_the_peer_does_not_take_over(
    two: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(planned_stop, "GIVE_UP_SECONDS", 0.3)
    monkeypatch.setattr(planned_stop.PlannedStop, "_lead", lambda self: None)
    assert not two.nodes[1].give_up_vote()
    assert f"is stopping with its vote, because {two.nodes[0].name} has not taken over within 0.3 s" in caplog.text


def test_quarantined_mail_is_copied_to_a_peer_on_shutdown(two: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "_GATHER_SECONDS", 0.5)  # Without the hand-over, the copy would come too late.
    path = two.nodes[1]._directory.path
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    two.stop(0)
    two.stop(1)
    with SmtpServer() as postfix:
        lmtp = ("127.0.0.1", 0)
        node = two.start(0, ready_seconds=0, quarantine=lmtp, release=("127.0.0.1", postfix.port))
        service = Service(path, policy=None, nameservers="none", quarantine=lmtp, give_up_vote=True, ready_seconds=30)
        with service:
            assert service.node._mail.quarantine.held_mail is not None
            first = service.node._mail.quarantine.held_mail.hold(envelope, b"Subject: first\r\n\r\nbody\r\n")
        assert node._mail.quarantine.held_mail is not None
        assert first in node._mail.quarantine.held_mail.store
        second = node._mail.quarantine.held_mail.hold(envelope, b"Subject: second\r\n\r\nbody\r\n")
        for message_id in (first, second):
            node.quarantine.release(message_id, 1)
        assert len(postfix.taken) == 2
