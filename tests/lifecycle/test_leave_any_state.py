"""A host can go on alone from every state, and the two halves are then never the same cluster."""

import logging
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import BackupDamaged, OutcomeUnknown, Removed, TryAgain, Unavailable
from raftcluster.internal import failpoints
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.storage.directory import DataDirectory, knows_removal
from tests.lifecycle.crash_points import EMPTIED
from tests.support.clusters import SECONDS, Cluster, destroy_without, join_with_retries
from tests.support.commands import run
from tests.support.features import older_version
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]

LMTP = ("127.0.0.1", 0)


def hold(node, subject):
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    return node.quarantine.hold(envelope, b"Subject: %s\r\n\r\ntext\r\n" % subject)


def accepts_changes(node):
    try:
        node.config.set("shop/writer", node.name, deadline=0.3)
    except Unavailable, OutcomeUnknown:
        return False
    return True


@pytest.fixture
def stopped_partner(tmp_path, monkeypatch):
    """Two hosts, of which mx1 was shut down in order."""
    monkeypatch.setattr("raftcluster.membership.trust.generations.TRUST_TIMEOUT_MS", 200)
    monkeypatch.setattr("raftcluster.membership.reconciliation.decisions.TRUST_TIMEOUT_MS", 1_000)
    with Cluster(tmp_path / "hosts", 2) as cluster:
        cluster[0].config.set("shop/color", "green")
        assert cluster[1].give_up_vote()
        cluster.stop(1)
        yield cluster


def test_stopped_partner_is_removed_and_learns_of_it(stopped_partner, tmp_path):
    node = stopped_partner[0]
    earlier_token = str(node.members.invite("mx2"))
    node.members.remove("mx1")
    assert [each.name for each in node.members.list()] == ["mx0"]

    with suppress(Removed), Node.open(stopped_partner.path(1), ready_seconds=0):
        eventually(lambda: knows_removal(stopped_partner.path(1)), what="it learns of its removal")

    address = ("127.0.0.1", stopped_partner.ports[0])
    listen = ("127.0.0.1", *free_ports(1))
    join_with_retries(tmp_path / "mx2", address=address, token=earlier_token, node="mx2", listen=listen)
    with Node.open(tmp_path / "mx2") as successor:
        assert successor.config.get("shop/color") == "green"


@pytest.mark.nightly
def test_stopped_partner_can_rejoin(stopped_partner):
    raftcluster.rejoin(stopped_partner.path(1))
    assert stopped_partner.start(1).config.get("shop/color") == "green"
    eventually(lambda: len(stopped_partner[0].status()["voters"]) == 2)


@pytest.mark.nightly
def test_both_of_two_voters_must_sign_during_an_upgrade(tmp_path):
    with older_version(CONSISTENT_RESULTS), Cluster(tmp_path, 2) as cluster:
        assert cluster[1].give_up_vote()
        cluster.stop(1)
        with pytest.raises(TryAgain, match="needs both hosts") as refused:
            cluster[0].members.remove("mx1")
        assert "members remove" not in refused.value.remedy
        for keep_data in (False, True):
            with pytest.raises(TryAgain, match="to sign the tombstone; down: mx1"):
                cluster[0].destroy("test", every_node=True, keep_data=keep_data)


@pytest.mark.nightly
def test_partner_that_still_has_its_vote_is_not_removed(tmp_path):
    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(1)
        with pytest.raises(TryAgain):
            cluster[0].members.remove("mx1")


@pytest.mark.parametrize("keep_data", [pytest.param(False, marks=pytest.mark.nightly), True])
def test_cluster_ends_beside_a_stopped_partner_which_accepts_the_tombstone(stopped_partner, keep_data, monkeypatch):
    monkeypatch.setattr("raftcluster.membership.teardown.destruction.FAREWELL_TIMEOUT", 0.1)
    node = stopped_partner[0]
    tombstone = stopped_partner.path(0).with_name(f"{stopped_partner.path(0).name}-destroyed")
    tombstone /= f"{node.cluster_id}.tombstone"
    event_id = destroy_without(node, "mx1", keep_data=keep_data)
    eventually(lambda: node.closed, SECONDS, "the node ends")
    assert raftcluster.bury(stopped_partner.path(1), tombstone.read_bytes()) == event_id
    if not keep_data:
        eventually(lambda: not any(stopped_partner.path(number).exists() for number in (0, 1)))
        return
    stopped_partner.stop(0)
    with Node.open(stopped_partner.path(0)) as first, Node.open(stopped_partner.path(1)) as second:
        assert len({node.cluster_id, first.cluster_id, second.cluster_id}) == 3
        assert first.config.get("shop/color") == second.config.get("shop/color") == "green"


