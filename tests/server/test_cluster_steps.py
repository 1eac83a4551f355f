"""A service with `standalone` takes the steps of `Client.cluster`, and goes on alone when it loses its cluster."""

import json
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import replace

import pytest

import raftcluster
from raftcluster import Client, Envelope, MissingPrivilege, Refusal, Rejected, Service, Standalone, StorageFull, Worker
from raftcluster.assembly import restarts
from raftcluster.assembly.remote_cluster import CALLS
from raftcluster.consensus import snapshots
from raftcluster.lifecycle import bootstrap, keeping_data
from raftcluster.lifecycle.backup import online, recovery
from raftcluster.mail.quarantine.division import MessageDivision
from raftcluster.membership.changes import removal
from raftcluster.membership.reconciliation import reconciler
from raftcluster.node import firewall_rules
from raftcluster.objects import FellBehind
from raftcluster.server.call_server import CallServer
from raftcluster.testing import Cluster
from raftcluster.transport import mint
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def host(cluster, number):
    return cluster.client(number).cluster


def form(cluster, *numbers):
    for number in numbers:
        host(cluster, number).join(host(cluster, 0).invite(f"mx{number}", ["127.0.0.1"]))
        eventually(lambda number=number: host(cluster, number).state() == "member")


def hold(cluster, number, subject):
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    return cluster.worker(number).quarantine.hold(envelope, f"Subject: {subject}\r\n\r\nHello\r\n".encode())


def held(cluster, number):
    return {each.id for each in cluster.client(number).quarantine.list().messages}


def test_hosts_join_with_a_preview_and_dismantle_their_cluster():
    with Cluster(2, standalone=True, quarantine=True) as cluster:
        first, second = host(cluster, 0), host(cluster, 1)
        cluster.client(0).config.set("spam/threshold", 5)
        cluster.client(1).config.set("spam/threshold", 7)
        message = hold(cluster, 1, "from mx1")
        invitation = first.invite("mx1", ["127.0.0.1"])
        address, _, token = invitation.partition("/")

        node = cluster[1]
        for text in (
            "nonsense",
            token,
            f"{address}/{token[:-9]}",
            f"/{token}",
            first.invite("mx7", ["127.0.0.1"])[:-1],
        ):
            with pytest.raises(Rejected) as caught:
                second.join(text)
            assert token not in str(caught.value)
        for dry_run in (True, False):
            with pytest.raises(Rejected, match="mx0 has made this invitation"):
                first.join(invitation, dry_run=dry_run)
        assert second.join(invitation, dry_run=True).replaced == {"config": ["spam/threshold"]}
        assert (cluster[1], second.state()) == (node, "standalone")

        joined = second.join(invitation)
        assert joined.replaced == {"config": ["spam/threshold"]}
        assert cluster.worker(1).config.get("spam/threshold") == 5
        assert held(cluster, 0) == {message}
        assert second.join(invitation) == replace(joined, generation=second.join(invitation).generation)
        with pytest.raises(Rejected, match="already in a cluster"):
            first.join(invitation)

        for _ in range(2):
            first.dismantle("test")
        eventually(lambda: second.state() == "standalone")
        assert (held(cluster, 0), held(cluster, 1)) == (set(), {message})
        with pytest.raises(Rejected):  # Its earlier success must not count.
            second.join(invitation)
        assert second.state() == "standalone"


def test_change_waits_for_the_next_node_once_the_removal_of_its_host_has_begun(monkeypatch):
    """In the old cluster, the removal could overtake it, and nobody would know its outcome."""
    with Cluster(2, standalone=True) as cluster, ThreadPoolExecutor(2) as pool:
        form(cluster, 1)
        with monkeypatch.context() as patch:
            patch.setattr(removal, "decide", lambda view, local, is_paused: [])
            removed = pool.submit(cluster.client(0).members.remove, "mx1")
            eventually(lambda: host(cluster, 1).state() == "leaving")
            change = pool.submit(cluster.worker(1).config.set, "site/name", "mx1")
            assert not wait([change], 1).done
        removed.result()
        change.result()
        assert [cluster.worker(each).config.get("site/name") for each in (0, 1)] == [None, "mx1"]


def test_streams_do_not_end_silently_when_the_node_closes_for_a_dismantling(monkeypatch):
    drain = CallServer.drain

    def late_drain(server):
        threading.Event().wait(0.3)  # Lets the closed node's streams end first.
        drain(server)

    monkeypatch.setattr(CallServer, "drain", late_drain)
    with Cluster(1, standalone=True) as cluster:
        worker = cluster.worker(0)
        with worker.config.watch("site/") as changes, worker.notifications.subscribe() as notifications:
            worker.config.set("site/name", "a")
            worker.notifications.publish("info", "a")
            next(changes)
            next(notifications)
            host(cluster, 0).dismantle("test")
            for stream in (changes, notifications):
                with pytest.raises(FellBehind):
                    list(stream)


