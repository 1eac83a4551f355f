"""Hosts leave a cluster with their data, and each held message ends up in one of the resulting clusters."""

import itertools
import os
import shutil
import signal
import smtplib
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import RaftclusterError, Rejected, StorageFull, StorageRefusal, TryAgain
from raftcluster.internal import failpoints, limits
from raftcluster.mail.quarantine.copies import copies
from raftcluster.mail.quarantine.copies.census import Census
from raftcluster.mail.quarantine.division import MessageDivision
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import HAND_OVER_MS
from raftcluster.mail.quarantine.proposals import propose
from raftcluster.mail.quarantine.rules import AlreadyDelivered
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.server.service_manager import ServiceManager
from raftcluster.storage.directory import LEAVE, archive, knows_removal
from tests.lifecycle.crash_points import LEAVING
from tests.mail.quarantine.roster_hosts import Hosts
from tests.support.clusters import SECONDS, Cluster, destroy_without, join_with_retries
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]

LMTP = ("127.0.0.1", 0)
SUBJECTS = itertools.count()


@pytest.fixture
def three(tmp_path):
    with Cluster(tmp_path / "hosts", 3, quarantine=LMTP) as cluster:
        yield cluster


def hold(node):
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    return node._mail.quarantine.held_mail.hold(envelope, b"Subject: %d\r\n\r\ntext\r\n" % next(SUBJECTS))


def files(path):
    return set(os.listdir(path / "quarantine"))


def held(node):
    """The ids of a node's messages, each of which must have its file there."""
    ids = {each.id for each in node.quarantine.list(limit=1_000).messages}
    assert ids <= files(node._directory.path)
    return ids


def wait_for_copies(cluster, ids, numbers=range(3)):
    eventually(lambda: all({*ids} <= files(cluster.path(n)) for n in numbers), what="the messages are copied")


def reopen(stack, cluster, number, **settings):
    """Wait until a node has closed itself, and open the cluster of one that it has become."""
    node = cluster.nodes[number]
    eventually(lambda: node.closed, SECONDS, "the node leaves")
    node.close()
    return stack.enter_context(Node.open(cluster.path(number), quarantine=LMTP, **settings))


def marked(node):
    """The ids of a node's messages that say that another host may have them too."""
    return {each for each in held(node) if "Another host" in node.quarantine.show(each).recipients[0].caution}


@contextmanager
def arriving_mail(nodes) -> Iterator[dict[str, str]]:
    """Keep holding mail on each node. Yields the receiving host by the id of each acknowledged message."""
    acknowledged = {}
    done = threading.Event()

    def send(node):
        while not done.wait(0.01):
            try:
                acknowledged[hold(node)] = node.name
            except RaftclusterError:
                continue

    threads = [threading.Thread(target=send, args=(node,)) for node in nodes]
    for thread in threads:
        thread.start()
    try:
        eventually(lambda: len({*acknowledged.copy().values()}) == len(nodes), what="mail arrives")
        yield acknowledged
    finally:
        done.set()
        for thread in threads:
            thread.join()


def test_dismantled_members_keep_the_state_and_the_mail_that_they_received(three, monkeypatch):
    monkeypatch.setattr("raftcluster.mail.quarantine.machine.BATCH_MESSAGES", 2)
    nodes = list(three)
    former_id = nodes[0].cluster_id
    nodes[0].config.set("shop/colour", "green")
    with ExitStack() as stack:
        with arriving_mail(nodes) as acknowledged:
            event_id = nodes[1].destroy("test", every_node=True, keep_data=True)
            with pytest.raises(raftcluster.Unavailable):
                nodes[1].config.set("shop/colour", "red")
            alone = [reopen(stack, three, number) for number in range(3)]
        assert len({former_id, *(node.cluster_id for node in alone)}) == 4
        shares = {node.name: held(node) for node in alone}
        assert max(Counter(itertools.chain(*shares.values())).values()) == 1
        assert all(message_id in shares[name] for message_id, name in acknowledged.items())
        for number, node in enumerate(alone):
            assert not marked(node)
            assert [each.name for each in node.members.list()] == [node.name]
            assert node.config.get("shop/colour") == "green"
            node.config.set("shop/colour", node.name)
            hold(node)
            assert node.verify().verdict == "sound"
            events = list(raftcluster.read_events(three.path(number)))
            for name in ("cluster-destroyed", "cluster-left"):
                assert [each["fields"]["event_id"] for each in events if each["event"] == name] == [event_id]
            assert node.destroy("test", every_node=True, keep_data=True) == event_id
            assert not (three.path(number) / "quarantine-former").exists()