@pytest.mark.parametrize(
    ("size", "leaver", "does_rest_work"),
    [
        pytest.param(3, "leader", True, marks=pytest.mark.nightly),
        pytest.param(2, "follower", False, marks=pytest.mark.nightly),
        (2, "away", True),
        (2, "only voter", False),
    ],
)
def test_two_halves_never_accept_changes_as_the_same_cluster(tmp_path, size, leaver, does_rest_work):
    with Cluster(tmp_path, size) as cluster:
        cluster[0].config.set("shop/color", "green")
        former_id = cluster[0].cluster_id
        number = cluster.leader() if leaver == "leader" else 1 - cluster.leader()
        other = (number + 1) % size
        if leaver in ("away", "only voter"):
            assert cluster.nodes[number if leaver == "away" else other].give_up_vote()
        cluster.stop(number)
        raftcluster.destroy_host(cluster.path(number), confirm="test", keep_data=True)

        rest = cluster.nodes[other]
        with Node.open(cluster.path(number)) as alone:
            assert alone.cluster_id != former_id == rest.cluster_id
            assert alone.config.get("shop/color") == "green"
            alone.config.set("shop/color", "red")
            if does_rest_work:
                eventually(lambda: accepts_changes(rest))
            else:
                assert not accepts_changes(rest)
            assert rest.config.get("shop/color") == "green"
            assert "shop/writer" not in alone.config.keys("shop/")
            assert [each.name for each in alone.members.list()] == [alone.name]


@pytest.fixture(scope="module")
def joiners(tmp_path_factory, real_nodes):
    """Two hosts that have joined but never run: one with its data and the id of its held message, and an empty one."""
    folder = tmp_path_factory.mktemp("joiners")
    with_data, empty = ({"node": name, "listen": ("127.0.0.1", *free_ports(1))} for name in ("mx1", "mx2"))
    raftcluster.init(folder / "mx1", cluster="own", **with_data)
    with Node.open(folder / "mx1", quarantine=LMTP) as node:
        node.config.set("shop/color", "own")
        message_id = hold(node, b"Hi")
    for how in ({**with_data, "keep_data": True}, empty):
        with Cluster(folder / f"joined-by-{how['node']}", 1) as cluster:
            token = str(cluster[0].members.invite(how["node"]))
            join_with_retries(folder / how["node"], address=("127.0.0.1", cluster.ports[0]), token=token, **how)
    return folder / "mx1", message_id, folder / "mx2"


def check_has_own_data(path, message_id):
    with Node.open(path, quarantine=LMTP) as node:
        assert node.config.get("shop/color") == "own"
        assert [each.id for each in node.quarantine.list().messages] == [message_id]
        assert (path / "quarantine" / message_id).exists()
        assert [each.name for each in node.members.list()] == ["mx1"]
        node.config.set("shop/color", "red")
        assert node.verify().verdict == "sound"


@pytest.fixture
def no_merging(monkeypatch):
    """Keep a joiner from waiting for its cluster when it closes. It cannot merge anything without that cluster."""
    monkeypatch.setattr("raftcluster.node.merger.Merger._step", lambda _: None)


@pytest.mark.usefixtures("no_merging")
@pytest.mark.parametrize("is_running", [False, True])
def test_joiner_without_state_returns_to_its_own_data(joiners, tmp_path, is_running, monkeypatch):
    monkeypatch.setattr("raftcluster.lifecycle.destruction.QUORUM_SECONDS", 0.1)
    template, message_id, _ = joiners
    path = shutil.copytree(template, tmp_path / "data")
    if is_running:
        with Node.open(path, quarantine=LMTP, ready_seconds=0) as node:
            node._membership.destruction.destroy_this_host("test", keep_data=True)
            eventually(lambda: node.closed, SECONDS, "the node leaves")
    event_id = raftcluster.destroy_host(path, confirm="test", keep_data=True)
    check_has_own_data(path, message_id)
    assert raftcluster.destroy_host(path, confirm="test", keep_data=True) == event_id