@pytest.mark.nightly
def test_host_joins_by_importing_certificates_and_is_standalone_after_its_removal(tmp_path):
    with Cluster(2, standalone=True) as cluster:
        second = host(cluster, 1)
        second.request_certificate(tmp_path / "request")
        raftcluster.write_bundle(tmp_path, cluster.client(0).certs.export((tmp_path / "request").read_bytes()))
        assert second.import_bundle(tmp_path).node_id == second.import_bundle(tmp_path).node_id == cluster[1].id
        eventually(lambda: second.state() == "member")

        cluster.client(0).members.remove("mx1")
        eventually(lambda: second.state() == "standalone")
        cluster.worker(1).config.set("works", True)
        with pytest.raises(Rejected, match="no open request"):
            second.import_bundle(tmp_path)


@pytest.mark.nightly
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_leaves_and_the_others_keep_its_mail(role):
    with Cluster(3, standalone=True, quarantine=True) as cluster:
        form(cluster, 1, 2)
        number = (cluster.leader() + (role == "follower")) % 3
        other = (number + 1) % 3
        message = hold(cluster, number, "before")
        with pytest.raises(Rejected, match="confirm with the name"):
            host(cluster, number).leave("another")
        host(cluster, number).leave()
        node = cluster[number]
        host(cluster, number).leave()
        assert (cluster[number], host(cluster, number).state()) == (node, "standalone")
        eventually(lambda: len(cluster.client(other).members.list()) == 2)
        assert (held(cluster, number), held(cluster, other)) == (set(), {message})


@pytest.mark.nightly
@pytest.mark.parametrize("obstacle", ["cut off", "another member is down"])
def test_leaving_without_the_cluster_needs_a_confirmation(obstacle):
    with Cluster(3, standalone=True, quarantine=True) as cluster:
        form(cluster, 1, 2)
        message = hold(cluster, 2, "before")
        cluster.partition([2]) if obstacle == "cut off" else cluster.kill(1)
        former = cluster[2].cluster_id
        with pytest.raises(Rejected, match="two separate clusters") as caught:
            host(cluster, 2).leave()
        assert (caught.value.code, cluster[2].cluster_id) == ("not-confirmed", former)
        host(cluster, 2).leave("test")
        assert (host(cluster, 2).state(), held(cluster, 2)) == ("standalone", {message})
        assert cluster[2].cluster_id != former
        cluster.heal() if obstacle == "cut off" else cluster.start(1)
        cluster.client(0).members.remove("mx2")


@pytest.mark.nightly
def test_host_with_the_only_copy_of_held_mail_leaves_only_with_a_confirmation(monkeypatch):
    with Cluster(2, standalone=True, quarantine=True) as cluster:
        form(cluster, 1)
        full, usage = cluster.path(0) / "quarantine", shutil.disk_usage
        monkeypatch.setattr(shutil, "disk_usage", lambda at: usage(at)._replace(free=0) if at == full else usage(at))
        message = hold(cluster, 1, "only here")
        with pytest.raises(Rejected, match="would be lost with mx1: 1") as caught:
            host(cluster, 1).leave()
        assert (caught.value.code, host(cluster, 1).state()) == ("not-confirmed", "member")
        assert len(cluster.client(0).members.list()) == 2
        host(cluster, 1).leave("test")
        assert (host(cluster, 1).state(), held(cluster, 1)) == ("standalone", {message})
        cluster.client(0).quarantine.discard(message)  # The cluster's final check would report the lost file.


def test_member_stays_if_its_package_can_no_longer_sign_certificates(monkeypatch):
    with Cluster(2, standalone=True) as cluster:
        form(cluster, 1)
        monkeypatch.setattr(mint, "TRIAL", "import raftcluster.replaced")
        for step in (host(cluster, 1).leave, host(cluster, 1).dismantle):
            with pytest.raises(Refusal, match="the process that signs certificates"):
                step("test")
        assert [host(cluster, number).state() for number in (0, 1)] == ["member", "member"]


