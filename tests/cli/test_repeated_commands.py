"""Membership commands validate their arguments first, are safe to retry, and report the outcome of their change."""

import json
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import InProgress, OutcomeUnknown, Rejected, TryAgain, Unavailable, errors
from raftcluster.calls import protocol
from raftcluster.membership import api
from raftcluster.membership.joining import join as joining
from raftcluster.membership.reporting.confirmation import confirm_join
from raftcluster.storage.directory import REMOVED, DataDirectory
from raftcluster.testing import Cluster
from raftcluster.testing.cluster import REALM
from tests.support.builders import make_control_server
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

SECONDS = 60


@pytest.fixture
def form_cluster() -> Iterator[Any]:
    """Return a function that forms a cluster whose node mx0 takes commands."""
    with ExitStack() as stack:

        def formed(voters: int, observers: int = 0) -> Cluster:
            cluster = stack.enter_context(Cluster(voters, observers=observers, mail=False, replay=False))
            stack.enter_context(closing(make_control_server(cluster[0], cluster.path(0) / "control.sock"))).start()
            return cluster

        yield formed


def output(directory: Path, line: str, status: int = 0, given: str = "") -> str:
    done = run(directory, *line.split(), given=given)
    assert done.returncode == status, f"{line}: {done.stderr}"
    return done.stdout + done.stderr


def join_line(cluster: Cluster, name: str) -> str:
    port = cluster[0].members.get("mx0").port
    return f"join 127.0.0.1:{port} --node {name} --listen 127.0.0.1:{free_ports(1)[0]} --realm {REALM}"


@pytest.mark.slow
def test_invalid_arguments_leave_the_cluster_state_unchanged(form_cluster: Any) -> None:
    cluster = form_cluster(2)
    members = cluster[0].members

    def state() -> object:
        return [each.name for each in members.list()], members.features(), cluster[0].tokens.list()

    before = state()
    for line in (
        "members replace mx1 not_a_name!",
        "members replace mx1 mx2 --ttl 31d",
        "members replace mx1 mx0",
        "members replace mx9 mx2",
        "members remove mx9",
        "members rename mx9 mx1",
        "members rename-product /1",
        "members add not_a_name! --observer",
        "invite mx2 --observer --ttl 31d",
    ):
        output(cluster.path(0), line, Rejected.exit_code)
        assert state() == before, line


@pytest.mark.slow
def test_membership_commands_are_idempotent(form_cluster: Any, tmp_path: Path) -> None:
    cluster = form_cluster(1, observers=2)
    here, members = cluster.path(0), cluster[0].members
    assert "members role mx1 voter" in output(here, "transfer mx1", Rejected.exit_code)
    for line in ("members rename mx1 web1", "members role mx2 observer", "members prefer mx0", "transfer mx0"):
        assert output(here, line) == output(here, line)
    assert output(here, "members list") == output(here, "members")

    cluster.stop(2)
    assert output(here, "members remove mx2").startswith("removed mx2")
    assert output(here, "members remove mx2").startswith("mx2 has already been removed")
    assert "mx2" in output(here, "members --removed list")

    cluster.stop(1)
    members.remove("web1")  # The first half of a replacement.
    token = run(here, "members", "replace", "web1", "web2").stdout
    join = join_line(cluster, "web2") + " --json"
    first, again = (run(tmp_path / "web2", *join.split(), given=token) for _ in range(2))
    assert (first.returncode, again.returncode) == (0, 0), first.stderr + again.stderr
    assert json.loads(first.stdout) == json.loads(again.stdout)
    assert members.get("web2").role == "observer"
    done = run(here, "members", "replace", "web1", "web2")
    assert (done.returncode, done.stdout) == (0, "")
    assert "already been replaced" in done.stderr
    output(here, "members replace web1 mx0", Rejected.exit_code)

    # A new token is a new request, which the old directory does not fulfill.
    token = run(here, "members", "replace", "web2", "web2").stdout
    output(tmp_path / "web2", join, raftcluster.StorageRefusal.exit_code, token)
    first, again = (run(tmp_path / "web2", "rejoin", "--invited", "--json", given=token) for _ in range(2))
    assert (first.returncode, first.stdout) == (0, again.stdout), first.stderr + again.stderr

    # A removed member must not be confused with a later member of the same name.
    members.rename("web2", "web3")
    for line in ("members remove web2", "members replace web2 web4"):
        assert "renamed to web3" in output(here, line, Rejected.exit_code)
    members.remove("web3")
    assert "has since been removed" in output(tmp_path / "web2", "rejoin --invited", Rejected.exit_code, token)
    for number in (1, 2):  # Or the cluster's final check would wait for these nodes to learn of their removal.
        (cluster.path(number) / REMOVED).touch()


