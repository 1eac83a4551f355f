"""Forming a cluster from a list of peers and a shared secret, with real services on loopback."""

import http.client
import json
import logging
import os
import re
import shutil
import socket
import ssl
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Refusal, Rejected, Roster, Service, Unavailable
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.lifecycle.forming import empty_host, inviter, protocol
from raftcluster.membership.joining import join
from raftcluster.membership.trust import recovery_statement
from raftcluster.server.web.readiness import unready_reason
from raftcluster.transport.connect import dial_any_cluster
from raftcluster.transport.handshake import ROSTER
from raftcluster.transport.stream import TlsStream
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

SECRET = "5f1c0b7e9a3d42688c17e0f4b2d9a6531e8f7c40d5b3a2918e6f0c7d4b1a9e23"


class Hosts:
    """Hosts mx1, mx2, ..., each a `Service` on a thread."""

    def __init__(self, folder: Path, log: pytest.LogCaptureFixture) -> None:
        self.folder, self.log = folder, log
        self.peers = [f"mx{number}=127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)]
        self.services: dict[int, Service] = {}
        self._threads: dict[int, threading.Thread] = {}

    def roster(self, number: int, secret: str = SECRET, **changed: Any) -> Roster:
        file = self.folder / f"secret{number}"
        file.write_text(secret)
        file.chmod(0o600)
        return Roster.read(**{"name": "mail", "peers": self.peers, "node": f"mx{number}", **changed}, secret_file=file)

    def start(self, *numbers: int, notify: bool = False, web: str | None = None, **changed: Any) -> None:
        for number in numbers:
            roster = self.roster(number, **changed)
            service = Service(
                self.folder / f"mx{number}", policy=None, nameservers="none", roster=roster, notify=notify, web=web
            )
            self.services[number], self._threads[number] = service, threading.Thread(target=_serve, args=(service,))
            self._threads[number].start()

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.services[number].stop()
        for number in numbers:
            self._threads.pop(number).join()
            del self.services[number]

    def wipe(self, number: int) -> None:
        self.stop(number)
        shutil.rmtree(self.folder / f"mx{number}")

    def wait_until_formed(self) -> str:
        """The id of the one cluster, once all running hosts vote in it."""

        def clusters() -> set[str]:
            with suppress(AttributeError, Unavailable):  # A service has no node yet.
                nodes = [each.node for each in self.services.values()]
                ids = sorted(node.id for node in nodes)
                states = (node.status() for node in nodes)  # Lazily, because a status is expensive.
                if all(each["voters"] == ids and not each["forming"] and not unready_reason(each) for each in states):
                    return {node.cluster_id for node in nodes}
            return set()

        (cluster,) = eventually(clusters, what="the cluster is formed")
        return cluster

    def wait_for_log(self, text: str) -> None:
        eventually(lambda: text in self.log.text, what=f"the log has {text!r}")

    def has_node(self, number: int) -> bool:
        return (self.folder / f"mx{number}" / "node.json").exists()


def _serve(service: Service) -> None:
    if service.form():
        with service:
            service.wait()


@pytest.fixture
def hosts(tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    monkeypatch.setattr(limits, "FORMING_SECONDS", 0.2)
    monkeypatch.setattr(empty_host, "FORMING_RETRY_SECONDS", 0.2)
    monkeypatch.setattr(limits, "JOIN_BURST", 10_000)
    caplog.set_level(logging.INFO)
    found = Hosts(tmp_path, caplog)
    yield found
    found.stop(*found.services)


@pytest.mark.nightly
@pytest.mark.slow
def test_bootstrap_host_rejoins_as_a_new_member_after_being_wiped(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts.start(3, 1, 2)
    cluster = hosts.wait_until_formed()
    hosts.services[1].node.config.set("kept", b"yes")
    former = hosts.services[1].node.id
    hosts.wipe(1)
    hosts.start(1)
    hosts.wait_for_log("the former mx1 will be replaced once it has been unreachable for 60 s")
    member = hosts.services[2].node
    assert not hosts.has_node(1)
    assert member.members.get("mx1").node_id == former
    assert member._membership._inquiry._ask(member.members.get("mx1"), cluster) == "", (
        "an empty host is no other cluster"
    )
    monkeypatch.setattr(inviter, "REPLACE_SECONDS", 0)
    assert hosts.wait_until_formed() == cluster
    node = hosts.services[1].node
    assert node.id != former
    assert node.config.get("kept", consistency="linearizable") == b"yes"

    hosts.wipe(1)
    hosts.stop(3)
    hosts.start(1)
    hosts.wait_for_log("for mx2: it is a member without a quorum")
    assert not hosts.has_node(1)
    hosts.stop(2)
    raftcluster.backup.recover(hosts.folder / "mx2", confirm="mail")
    hosts.start(2)
    assert hosts.wait_until_formed() != cluster
    assert hosts.services[1].node.config.get("kept", consistency="linearizable") == b"yes"
    stored = b"".join(each.read_bytes() for each in hosts.folder.glob("mx*/**/*") if each.is_file())
    assert SECRET.encode() not in stored
    assert SECRET not in hosts.log.text + repr(hosts.roster(1))


@pytest.mark.slow
def test_bootstrap_waits_for_an_observer_only_if_it_has_cluster_data(hosts: Hosts) -> None:
    observers = hosts.peers[1:]
    del hosts.peers[1:]
    hosts.start(1, observers=observers)
    cluster = hosts.wait_until_formed()
    hosts.start(2, observers=observers)

    def is_observing() -> bool:
        with suppress(AttributeError, Unavailable):  # The service has no node yet.
            status = hosts.services[2].node.status()
            return status["role"] == "observer" and not unready_reason(status)
        return False

    eventually(is_observing, what="mx2 is a ready observer")
    status = hosts.services[2].node.status()
    assert status["cluster_id"] == cluster
    assert status["voters"] == [hosts.services[1].node.id]
    observer = hosts.services[2].node
    eventually(lambda: observer.id in observer._monitor._sampler.sample().names, what="its failure would be an alarm")

    # A new host takes the place of the only voter. The observer still has the data.
    hosts.stop(1)
    hosts.folder = hosts.folder / "new"
    hosts.folder.mkdir()
    hosts.start(1, observers=observers)
    hosts.wait_for_log("for mx2: it is a member without a quorum")
    assert not hosts.has_node(1)


@pytest.mark.nightly
@pytest.mark.parametrize("has_marks", [False, True], ids=["rebuilt", "emptied"])
@pytest.mark.slow
def test_wiped_voters_do_not_bootstrap_while_an_observer_still_has_data(hosts: Hosts, has_marks: bool) -> None:
    observers = [hosts.peers.pop()]
    hosts.start(1, 2, observers=observers)
    hosts.wait_until_formed()
    hosts.services[1].node.config.set("kept", b"yes")
    hosts.start(3, observers=observers)
    eventually(lambda: run(hosts.folder / "mx3", "config", "get", "kept").returncode == 0)
    for number in (1, 2):
        hosts.wipe(number)
        if not has_marks:
            (hosts.folder / f"mx{number}.member").unlink()
    hosts.start(2, observers=observers)
    eventually(lambda: "waiting for mx3" in run(hosts.folder / "mx2", "status").stderr, what="mx2 has heard of mx3")

    hosts.stop(2, 3)
    hosts.start(1, 2, observers=observers)
    reason = "it was a member" if has_marks else "it has heard that the observer mx3 has the data"
    eventually(lambda: f"for mx2: {reason}" in run(hosts.folder / "mx1", "status").stderr)
    recovered = raftcluster.backup.recover(hosts.folder / "mx3", confirm="mail")
    hosts.start(3, observers=observers)
    assert hosts.wait_until_formed() == recovered.cluster_id
    assert hosts.services[1].node.config.get("kept", consistency="linearizable") == b"yes"


@pytest.mark.slow
def test_alarm_is_raised_if_an_observer_belongs_to_another_cluster(hosts: Hosts) -> None:
    observers = [hosts.peers[1]]
    del hosts.peers[1:]
    raftcluster.init(hosts.folder / "mx2", cluster="mail", node="mx2", listen=observers[0].removeprefix("mx2="))
    hosts.start(1, observers=observers)
    hosts.wait_until_formed()
    hosts.start(2, observers=observers)
    alarm = eventually(lambda: hosts.services[1].node.status()["alarms"].get("other-cluster"))
    assert "mx2 should be a member, but runs another cluster" in alarm

    def commands_that_keep_mx1() -> str:
        step = hosts.services[1].node.status()["next_step"] or {}
        for alternative in step.get("alternatives", ()):
            if [(each["code"], each["host"]) for each in alternative["conditions"]] == [("keep", "mx1")]:
                return "\n".join(each["command"] for each in alternative["commands"])
        return ""

    assert "invite mx2 --observer" in eventually(commands_that_keep_mx1)


@pytest.mark.slow
def test_restored_host_rejects_writes_while_the_original_cluster_is_running(hosts: Hosts, monkeypatch) -> None:
    monkeypatch.setattr(recovery_statement, "GIVE_WAY_DELAY", 0)
    monkeypatch.setattr(recovery_statement, "RETRY_INTERVAL", 0)
    del hosts.peers[2:]
    first, second = (each.partition("=")[2] for each in hosts.peers)
    raftcluster.init(hosts.folder / "mx1", cluster="mail", node="mx1", listen=first)
    with raftcluster.Node.open(hosts.folder / "mx1") as original:
        original.wait_ready(60)
        original.backup(hosts.folder / "backup")
    raftcluster.restore(hosts.folder / "mx2", hosts.folder / "backup", node="mx2", listen=second)
    hosts.start(1, 2)

    def step() -> dict:
        with suppress(AttributeError, Unavailable):
            return hosts.services[2].node.status()["next_step"] or {}
        return {}

    eventually(lambda: "mx1 still accepts changes" in step().get("cause", "") and step()["command"])
    assert "loses the changes and held mail that exist only on mx2" in step()["cause"]
    restored = hosts.services[2].node
    with pytest.raises(Unavailable, match="mx2 accepts no changes"):
        restored.config.set("split", 1)
    hosts.stop(1)
    eventually(lambda: "other-cluster" not in restored.status()["alarms"])
    restored.config.set("alone", 1)


def test_adding_observers_changes_the_bootstrap_config_hash(hosts: Hosts) -> None:
    plain = hosts.roster(1, peers="mx1,mx2")
    assert plain.hello == {ROSTER: plain.digest("hello", "mail", "mx1,mx2")}, "release 0.2 sends the same"
    observed = hosts.roster(1, peers="mx1,mx2", observers="web2, web1:9000")
    assert observed.listing == "mx1,mx2 with the observers web1:9000,web2"
    assert observed.voters == ["mx1", "mx2"]
    assert observed.hello != plain.hello
    with pytest.raises(Rejected, match="mx2 is both a peer and an observer"):
        hosts.roster(1, peers="mx1,mx2", observers="mx2")
    with pytest.raises(Rejected, match="list at most 41"):
        hosts.roster(1, observers=[f"web{number}" for number in range(42)])
    with pytest.raises(Rejected, match="0 peers are listed"):
        hosts.roster(1, peers="", observers="web1")


@pytest.mark.slow
@pytest.mark.usefixtures("signs_in_child")
def test_interrupted_join_is_retried_with_the_same_node_id(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    store, attempts = join.store_member, []

    def fail_once(bundle: Any, directory: Any, keystore: Any, node_id: str, *rest: Any) -> join.Joined:
        attempts.append(node_id)
        if len(attempts) == 1:
            raise Unavailable("cut off")
        return store(bundle, directory, keystore, node_id, *rest)

    monkeypatch.setattr(join, "store_member", fail_once)
    del hosts.peers[2]
    hosts.start(1, 2)
    hosts.wait_until_formed()
    assert attempts == [hosts.services[2].node.id] * 2


@pytest.mark.slow
def test_host_reports_why_bootstrap_is_blocked(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    del hosts.peers[2]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(hosts.folder / "notify"))
        systemd.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", systemd.getsockname())
        hosts.start(1, notify=True)
        assert systemd.recv(1000).startswith(b"READY=1\n")
        assert b"STATUS=waiting for mx2: cannot reach 127.0.0.1:" in systemd.recv(1000)
    for changed, reason in [
        ({"secret": SECRET[::-1]}, "the secrets differ"),
        ({"peers": hosts.peers[::-1]}, f"the lists differ: {hosts.peers[1]},{hosts.peers[0]} there"),
        ({"name": "post"}, "the cluster's name is post there, and mail here"),
        ({"node": "mx1", "listen": hosts.peers[1][4:]}, "the host at its address identifies itself as mx1"),
    ]:
        hosts.start(2, **changed)
        hosts.wait_for_log(f"waiting for mx2: {reason}")
        hosts.stop(2)
        assert not hosts.has_node(1)
        assert not hosts.has_node(2)


@pytest.mark.slow
def test_join_requires_a_peer_list_entry_and_the_shared_secret(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inviter, "FORMING_ALARM_SECONDS", 0)
    roster = hosts.roster(1)
    raftcluster.init(hosts.folder / "mx1", cluster="mail", node="mx1", listen=roster.hosts["mx1"])
    with raftcluster.Node.open(hosts.folder / "mx1", nameservers="none", roster=roster) as node:

        def ask(name: str, origin: str = "", asker: Roster = roster) -> protocol.FormingAnswer:
            return protocol.ask(asker, roster.hosts["mx1"], origin, protocol.Question("mail", "", name, True))

        unlisted = ask("mx4").text
        assert "mx4 is not on its list" in unlisted
        assert "to --observers if it should not vote" in unlisted
        assert "it sees this host as 127.0.0.2" in ask("mx2", "127.0.0.2").text
        assert ask("mx1").text == "a member with the name mx1 is running"
        with pytest.raises(Rejected, match="the secrets differ"):
            ask("mx2", asker=hosts.roster(2, SECRET[::-1]))
        assert node.tokens.list() == []
        assert unready_reason(node.status()) == "the cluster is forming"
        alarm = eventually(
            lambda: "no vote of mx2, mx3" in (text := node.status()["alarms"].get("forming", "")) and text
        )
        assert "if mx2, mx3 will not join, remove that from the list" in alarm
        assert "raftcluster recover" not in alarm  # It would be refused on the only voter.
        step = eventually(lambda: (found := node.status()["next_step"]) and found["command"] and found)
        assert (step["host"], step["command"]) == ("mx2", "systemctl start raftcluster")


@pytest.mark.nightly
@pytest.mark.slow
def test_removed_host_cannot_rejoin_through_a_member_with_outdated_settings(hosts: Hosts) -> None:
    def alarm(number: int) -> str:
        return str(hosts.services[number].node.status()["alarms"].get("peers", ""))

    hosts.start(1, 2, 3)
    hosts.wait_until_formed()
    hosts.wipe(3)
    hosts.services[1].node.members.remove("mx3")
    new = {"peers": hosts.peers[:2], "secret": SECRET[::-1]}
    hosts.stop(1)
    hosts.start(1, **new)
    assert "mx2 has different peers or a different secret than mx1" in eventually(lambda: alarm(2), what="the alarm")
    hosts.start(3)
    hosts.wait_for_log("for mx2: mx2 has different peers or a different secret than mx1")
    assert not hosts.has_node(3)
    with closing(dial_any_cluster(hosts.roster(2).hosts["mx2"], "")) as stream:
        assert stream.greeting["name"] == "mx2"
        assert ROSTER not in stream.greeting

    hosts.stop(2, 3)
    hosts.start(2, **new)
    hosts.wait_until_formed()
    eventually(lambda: not alarm(1) and not alarm(2), what="the alarm ends")

    hosts.stop(2)
    hosts.start(2, **new, name="post")
    eventually(lambda: hasattr(hosts.services[2], "node"), what="the node is open")
    eventually(lambda: "mx2 is a member of cluster mail, but its settings name post" in alarm(2), what="the alarm")


@pytest.mark.slow
def test_destroyed_cluster_is_not_bootstrapped_again(hosts: Hosts) -> None:
    del hosts.peers[1:]
    hosts.start(1)
    hosts.wait_until_formed()
    hosts.services[1].node.destroy("mail")
    eventually(lambda: not (hosts.folder / "mx1").exists())
    assert not (hosts.folder / "mx1.member").exists()
    hosts.stop(1)
    hosts.start(1)
    hosts.wait_for_log("waiting for mx1: cluster mail was destroyed (choose another name, or move")
    assert not hosts.has_node(1)


@pytest.mark.slow
def test_wiped_members_do_not_bootstrap_a_new_cluster_automatically(hosts: Hosts) -> None:
    del hosts.peers[2]
    hosts.start(1, 2)
    cluster = hosts.wait_until_formed()
    hosts.wipe(1)
    hosts.wipe(2)
    hosts.start(1, 2)
    hosts.wait_for_log(f"for mx1: it was a member of cluster mail, and {hosts.folder / 'mx1'} is empty")
    (hosts.folder / "mx1.member").unlink()
    eventually(lambda: "is waiting for mx2: it was a member" in run(hosts.folder / "mx1", "status").stderr)
    assert not hosts.has_node(1)
    (hosts.folder / "mx2.member").unlink()
    assert hosts.wait_until_formed() != cluster


@pytest.mark.slow
def test_destroy_keeps_the_membership_file_of_another_node_on_the_same_host(hosts: Hosts) -> None:
    marks = hosts.folder / "marks"
    roster = hosts.roster(1, peers=hosts.peers[:1])
    with Service(hosts.folder / "a" / "data", policy=None, nameservers="none", roster=roster, marks=marks):
        (first,) = marks.iterdir()
    with Service(hosts.folder / "b" / "data", policy=None, nameservers="none", roster=roster, marks=marks) as service:
        assert len([*marks.iterdir()]) == 2
        service.node.destroy("mail")
        eventually(lambda: not (hosts.folder / "b" / "data").exists())
    assert [*marks.iterdir()] == [first]


@pytest.mark.slow
def test_health_check_warns_if_the_membership_file_cannot_be_written(hosts: Hosts) -> None:
    directory = hosts.folder / "mx1"
    roster = hosts.roster(1, peers=hosts.peers[:1])
    no_folder = hosts.folder / "file"
    no_folder.touch()
    with Service(directory, policy=None, nameservers="none", roster=roster, marks=no_folder):
        eventually(lambda: f"the mark {no_folder}/" in run(directory, "health").stdout)
        health = run(directory, "health")
        assert health.returncode == 1
        assert "RAFTCLUSTER_MARKS, and restart the node" in health.stdout
    with Service(directory, policy=None, nameservers="none", roster=roster, marks=hosts.folder / "marks") as service:
        assert "mark" not in service.node.status()["alarms"]


@pytest.mark.slow
def test_host_serves_status_and_health_probes_while_waiting_for_peers(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)

    def get(path: str) -> tuple[int, str]:
        context = ssl.create_default_context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=30)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    del hosts.peers[2]
    hosts.start(1, web=f"127.0.0.1:{port}")
    eventually(lambda: "is waiting for mx2: cannot reach" in run(hosts.folder / "mx1", "status").stderr)
    assert run(hosts.folder / "mx1", "status").returncode == 7
    health = run(hosts.folder / "mx1", "health")
    assert health.returncode == 2
    assert "CRITICAL - this host has no node yet, and is waiting for mx2" in health.stdout
    assert get("/live") == (200, "live: waiting for other hosts\n")
    assert get("/ready") == (503, "not ready: waiting for other hosts\n")
    open_node = Service._open_node
    while_opening = []

    def open_and_probe(service: Service) -> object:
        node = open_node(service)
        if service is hosts.services[1]:
            with suppress(OSError):
                while_opening.extend([get("/live"), get("/ready")])
        return node

    monkeypatch.setattr(Service, "_open_node", open_and_probe)
    hosts.start(2)
    hosts.wait_until_formed()
    eventually(lambda: hosts.services[1]._is_started)
    assert get("/live") == (200, "live\n")
    assert while_opening == [(200, "live: starting\n"), (503, "not ready: starting\n")]


@pytest.mark.slow
def test_restored_host_keeps_its_member_name(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    address = hosts.peers[0].removeprefix("mx1=")
    backup = hosts.folder / "backup"
    raftcluster.init(hosts.folder / "former", cluster="mail", node="mx1.example.org", listen=address)
    with raftcluster.Node.open(hosts.folder / "former", nameservers="none", ready_seconds=30) as node:
        node.backup(backup)
    monkeypatch.setattr("platform.node", lambda: "MX1")
    restored = run(hosts.folder / "mx1", "restore", str(backup), "--listen", address, "--json")
    assert json.loads(restored.stdout)["node"] == "mx1.example.org"

    monkeypatch.setattr("platform.node", lambda: "spare")
    with monkeypatch.context() as without_dns:
        without_dns.setattr("raftcluster.transport.sockets.addresses", lambda host: [])
        elsewhere = run(hosts.folder / "spare", "restore", str(backup), "--listen", address)
    assert "spare, is not one of the backup's members (mx1.example.org)" in elsewhere.stderr

    roster = hosts.roster(1, peers=hosts.peers[:1])
    with raftcluster.Node.open(hosts.folder / "mx1", nameservers="none", roster=roster) as node:
        assert "lacks the member mx1.example.org" in eventually(lambda: node.status()["alarms"].get("peers"))


def test_host_waits_until_its_hostname_resolves_to_its_own_address(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = {"mx1.test": "127.0.0.1", "mx2.test": "192.0.2.2"}
    look_up = socket.getaddrinfo

    def resolve(host: str, *arguments: Any, **options: Any) -> Any:
        if names.get(host, "127.0.0.1") != "127.0.0.1":
            raise socket.gaierror("this name is not of this host")
        return look_up(names.get(host, host), *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr("platform.node", lambda: "mx2")
    (port,) = free_ports(1)
    hosts.start(2, peers=f"mx1.test:{port},mx2.test:{port}", node=None, listen=f"127.0.0.1:{port}")
    hosts.wait_for_log("its host name matches mx2.test, but it has the address of mx1.test")
    names.update({"mx1.test": "192.0.2.1", "mx2.test": "127.0.0.1"})
    hosts.wait_for_log("waiting for mx1.test: cannot reach")
    roster = hosts.roster(1, peers=f"mx1.test:{port},mx2.test:{port}")
    answer = protocol.ask(roster, ("127.0.0.1", port), "", protocol.Question("mail", roster.listing, "mx1.test"))
    assert answer == protocol.FormingAnswer(protocol.EMPTY, "mx2.test")


@pytest.mark.nightly
@pytest.mark.slow
def test_listed_host_joins_while_a_voter_is_stopped(hosts: Hosts) -> None:
    hosts.start(1, 2, 3)
    hosts.wait_until_formed()
    hosts.stop(1, 2, 3)
    hosts.peers.append(f"mx4=127.0.0.1:{free_ports(1)[0]}")
    hosts.start(1, 2, 4)
    eventually(lambda: hosts.has_node(4), 60)
    hosts.start(3)
    member = hosts.services[1].node
    eventually(lambda: [each.role for each in member.members.list()] == ["voter"] * 4, 60)


@pytest.mark.nightly
@pytest.mark.slow
def test_wiped_host_joins_once_a_peer_hostname_resolves_again(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """See https://github.com/etcd-io/etcd/issues/7798, where the emptied host exits."""
    known = {"mx3.test"}
    look_up = socket.getaddrinfo

    def resolve(host: str, *arguments: Any, **options: Any) -> Any:
        if host == "mx3.test" and host not in known:
            raise socket.gaierror("this name has no record")
        return look_up("127.0.0.1" if host in known else host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(inviter, "REPLACE_SECONDS", 0)
    listen = hosts.peers[2].removeprefix("mx3=")
    hosts.peers[2] = hosts.peers[2].replace("127.0.0.1", "mx3.test")
    hosts.start(1, 2)
    hosts.start(3, listen=listen)
    cluster = hosts.wait_until_formed()
    known.clear()
    hosts.wipe(2)
    hosts.start(2)
    hosts.wait_for_log("mx2 cannot look up mx3.test")
    known.add("mx3.test")
    assert hosts.wait_until_formed() == cluster


@pytest.mark.slow
def test_failing_joins_back_off_and_raise_an_alarm(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: Any) -> None:
        raise Rejected("the clocks differ")

    monkeypatch.setattr("raftcluster.membership.joining.admission.Admission._check_clock", fail)
    monkeypatch.setattr(inviter, "FORMING_ALARM_SECONDS", 0)
    del hosts.peers[2]
    hosts.start(1, 2)
    for seconds in (0.2, 0.4, 0.8):
        hosts.wait_for_log(f"joining failed; retrying in {seconds} s: the clocks differ")
    member = hosts.services[1].node
    eventually(lambda: "mx2 cannot join: its attempts fail" in member.status()["alarms"].get("forming", ""))


@pytest.mark.parametrize(
    "peers",
    [
        "mx1.test,mx2.test",
        " MX1.test. , mx2.test:9777,\r\n",
        '"mx1.test mx2.test"',
        "['mx1.test', 'mx2.test']",
        ["mx1.test=mx1.test", "mx2.test"],
    ],
)
def test_peer_list_is_parsed_in_common_formats(hosts: Hosts, peers: str) -> None:
    assert hosts.roster(1, peers=peers).listing == "mx1.test,mx2.test"


def test_addresses_in_the_peer_list_are_normalized(hosts: Hosts) -> None:
    roster = hosts.roster(1, peers="a=2001:DB8:0::1 b=[2001:db8::2] c=[::1]:7 127.0.0.1:8", node=None, listen="[::1]:7")
    assert roster.listing == "a=[2001:db8::1],b=[2001:db8::2],c=[::1]:7,127.0.0.1:8"
    assert roster.own_entry() == ("c", ("::1", 7))


@pytest.mark.parametrize(
    "peers", [",", "a,A.", "a=h,b=h", "a:0", "a:x", "http://a", "::1", "0.0.0.0", "a=", "{{ hosts }}"]
)
def test_invalid_peer_list_is_rejected(hosts: Hosts, peers: str) -> None:
    with pytest.raises(Rejected, match="list the hosts as"):
        hosts.roster(1, peers=peers)


def test_secret_file_is_decoded_and_validated(tmp_path: Path) -> None:
    def read(content: bytes) -> bytes:
        (tmp_path / "secret").write_bytes(content)
        return Roster.read("mail", "mx1", tmp_path / "secret").secret

    for encoding in ("ascii", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be"):
        assert read(f" {SECRET[:40]}\r\n{SECRET[40:]}\r\n".encode(encoding)) == SECRET.encode()
    raw = b"\n" + bytes.fromhex(SECRET)[2:] + b" "
    assert read(raw) == raw
    assert read(f"{SECRET}\xa0\r\n\x1a".encode("cp1252")) == SECRET.encode()
    assert read(f"ä {SECRET}\n".encode("utf-8-sig")) == f"ä{SECRET}".encode()
    for binary in (
        b"\xff\xfe" + raw,
        b"\xef\xbb\xbf" + raw,
        f"{SECRET}\0\n".encode(),
        f"ä{SECRET}\n".encode("cp1252"),
        f"ä{SECRET}\n".encode("utf-16"),
    ):
        assert read(binary) == binary
    for weak in (b"", b"hunter2\n", b"ab" * 32, SECRET[:31].encode() + b"\n"):
        with pytest.raises(Refusal, match=r"too weak.*openssl rand"):
            read(weak)
    for unreadable in (tmp_path, tmp_path / "absent", SECRET):
        with pytest.raises(Refusal, match="cannot be read") as raised:
            Roster.read("mail", "mx1", unreadable)
        assert SECRET not in str(raised.value)


@pytest.mark.parametrize(("closed", "remedy"), [("file", "name that copy"), ("folder", "file to /etc")])
def test_unreadable_secret_file_error_suggests_a_fix(closed: str, remedy: str) -> None:
    user = os.geteuid()
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # Other users cannot reach the folders of pytest.
        file = Path(folder, "secret")
        file.write_text(SECRET)
        file.chmod(0o000 if closed == "file" else 0o644)
        file.parent.chmod(0o000 if closed == "folder" else 0o755)
        os.seteuid(user or 65_534)
        try:
            with pytest.raises(Refusal, match=f"Permission denied.*{remedy}"):
                Roster.read("mail", "mx1", file)
        finally:
            os.seteuid(user)


def test_docs_and_systemd_unit_use_the_same_unix_group() -> None:
    root = Path(__file__).parents[2]
    groups = re.findall(r"(?m)^Group=(\w+)", (root / "examples/raftcluster.service").read_text())
    assert re.findall(r"-g (\w+)", (root / "docs/cluster/forming.md").read_text()) == groups


@pytest.mark.slow
@pytest.mark.parametrize(
    "secret",
    [
        "12345678" * 4,
        "changeme-" * 3 + "changeme",
        "{{ vault_raftcluster_forming_secret }}",
        "<%= @raftcluster_forming_secret_text %>",
        "${RAFTCLUSTER_FORMING_SECRET_OF_PRODUCTION}",
    ],
)
def test_bootstrap_rejects_a_weak_secret(hosts: Hosts, secret: str) -> None:
    roster = hosts.roster(1, secret, peers=hosts.peers[:1])  # A member that has this secret can still start.
    with pytest.raises(Refusal, match=r"too weak.*openssl rand") as raised:
        Service(hosts.folder / "mx1", policy=None, nameservers="none", roster=roster).form()
    assert "".join(secret.split()) not in str(raised.value) + hosts.log.text
    assert not hosts.has_node(1)


def test_serve_with_peers_requires_a_name_and_a_secret_file(tmp_path: Path) -> None:
    done = run(tmp_path, "serve", "--peers", "mx1")
    assert done.returncode == 2
    assert "--name (RAFTCLUSTER_NAME) and --secret-file" in done.stderr


def test_missing_or_ambiguous_local_host_in_the_peer_list_is_rejected(hosts: Hosts) -> None:
    with pytest.raises(Refusal, match="this host, mx4, is not on the list"):
        hosts.roster(4).own_entry()
    with pytest.raises(Refusal, match=r"matches mx1 and mx2 and mx3 in the list.*--node"):
        hosts.roster(1, node=None).own_entry()


@pytest.mark.nightly
@pytest.mark.slow
def test_bootstrap_waits_until_hosts_agree_on_whether_mail_is_enabled(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts.start(1, 2, mail=False)
    hosts.start(3)
    hosts.wait_for_log(
        "for mx3: the cluster is configured with mail there, and without here (give --no-mail to every host"
    )
    hosts.wait_for_log("for mx1: the cluster is configured without mail there, and with here")
    assert not hosts.has_node(1)
    hosts.stop(3)
    hosts.start(3, mail=False)
    cluster = hosts.wait_until_formed()
    assert [each.node.has_mail for each in hosts.services.values()] == [False] * 3
    assert "follows the cluster" not in hosts.log.text

    monkeypatch.setattr(inviter, "REPLACE_SECONDS", 0)
    hosts.wipe(1)
    hosts.start(1)
    assert hosts.wait_until_formed() == cluster
    assert not hosts.services[1].node.has_mail
    hosts.wait_for_log(
        "was created without mail, but this host's settings lack --no-mail; the node follows the cluster"
    )


def test_mail_options_are_refused_when_forming_a_cluster_without_mail(hosts: Hosts) -> None:
    with pytest.raises(Refusal, match="a cluster without mail has no shared tables"):
        Service(hosts.folder / "mx1", roster=hosts.roster(1, mail=False), files=hosts.folder / "tables")


@pytest.mark.slow
def test_status_suggests_starting_a_host_that_stopped_before_joining(hosts: Hosts) -> None:
    hosts.start(2)
    hosts.wait_for_log("waiting for")
    hosts.stop(2)
    step = json.loads(run(hosts.folder / "mx2", "status", "--json").stdout)["error"]["next_step"]
    assert step["command"] == "systemctl start raftcluster"
    hosts.start(1, 2, 3)
    hosts.wait_until_formed()


@pytest.mark.slow
def test_replayed_join_request_is_rejected(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG", "raftcluster")
    sent = []
    send = TlsStream.send

    def record(stream: TlsStream, value: Value, *arguments: float) -> None:
        sent.append(value)
        send(stream, value, *arguments)

    monkeypatch.setattr(TlsStream, "send", record)
    roster = hosts.roster(1)
    address = roster.hosts["mx1"]
    raftcluster.init(hosts.folder / "mx1", cluster="mail", node="mx1", listen=address)
    with raftcluster.Node.open(hosts.folder / "mx1", nameservers="none", roster=roster) as node:
        protocol.ask(roster, address, "", protocol.Question("mail", "", "mx2", True))
        question = next(each for each in sent if isinstance(each, dict) and "form" in each)
        with closing(dial_any_cluster(address, "")) as stream:
            stream.receive()
            stream.send(question)
            assert stream.receive()["refused"] == protocol.OTHER_SECRET
        node.backup(hosts.folder / "backup")
    assert SECRET not in repr(sent)
    assert SECRET not in caplog.text
    assert SECRET.encode() not in (hosts.folder / "backup").read_bytes()