@pytest.mark.nightly
def test_host_leaves_beside_a_partner_that_was_shut_down():
    with Cluster(2, standalone=True, quarantine=True) as cluster:
        form(cluster, 1)
        cluster.stop(1)
        message = hold(cluster, 0, "only here")
        host(cluster, 0).leave()
        assert (host(cluster, 0).state(), held(cluster, 0)) == ("standalone", {message})
        cluster.start(1)
        eventually(lambda: host(cluster, 1).state() == "standalone")


@pytest.mark.nightly
def test_joiner_leaves_before_its_first_state_has_arrived(monkeypatch):
    monkeypatch.setattr(snapshots, "serve", lambda store, stream, *_, **__: stream.abort())
    with Cluster(2, standalone=True, quarantine=True) as cluster:
        cluster.client(1).config.set("spam/threshold", 7)
        message = hold(cluster, 1, "only here")
        invitation = host(cluster, 0).invite("mx1", ["127.0.0.1"])
        cluster.partition([1])  # It cuts the links between members, which a join does not need.
        host(cluster, 1).join(invitation)
        host(cluster, 1).leave("test")
        assert (host(cluster, 1).state(), held(cluster, 1)) == ("standalone", {message})
        assert cluster.client(1).config.get("spam/threshold") == 7
        cluster.close()  # The other host still waits for the certificates of its joiner.


@pytest.mark.nightly
def test_host_that_was_removed_while_it_was_down_is_standalone_when_it_returns():
    with Cluster(3, standalone=True) as cluster:
        form(cluster, 1, 2)
        client = cluster.client(2)
        cluster.kill(2)
        cluster.client(0).members.remove("mx2")
        cluster.start(2)
        eventually(lambda: client.cluster.state() == "standalone")


def test_port_is_open_only_while_another_host_needs_it(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap, "is_loopback", lambda name: name == "127.0.0.1")
    (port,) = free_ports(1)
    standalone = Standalone(cluster="test", node="mx1", listen=("127.0.0.11", port), firewall=False, mail=False)
    service = Service(tmp_path / "n", standalone=standalone)

    def listening_at():
        return backend_of(service.node).mesh.address[0]

    with Client(tmp_path / "n") as client:
        with service:
            assert listening_at() == "127.0.0.1"
            assert client.cluster.invite("mx2", ["127.0.0.12"]).startswith(f"127.0.0.11:{port}/")
            client.cluster.leave()
            assert listening_at() == "127.0.0.1"
            assert [each.revoked for each in client.tokens.list()] == [True]
            token = client.members.invite("mx2", addresses=["127.0.0.12"])
        monkeypatch.setattr(restarts, "PORT_SECONDS", 0.05)
        with service:
            assert (client.cluster.state(), listening_at()) == ("standalone", "127.0.0.11")
            client.tokens.revoke(token.id)
            eventually(lambda: listening_at() == "127.0.0.1")
            assert not service.wait(0)
    assert not list((tmp_path / "n").glob("*.sock"))


@pytest.mark.nightly
@pytest.mark.parametrize("partner", ["removed", "removed while down", "down at the dismantling"])
def test_port_closes_once_no_former_member_needs_it(tmp_path, monkeypatch, partner):
    monkeypatch.setattr(bootstrap, "is_loopback", lambda name: name == "127.0.0.1")
    services = [
        Service(tmp_path / name, standalone=Standalone(cluster="test", node=name, listen=(ip, port), firewall=False))
        for name, ip, port in zip(("mx1", "mx2"), ("127.0.0.11", "127.0.0.12"), free_ports(2), strict=True)
    ]

    def is_open():
        first.cluster.state()  # It waits for a restart.
        return backend_of(services[0].node).mesh.address[0] != "127.0.0.1"

    with services[0], Client(tmp_path / "mx1") as first, Client(tmp_path / "mx2") as second, ExitStack() as running:
        running.enter_context(services[1])
        second.cluster.join(first.cluster.invite("mx2", ["127.0.0.12"]))
        eventually(lambda: second.cluster.state() == "member")
        monkeypatch.setattr(restarts, "PORT_SECONDS", 0.05)
        if partner != "removed":
            running.close()
        if partner == "down at the dismantling":
            with pytest.raises(raftcluster.Incomplete):
                first.cluster.dismantle("test")
        else:
            first.members.remove("mx2")
        if partner == "removed":
            eventually(lambda: second.cluster.state() == "standalone")
        monkeypatch.setattr(firewall_rules, "RUNNING_REMOVED_SECONDS", 0)
        if partner != "removed":
            first.cluster.leave()
            assert is_open()
            monkeypatch.setattr(firewall_rules, "ABSENT_REMOVED_SECONDS", 0)
            monkeypatch.setattr(firewall_rules, "FORMER_DAYS", 0)
        eventually(lambda: not is_open())
        first.config.set("works", True)
        monkeypatch.setattr(restarts, "PORT_SECONDS", 60)
        assert first.cluster.invite("mx3", ["127.0.0.13"]).startswith("127.0.0.11:")