@pytest.mark.usefixtures("no_merging")
@pytest.mark.parametrize("failpoint", [EMPTIED, pytest.param("recover.tables.after", marks=pytest.mark.nightly)])
def test_return_to_the_backup_is_finished_after_a_crash(joiners, tmp_path, failpoint):
    template, message_id, _ = joiners
    path = shutil.copytree(template, tmp_path / "data")
    Node.open(path, quarantine=LMTP, ready_seconds=0).close()
    program = "import sys, raftcluster; raftcluster.destroy_host(sys.argv[1], confirm='test', keep_data=True)"
    child = subprocess.run([sys.executable, "-c", program, path], env={**os.environ, failpoints.VARIABLE: failpoint})
    assert child.returncode == -signal.SIGKILL
    check_has_own_data(path, message_id)


def test_damaged_backup_refuses_leaving_and_changes_nothing(joiners, tmp_path):
    path = shutil.copytree(joiners[0], tmp_path / "data")
    (backup,) = path.glob("former/*.backup")
    backup.write_bytes(backup.read_bytes()[:-1])
    with pytest.raises(BackupDamaged):
        raftcluster.destroy_host(path, confirm="test", keep_data=True)
    assert sorted(os.listdir(path)) == sorted(os.listdir(joiners[0]))


def test_plan_to_delete_a_joiner_names_its_backup(joiners):
    (backup,) = joiners[0].glob("former/*.backup")
    assert (
        f"the backup {backup}, which is the only copy" in run(joiners[0], "destroy", "--this-host", "--dry-run").stdout
    )


@pytest.mark.parametrize("has_run", [False, True])
def test_joiner_without_any_data_becomes_an_empty_cluster(joiners, tmp_path, has_run):
    path = shutil.copytree(joiners[2], tmp_path / "data")
    if has_run:
        Node.open(path, ready_seconds=0).close()
    raftcluster.destroy_host(path, confirm="test", keep_data=True)
    assert DataDirectory.look(path).read_node()["left"]["members"] == ["mx0"], "so that it ignores its roster"
    with Node.open(path) as node:
        node.config.set("shop/color", "red")
        assert [each.name for each in node.members.list()] == ["mx2"]
        assert node.verify().verdict == "sound"
    with Node.open(path) as node:
        assert node.config.get("shop/color") == "red"
        assert all(each.enabled for each in node.members.features())


def test_removal_says_that_a_host_that_is_down_has_the_only_copy_of_held_mail(tmp_path):
    with Cluster(tmp_path, 1, observers=1, quarantine=LMTP) as cluster:
        only_there, copied = (hold(cluster[1], subject) for subject in (b"one", b"two"))
        eventually(lambda: {only_there, copied} <= set(os.listdir(cluster.path(0) / "quarantine")))
        cluster.stop(1)
        cluster.stop(0)
        (cluster.path(0) / "quarantine" / only_there).unlink()
        with raftcluster.Service(cluster.path(0), quarantine=LMTP, ready_seconds=SECONDS):
            removed = run(cluster.path(0), "members", "remove", "mx1")
    assert removed.returncode == 0
    assert "mx1 may have the only copy of held messages (1)" in removed.stderr


@pytest.mark.parametrize("keep_data", [True, False])
def test_voter_that_cannot_add_its_signature_ends_with_those_of_the_others(tmp_path, monkeypatch, keep_data):
    """That happens to a voter that is cut off just after it has seen them."""
    propose = Reconciler._propose

    def propose_unless_cut_off(reconciler, *arguments):
        if reconciler._host.name == "mx2" and not reconciler._destruction_recorder._recorded:
            raise Unavailable("no leader is known")
        propose(reconciler, *arguments)

    with Cluster(tmp_path, 3) as cluster:
        monkeypatch.setattr(Reconciler, "_propose", propose_unless_cut_off)
        nodes = [cluster[number] for number in range(3)]
        nodes[0].destroy(nodes[0].status()["cluster"], every_node=True, keep_data=keep_data)
        eventually(lambda: all(each.closed for each in nodes), SECONDS)


def test_planned_removal_logs_no_failure(tmp_path, caplog):
    with Cluster(tmp_path, 2, quarantine=LMTP) as cluster:
        cluster.stop(1)
        with raftcluster.Service(cluster.path(1), quarantine=LMTP, ready_seconds=SECONDS) as service:
            node = service.node
            eventually(lambda: accepts_changes(cluster[0]))
            cluster[0].members.remove("mx1")
            eventually(lambda: node.failure)
            # Do at once what the node's threads do within seconds.
            assert "extension" not in node._extensions.alarms()
            node._auditor._step()
    events = [each["event"] for each in raftcluster.read_events(cluster.path(1))]
    assert "node-removed" in events
    assert "node-failed" not in events
    assert [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR] == []