def test_message_whose_receiver_gets_the_file_only_after_its_claims_is_on_one_host(three, monkeypatch):
    """A host that has just joined again is still fetching the mail that it had received earlier."""
    message_id = hold(three[2])
    wait_for_copies(three, [message_id])
    can_release = MessageDivision._can_release

    def has_file_in_time(division, message, is_reading):
        return division._context.host.name != "mx2" and can_release(division, message, is_reading)

    monkeypatch.setattr(MessageDivision, "_can_release", has_file_in_time)
    three[0].destroy("test", every_node=True, keep_data=True)
    with ExitStack() as stack:
        assert [held(reopen(stack, three, number)) for number in range(3)] == [set(), set(), {message_id}]


def test_mail_of_a_host_that_is_down_goes_to_one_member_and_stays_on_that_host(three):
    ids = [hold(three[2]) for _ in range(3)]
    wait_for_copies(three, ids)
    damaged, deleted, _ = ids
    (three.path(0) / "quarantine" / damaged).write_bytes(b"damaged")
    (three.path(1) / "quarantine" / deleted).unlink()
    three.stop(2)
    event_id = destroy_without(three[0], "mx2", keep_data=True)
    with ExitStack() as stack, SmtpServer() as postfix:
        alone = [reopen(stack, three, number, release=("127.0.0.1", postfix.port)) for number in (0, 1)]
        assert sorted([*held(alone[0]), *held(alone[1])]) == sorted(ids)
        for node in alone:
            for message_id in held(node):
                assert node.quarantine.release(message_id, 1).state == "delivered"
        with Node.open(three.path(2), quarantine=LMTP, ready_seconds=0) as returned:
            eventually(lambda: returned.closed, SECONDS, "it finds the tombstone")
        with Node.open(three.path(2), quarantine=LMTP) as node:
            assert held(node) == marked(node) == set(ids)
            assert node.destroy("test", keep_data=True) == event_id


def test_tombstone_of_a_dismantled_cluster_deletes_nothing(three):
    message_id = hold(three[2])
    former_id = three[2].cluster_id
    three.stop(2)
    destroy_without(three[0], "mx2", keep_data=True)
    kept = Archive(archive(three.path(0)))
    eventually(lambda: kept.find(former_id), what="the tombstone is signed")
    raftcluster.bury(three.path(2), kept.find(former_id))
    with Node.open(three.path(2), quarantine=LMTP) as node:
        assert node.cluster_id != former_id
        assert held(node) == {message_id}


def test_decision_about_the_data_cannot_be_changed(three, monkeypatch):
    monkeypatch.setattr("raftcluster.membership.teardown.destruction._may_wipe", lambda *_: False)
    event_id = three[0].destroy("test", every_node=True, keep_data=True)
    assert three[0].destroy("test", every_node=True, keep_data=True) == event_id
    with pytest.raises(Rejected, match="its members keep their data"):
        three[0].destroy("test", every_node=True)


def test_greylist_treats_the_dismantling_as_an_outage(three, monkeypatch):
    monkeypatch.setattr("raftcluster.membership.teardown.destruction._may_wipe", lambda *_: False)
    three[0].destroy("test", every_node=True, keep_data=True)
    assert three[0].greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org").degraded