def test_dismantle_waits_for_as_long_as_the_division_advances(monkeypatch):
    wait_until = restarts.Restarter.wait_until
    claim_share = MessageDivision.claim_share
    signs, timeouts = [], []

    def time_out_after_a_sign(self, condition, seconds):
        if len(timeouts) == 2:
            return wait_until(self, condition, seconds)
        applied = self.node.change_count("cluster")
        eventually(lambda: signs and self.node.change_count("cluster") > applied)
        timeouts.append(seconds)
        return False

    def slowly(self, on_progress):
        eventually(lambda: on_progress() or signs.append(True) or len(timeouts) == 2)
        claim_share(self, on_progress)

    with Cluster(1, standalone=True, quarantine=True) as cluster:
        monkeypatch.setattr(reconciler, "SIGN_OF_LIFE_INTERVAL", 0.1)
        monkeypatch.setattr(restarts.Restarter, "wait_until", time_out_after_a_sign)
        monkeypatch.setattr(MessageDivision, "claim_share", slowly)
        host(cluster, 0).dismantle("test")
        assert (len(timeouts), host(cluster, 0).state()) == (2, "standalone")


@pytest.mark.parametrize("fault", ["crash after its report", pytest.param("failed claims", marks=pytest.mark.nightly)])
def test_dismantling_names_each_host_that_keeps_more_than_its_share(monkeypatch, fault):
    claim_share = MessageDivision.claim_share
    has_failed = threading.Event()

    def claim_in_turn(self, on_progress):
        if self._context.host.name == "mx2" and fault == "failed claims":
            raise raftcluster.Unavailable("the line is bad")
        claim_share(self, on_progress)
        if self._context.host.name == "mx1":
            has_failed.wait()

    with Cluster(3, standalone=True, quarantine=True) as cluster, ThreadPoolExecutor(1) as pool:
        form(cluster, 1, 2)
        messages = [hold(cluster, number, f"from mx{number}") for number in range(3)]
        eventually(lambda: all((cluster.path(2) / "quarantine" / each).exists() for each in messages))
        monkeypatch.setattr(MessageDivision, "claim_share", claim_in_turn)
        dismantling = pool.submit(host(cluster, 0).dismantle, "test")
        try:
            if fault == "crash after its report":
                eventually(lambda: "mx2" in cluster[0].teardown.progress().get("recorded", ()))
                cluster._end(2, lambda node: node.kill())  # `kill` would wait for the end of the dismantling.
        finally:
            has_failed.set()
        if fault == "failed claims":
            with pytest.raises(raftcluster.Incomplete, match="another host has too: mx2"):
                dismantling.result()
        else:
            dismantling.result()
            cluster.start(2)
        eventually(lambda: all(host(cluster, number).state() == "standalone" for number in range(3)))
        cautions = {each: cluster.client(2).quarantine.show(each).recipients[0].caution for each in held(cluster, 2)}
        if fault == "failed claims":
            assert cautions[messages[2]]
        else:
            assert cautions == {messages[2]: ""}


@pytest.mark.nightly
def test_others_keep_the_share_of_a_member_that_is_lost_between_its_claims_and_its_report(monkeypatch):
    claim_share = MessageDivision.claim_share
    has_claimed, is_lost = threading.Event(), threading.Event()

    def claim_and_hang(self, on_progress):
        claim_share(self, on_progress)
        if self._context.host.name == "mx2":
            has_claimed.set()
            while not is_lost.wait(0.05):
                on_progress()  # It raises once the node is killed.

    with Cluster(3, standalone=True, quarantine=True) as cluster, ThreadPoolExecutor(1) as pool:
        form(cluster, 1, 2)
        message = hold(cluster, 2, "from mx2")
        eventually(lambda: (cluster.path(0) / "quarantine" / message).exists())
        monkeypatch.setattr(MessageDivision, "claim_share", claim_and_hang)
        dismantling = pool.submit(host(cluster, 0).dismantle, "test")
        try:
            eventually(has_claimed.is_set)
            cluster._end(2, lambda node: node.kill())  # `kill` would wait for the end of the dismantling.
        finally:
            is_lost.set()
        with pytest.raises(raftcluster.Incomplete, match="mx2"):
            dismantling.result()
        assert cluster.client(0).quarantine.show(message).recipients[0].caution