@pytest.mark.slow
def test_command_succeeds_if_an_identical_command_finishes_concurrently(
    form_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = form_cluster(1, observers=2)
    members, read, caller = cluster[0].members, api.read, threading.current_thread()
    cluster.stop(2)
    (cluster.path(2) / REMOVED).touch()  # Or the cluster's final check would wait for it to learn of its removal.
    stale = []
    monkeypatch.setattr(
        api, "read", lambda host: stale.pop() if stale and threading.current_thread() is caller else read(host)
    )
    propose = api.propose  # A node that has committed a command has also applied everything before it.
    monkeypatch.setattr(api, "propose", lambda *arguments, **named: stale.clear() or propose(*arguments, **named))
    for command, name in ((lambda: members.rename("mx1", "web1"), "web1"), (lambda: members.remove("mx2"), "mx2")):
        before = read(cluster[0])
        command()
        for reads in range(1, 6):
            stale[:] = [before] * reads
            assert command().name == name
            stale.clear()


@pytest.mark.slow
def test_join_can_be_retried_after_a_lost_response(
    form_cluster: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = form_cluster(1)
    token, join = str(cluster[0].members.invite("mx1")), join_line(cluster, "mx1")
    receive = vars(joining)["receive_bundle"]

    def lose(*arguments: Any) -> None:
        receive(*arguments)
        raise Unavailable("the connection was closed")

    with monkeypatch.context() as patch:
        patch.setattr(joining, "receive_bundle", lose)
        output(tmp_path / "mx1", join, OutcomeUnknown.exit_code, token)
    assert cluster[0].members.get("mx1").role == "learner"
    output(tmp_path / "mx1", join, 0, token)

    # The learner never starts, so it cannot get its vote.
    output(cluster.path(0), "transfer mx1", TryAgain.exit_code)
    with pytest.raises(InProgress):
        cluster[0].members.set_role("mx1", "voter", deadline=0)


@pytest.mark.slow
def test_repeated_join_verifies_that_the_host_is_still_a_member(form_cluster: Any, tmp_path: Path) -> None:
    cluster, other = form_cluster(1), form_cluster(1)
    host = tmp_path / "mx1"
    token, join = str(cluster[0].members.invite("mx1")), join_line(cluster, "mx1")
    elsewhere = join.replace(join.split()[1], join_line(other, "mx1").split()[1], 1)
    output(host, join, 0, token)
    assert "no member confirms" not in output(host, join, 0, token)

    cluster.stop(0)
    assert "no member confirms" in output(host, join, 0, token)
    assert "another cluster" in output(host, elsewhere, Rejected.exit_code, token)

    cluster.start(0)
    cluster[0].members.remove("mx1")
    assert "rejoin --invited" in output(host, join, Rejected.exit_code, token)
    output(host, "rejoin --invited", 0, str(cluster[0].members.invite("mx1")))


@pytest.mark.slow
def test_repeated_join_warns_if_the_address_belongs_to_another_cluster(form_cluster: Any, tmp_path: Path) -> None:
    cluster, other = form_cluster(1), form_cluster(1)
    host = tmp_path / "mx1"
    token, join = str(cluster[0].members.invite("mx1")), join_line(cluster, "mx1")
    to_reused_host = join.replace(join.split()[1], join_line(other, "mx1").split()[1], 1)
    output(host, join, 0, token)
    with raftcluster.Node(host):
        eventually(lambda: cluster[0].members.get("mx1").role == "voter", SECONDS)

    cluster.stop(0)
    assert "another cluster" in output(host, to_reused_host, 0, token)

    # The only member of a cluster needs no confirmation, because no other member could have removed it.
    warnings: list[str] = []
    confirm_join(DataDirectory.look(other.path(0)), None, warnings.append)
    assert warnings == []


@pytest.mark.slow
def test_certificate_rotation_commands_are_safe_to_repeat(form_cluster: Any) -> None:
    cluster = form_cluster(3)
    here, certs = cluster.path(0), cluster[0].certs
    output(here, "certs rotate --abort", Rejected.exit_code)
    interrupted = certs.rotate()
    assert f"generation {interrupted + 1}: in force" in output(here, "certs rotate")
    cluster.stop(2)
    certs.rotate()  # It waits for mx2.
    assert output(here, "certs rotate --abort") == output(here, "certs rotate --abort")


@pytest.mark.slow
def test_errors_say_whether_a_change_was_rejected_or_is_in_progress(form_cluster: Any) -> None:
    cluster = form_cluster(3)
    here, node = cluster.path(0), cluster[0]
    node.transfer("mx0", deadline=SECONDS)
    eventually(lambda: node.certs.show().pending is None, SECONDS, "no generation is pending")
    cluster.stop(2)
    eventually(lambda: sum(row["linked"] for row in node.status()["members"] if row["name"] == "mx2") == 0, SECONDS)
    assert "would-lose-quorum" in output(here, "members remove mx1 --json", TryAgain.exit_code)
    with pytest.raises(Unavailable, match="mx2 is down") as caught:
        node.transfer("mx2", deadline=0)
    assert caught.type is Unavailable

    number = node.certs.rotate()  # It waits for mx2.
    assert "generation-under-way" in output(here, "certs rotate --no-wait --json", TryAgain.exit_code)
    with pytest.raises(InProgress):
        raftcluster.Client(here / "control.sock").certs.wait(number, seconds=0)

    with pytest.raises(InProgress):
        node.members.remove("mx2", wait_s=0)
    output(here, "members remove mx2")

    cluster.kill(1)
    assert "no quorum" in output(here, "members remove mx2", TryAgain.exit_code)
    cluster.start(1)
    (cluster.path(2) / REMOVED).touch()  # As its node does when it learns of the removal.
    assert "already been removed" in output(cluster.path(2), "members remove mx2")
    output(cluster.path(2), "members remove mx1", raftcluster.NotRunning.exit_code)


@pytest.mark.parametrize("kind", [InProgress, TryAgain])
def test_error_keeps_its_class_on_the_socket(kind: type[errors.RaftclusterError]) -> None:
    described = protocol.describe(kind("text"))
    assert type(protocol.revive(described)) is kind


@pytest.mark.parametrize("command", ["join", "rejoin"])
@pytest.mark.parametrize(
    ("typed", "address"),
    [
        ("mx1", ("mx1", 9777)),
        ("mx1:25", ("mx1", 25)),
        ("2001:db8::1", ("2001:db8::1", 9777)),
        ("[2001:db8::1:25]", ("2001:db8::1:25", 9777)),
        ("[::1]:25", ("::1", 25)),
        ("::1:25", ("::1", 25)),
        ("9777", None),
        ("mx1:", None),
    ],
)
def test_join_address_uses_the_default_port_if_none_is_given(
    command: str, typed: str, address: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, address: object, **__: object) -> None:
        raise Rejected(repr(address))

    monkeypatch.setattr(raftcluster, command, refuse)
    printed = output(tmp_path, f"{command} {typed}", Rejected.exit_code if address else 2)
    assert address is None or repr(address) in printed