def test_release_that_is_under_way_is_known_to_the_host_that_keeps_the_message(three):
    message_id = bytes.fromhex(hold(three[0]))
    releaser = three[1]
    token, _ = propose(releaser._runtime, ["claim", message_id, 1, releaser.id, releaser.name, "", 60_000])
    releaser.destroy("test", every_node=True, keep_data=True)
    propose(releaser._runtime, ["finish", message_id, 1, token, True, "250 ok", "", releaser.name])
    with ExitStack() as stack, pytest.raises(AlreadyDelivered):
        reopen(stack, three, 0).quarantine.release(message_id.hex(), 1)


def test_hosts_of_a_roster_stay_apart_after_the_dismantling(tmp_path):
    with SmtpServer() as postfix:
        hosts = Hosts(tmp_path, postfix, ("mx1", "mx2"))
        try:
            for name in hosts.names:
                hosts.start(name)
            hosts.wait_until_all_are_ready()
            nodes = [hosts.node(name) for name in hosts.names]
            eventually(lambda: all(each.enabled for each in nodes[0].members.features()))
            nodes[0].destroy("mail", every_node=True, keep_data=True)
            eventually(lambda: all(node.closed for node in nodes), SECONDS, "the nodes leave")
            for name in hosts.names:
                hosts.stop(name)
                hosts.start(name)
            hosts.wait_until_all_are_ready()
            for name in hosts.names:
                assert "forming" not in hosts.node(name).status()
                assert held(hosts.node(name)) == set()
                hold(hosts.node(name))
        finally:
            for name in list(hosts.services):
                hosts.stop(name)


def test_systemd_is_not_told_of_a_stop_when_the_node_leaves(tmp_path, monkeypatch):
    raftcluster.init(tmp_path / "data", cluster="test", node="mx0", listen=("127.0.0.1", *free_ports(1)))
    states = []
    monkeypatch.setattr(ServiceManager, "notify", lambda _, state: states.append(state))
    service = raftcluster.Service(tmp_path / "data", notify=True, ready_seconds=SECONDS)
    with service:
        eventually(lambda: all(each.enabled for each in service.node.members.features()))
        service.node.destroy("test", keep_data=True)
        assert service.wait(SECONDS)
    with service:
        assert service.end_reason is None
    assert states == ["READY=1", "READY=1", "STOPPING=1"]


def test_plan_to_delete_names_the_option_and_the_held_messages(three):
    wait_for_copies(three, [hold(three[0]), hold(three[1])])
    for row in three[0].teardown.plan():
        assert "delete the cluster's data, including its held messages (2); --keep-data would keep it" in row["steps"]
    for row in three[0].teardown.plan(keep_data=True):
        assert row["reached"]
        assert not [step for step in row["steps"] if step.startswith(("remove", "for you to do"))]