def test_slow_checkpoint_does_not_keep_a_dismantling_from_dividing_the_mail(monkeypatch):
    with Cluster(2, standalone=True, quarantine=True) as cluster:
        form(cluster, 1)
        message = hold(cluster, 1, "from mx1")
        monkeypatch.setattr(online, "_CHECKPOINT_SECONDS", 0)
        monkeypatch.setattr(online, "_checkpoint", lambda replica: 0)
        host(cluster, 0).dismantle("test")
        eventually(lambda: host(cluster, 1).state() == "standalone")
        assert (held(cluster, 0), held(cluster, 1)) == (set(), {message})
        assert not cluster.client(1).quarantine.show(message).recipients[0].caution


def test_removal_during_a_dismantling_is_refused_for_that_reason(monkeypatch):
    claim_share = MessageDivision.claim_share
    is_claiming, may_go_on = threading.Event(), threading.Event()

    def claim_later(self, on_progress):
        is_claiming.set()
        may_go_on.wait()
        claim_share(self, on_progress)

    with Cluster(2, standalone=True, quarantine=True) as cluster:
        form(cluster, 1)
        monkeypatch.setattr(MessageDivision, "claim_share", claim_later)
        node = cluster[0]
        try:
            node.destroy("test", every_node=True, keep_data=True)
            eventually(is_claiming.is_set)
            with pytest.raises(raftcluster.RaftclusterError, match=r"being (destroyed|dismantled)"):
                node.members.remove("mx1")
        finally:
            may_go_on.set()
        eventually(lambda: host(cluster, 0).state() == host(cluster, 1).state() == "standalone")


def test_marker_of_a_dismantling_has_only_the_fields_that_the_command_line_of_3_0_accepts(monkeypatch):
    continue_alone = recovery.continue_alone
    markers = []

    def read_marker(directory, *arguments):
        markers.append(json.loads((directory.path / "leave.json").read_bytes()))
        continue_alone(directory, *arguments)

    monkeypatch.setattr(recovery, "continue_alone", read_marker)
    with Cluster(1, standalone=True, quarantine=True) as cluster:
        host(cluster, 0).dismantle("test")
    assert [sorted(each) for each in markers] == [["author", "cluster_id", "event_id", "reason"]]


def test_preview_can_be_repeated_along_with_a_join_that_has_used_its_invitation(monkeypatch):
    def fail(*_):
        raise StorageFull("the disk is full")

    with Cluster(2, standalone=True) as cluster:
        second = host(cluster, 1)
        cluster.client(1).config.set("spam/threshold", 7)
        invitation = host(cluster, 0).invite("mx1", ["127.0.0.1"])
        with monkeypatch.context() as patch:
            patch.setattr(keeping_data, "_decide", fail)
            with pytest.raises(StorageFull):
                second.join(invitation)
        for _ in range(2):
            assert second.join(invitation, dry_run=True).replaced == {"config": ["spam/threshold"]}
            second.join(invitation)
        eventually(lambda: second.state() == "member")


def test_only_the_control_socket_of_a_standalone_service_has_the_steps(tmp_path):
    (port,) = free_ports(1)
    path = tmp_path / "n"
    standalone = Standalone(cluster="test", node="mx1", listen=("127.0.0.1", port), mail=False)
    with ExitStack() as running:
        running.enter_context(Service(path, standalone=standalone, read_group=os.getgid(), change_group=os.getgid()))
        others = [Worker(path), Client(path / "read.sock"), Client(path / "change.sock")]
        for handle in map(running.enter_context, others):
            for call in CALLS:
                with pytest.raises((MissingPrivilege, Refusal), match=r"may not call|there is no method"):
                    handle.call(call.name)
    with Service(path), Client(path) as client, pytest.raises(Refusal, match="does not let it change its cluster"):
        client.cluster.leave()


def test_failed_restart_ends_the_service(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap, "is_loopback", lambda name: name == "127.0.0.1")
    standalone = Standalone(cluster="test", node="mx1", listen=("127.0.0.11", *free_ports(1)), firewall=False)

    def refuse(service):
        raise Refusal("the disk is gone")

    with Service(tmp_path / "n", standalone=standalone) as service, Client(tmp_path / "n") as client:
        monkeypatch.setattr(Service, "_open_node", refuse)
        for call in (lambda: client.cluster.invite("mx2", ["127.0.0.12"]), service.wait):
            with pytest.raises(Refusal, match="the disk is gone"):
                call()
    assert service.end_reason == "failed"