def test_full_disk_of_another_member_refuses_the_dismantling(three, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("raftcluster.storage.disk.has_space", lambda path, *_: path != three.path(2))
        with pytest.raises(StorageFull, match="mx2 cannot keep its data"):
            three[0].destroy("test", every_node=True, keep_data=True)
    assert three[0].teardown.progress() == {"event_id": None}


def test_cluster_keeps_the_mail_of_a_member_that_is_removed_while_running(three):
    three[0].config.set("shop/colour", "green")
    with arriving_mail(list(three)) as acknowledged:
        three[0].members.remove("mx2")
    eventually(lambda: knows_removal(three.path(2)), what="it learns of its removal")
    three.stop(2)
    event_id = raftcluster.destroy_host(three.path(2), confirm="test", keep_data=True)
    assert raftcluster.destroy_host(three.path(2), confirm="test", keep_data=True) == event_id
    wait_for_copies(three, acknowledged, [0, 1])
    with Node.open(three.path(2), quarantine=LMTP) as node:
        assert node.cluster_id != three[0].cluster_id
        assert node.config.get("shop/colour") == "green"
        assert held(node) == set()
        hold(node)


def test_successor_of_a_removed_member_holds_mail_at_once(three):
    three[0].members.remove("mx2")
    three.stop(2)
    raftcluster.destroy_host(three.path(2), confirm="test")
    token = str(three[0].members.invite("mx2"))
    first, _, third = (("127.0.0.1", port) for port in three.ports)
    join_with_retries(three.path(2), address=first, token=token, node="mx2", listen=third)
    with Node.open(three.path(2), quarantine=LMTP) as node:
        assert hold(node) in held(node)


def test_member_holds_mail_again_after_its_removal_was_refused(three, monkeypatch):
    def fail(stream, size, on_chunk=None):
        raise raftcluster.Unavailable("the line is bad")

    monkeypatch.setattr(copies, "_receive", fail)
    first = hold(three[2])
    with pytest.raises(TryAgain, match="would be lost with mx2"):
        three[0].members.remove("mx2", wait_s=0.1)
    second = hold(three[2])
    three[0].members.remove("mx2", force=True)
    three.stop(2)
    raftcluster.destroy_host(three.path(2), confirm="test", keep_data=True)
    with Node.open(three.path(2), quarantine=LMTP) as node:
        assert held(node) == {first, second}


def test_forced_removal_does_not_wait_for_the_disks_of_the_members(three, monkeypatch):
    hold(three[2])
    counts = []
    monkeypatch.setattr(Census, "count_only_on", lambda _, node_id: counts.append(node_id))
    three[0].members.remove("mx2", force=True)
    assert counts == []


def test_suspended_node_still_removes_a_running_member(three):
    message_id = hold(three[2])
    wait_for_copies(three, [message_id])
    three[0]._runtime.call(lambda replica: replica.suspend("only the members may change"))
    with pytest.raises(raftcluster.Unavailable, match="only the members"):
        three[0].config.set("shop/colour", "red")
    three[0].members.remove("mx2")
    assert [each.name for each in three[0].members.list()] == ["mx0", "mx1"]


def test_mail_that_is_deferred_for_a_removal_does_not_count_as_a_fault_of_the_host(three):
    node = three[2]
    receiver = node._mail.quarantine.held_mail.receiver
    propose(node._runtime, ["hand-over", node.id, node.name])
    with (
        smtplib.LMTP(*receiver.address, local_hostname="client.test") as client,
        pytest.raises(smtplib.SMTPDataError, match="451"),
    ):
        client.sendmail("a@example.net", "b@example.org", "Subject: Hi\r\n\r\nHello\r\n")
    assert receiver.job.failures == 0


def test_mail_that_arrives_after_the_pause_of_a_stalled_removal_is_marked(three, monkeypatch):
    complete, late = MessageDivision.complete_hand_over, []

    def stall(self, member, pause):
        complete(self, member, pause)
        three.advance(HAND_OVER_MS / 1000 + 1)
        late.append(hold(three[2]))

    hold(three[2])
    monkeypatch.setattr(MessageDivision, "complete_hand_over", stall)
    three[0].members.remove("mx2")
    eventually(lambda: knows_removal(three.path(2)), what="it learns of its removal")
    three.stop(2)
    raftcluster.destroy_host(three.path(2), confirm="test", keep_data=True)
    with Node.open(three.path(2), quarantine=LMTP) as node:
        assert held(node) == marked(node) == {*late}


def test_copy_that_the_cluster_has_too_is_released_only_with_a_confirmation(three):
    first, second, third = ids = [hold(three[0]) for _ in range(3)]
    wait_for_copies(three, ids)
    three.stop(2)
    three[0].members.remove("mx2")
    raftcluster.destroy_host(three.path(2), confirm="test", keep_data=True)
    with (
        SmtpServer() as postfix,
        Node.open(three.path(2), quarantine=LMTP, release=("127.0.0.1", postfix.port)) as node,
    ):
        quarantine = node.quarantine
        for release in (quarantine.release, quarantine.release_alone, partial(quarantine.release, expect_claims=0)):
            with pytest.raises(Rejected) as caught:
                release(first, 1)
            assert caught.value.code == "quarantine-attempted"
        with pytest.raises(raftcluster.Incomplete):
            quarantine.release_many(ids)
        assert not postfix.taken
        (recipient,) = quarantine.show(first).recipients
        assert recipient.state == "held"
        assert not quarantine.release(first, 1, expect_claims=recipient.claims).caution
        assert quarantine.release(second, 1, again=True).state == "delivered"
        assert (marked(node), marked(three[0])) == ({third}, set())
        assert node.verify().verdict == "sound"

    address, _, own = (("127.0.0.1", port) for port in three.ports)
    token = str(three[0].members.invite("mx2"))
    join_with_retries(three.path(2), address=address, token=token, node="mx2", listen=own, keep_data=True)
    with Node.open(three.path(2), quarantine=LMTP):
        eventually(lambda: three[0].quarantine.show(first).recipients[0].state == "delivered", SECONDS)
        assert not marked(three[0])


def test_host_that_was_down_at_its_removal_keeps_all_that_it_has(three):
    ids = {hold(three[0]), hold(three[2])}
    wait_for_copies(three, ids)
    three.stop(2)
    three[0].members.remove("mx2")
    with pytest.raises(Rejected, match="confirm with the name"):
        raftcluster.destroy_host(three.path(2), confirm="other", keep_data=True)
    raftcluster.destroy_host(three.path(2), confirm="test", keep_data=True)
    with Node.open(three.path(2), quarantine=LMTP) as node:
        assert held(node) == held(three[0]) == ids
        assert [each.name for each in node.members.list()] == ["mx2"]


@pytest.mark.parametrize("keep_data", [False, True])
def test_destroy_host_refuses_a_running_node(tmp_path, monkeypatch, keep_data):
    with Cluster(tmp_path, 1) as cluster:
        with pytest.raises(StorageRefusal):
            raftcluster.destroy_host(cluster.path(0), confirm="test", keep_data=keep_data)
        cluster.stop(0)
        assert raftcluster.destroy_host(cluster.path(0), confirm="test")
        assert not cluster.path(0).exists()
        assert raftcluster.destroy_host(cluster.path(0), confirm="test") == ""


@pytest.fixture(scope="module")
def stopped_member(tmp_path_factory, real_nodes):
    """The directory of a stopped member with one held message, that message's id, and the cluster's id."""
    with Cluster(tmp_path_factory.mktemp("stopped"), 2, quarantine=LMTP) as cluster:
        return cluster.path(1), hold(cluster[1]), cluster[1].cluster_id


def test_full_disk_refuses_leaving_and_changes_nothing(stopped_member, tmp_path, monkeypatch):
    template, _, _ = stopped_member
    path = shutil.copytree(template, tmp_path / "data")
    monkeypatch.setattr(limits, "DISK_RESERVE_BYTES", 1 << 60)
    with pytest.raises(StorageFull):
        raftcluster.destroy_host(path, confirm="test", keep_data=True)
    assert sorted(os.listdir(path)) == sorted(os.listdir(template))
    assert (path / "node.json").read_bytes() == (template / "node.json").read_bytes()


@pytest.mark.parametrize(("failpoint", "is_repeated"), [*zip(LEAVING, itertools.cycle([True, False]))])
def test_leaving_is_finished_after_a_crash_by_a_second_call_or_by_a_start(
    stopped_member, tmp_path, failpoint, is_repeated
):
    template, message_id, former_id = stopped_member
    path = Path(shutil.copytree(template, tmp_path / "data"))
    program = "import sys, raftcluster; raftcluster.destroy_host(sys.argv[1], confirm='test', keep_data=True)"
    child = subprocess.run([sys.executable, "-c", program, path], env={**os.environ, failpoints.VARIABLE: failpoint})
    assert child.returncode == -signal.SIGKILL
    if is_repeated:
        raftcluster.destroy_host(path, confirm="test", keep_data=True)
        assert not (path / LEAVE).exists()
    with Node.open(path, quarantine=LMTP) as node:
        assert node.cluster_id != former_id
        assert held(node) == {message_id}
        assert len([each for each in (path / "certificates").iterdir() if each.is_dir()]) == 1
        hold(node)
