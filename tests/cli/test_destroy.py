"""`destroy --this-host` clears one host and no other, and a repeated `destroy` finishes or says that it is done."""

import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.errors import Removed
from raftcluster.internal import failpoints
from raftcluster.lifecycle import destruction, host_teardown, teardown_watch
from raftcluster.lifecycle.backup import recovery
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.membership.changes import promotion
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.teardown import cleanup
from raftcluster.membership.teardown.destruction_recorder import DestructionRecorder
from raftcluster.storage.directory import DataDirectory, archive
from tests.support.clusters import SECONDS, Cluster
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes", "short_recovery_delays")

CLEAR = ("destroy", "--this-host", "--confirm", "test")


def succeeds(path: Path, *arguments: str, given: str = "") -> Any:
    done = run(path, *arguments, "--json", given=given)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def init(path: Path) -> None:
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))


def assert_clear(path: Path) -> None:
    assert not path.exists()
    assert not list(archive(path).glob("*.tombstone"))
    again = run(path, "destroy", "--this-host")
    assert (again.returncode, "nothing to do" in again.stdout) == (0, True)


@pytest.fixture
def running() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def serve(running: ExitStack, path: Path) -> Service:
    return running.enter_context(Service(path, policy=None, ready_seconds=0, give_up_vote=False))


@pytest.fixture
def no_wait_for_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(destruction, "QUORUM_SECONDS", 0.2)
    monkeypatch.setattr("raftcluster.server.service.READY_SECONDS", 0.0)


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.usefixtures("no_wait_for_quorum")
def test_destroy_can_wipe_one_host_without_destroying_the_cluster(tmp_path: Path, running: ExitStack) -> None:
    with Cluster(tmp_path / "hosts", 3) as cluster:
        first, second, third = map(cluster.path, range(3))
        join = ("join", f"127.0.0.1:{cluster.ports[0]}", "--node", "mx2", "--listen", f"127.0.0.1:{cluster.ports[2]}")
        cluster.stop(1)
        service = serve(running, second)
        eventually(lambda: len(service.node.status()["members"]) == 3 and service.node.status()["leader"], SECONDS)

        # A working member is refused, before the prompt.
        for arguments in (CLEAR, CLEAR[:2], (*CLEAR[:2], "--dry-run")):
            refused = run(second, *arguments)
            assert (refused.returncode, f"raftcluster -C {second} members remove mx1" in refused.stderr) == (4, True)

        # A host is removed while it is down. It does not count as joined, and stops once it reaches a member.
        cluster.stop(2)
        assert not succeeds(third, *join, "--if-needed")["changed"]
        eventually(lambda: run(second, "members", "remove", "mx2").returncode == 0, SECONDS)
        assert run(third, *join, "--if-needed").returncode == Removed.exit_code
        with pytest.raises(Removed), Service(third, policy=None, ready_seconds=0) as returned:
            returned.wait(SECONDS)

        token = run(second, "invite", "mx2").stdout
        init_again = ("init", "--name", "test", *join[2:])
        for arguments in (join, (*join, "--if-needed"), init_again, ("status",), ("destroy", "--confirm", "test")):
            refused = run(third, *arguments, given=token)
            assert refused.returncode != 0
            assert f"raftcluster -C {third} destroy --this-host" in refused.stdout + refused.stderr, arguments
        with pytest.raises(Removed, match="destroy --this-host"):
            raftcluster.Node.open(third)
        assert succeeds(third, "destroy", "--this-host", given="test\n")["changed"]
        assert_clear(third)
        eventually(lambda: run(third, *join, given=token).returncode == 0, SECONDS, "it joins again")

        # A stopped member is cleared, and the others go on.
        succeeds(third, *CLEAR)
        assert_clear(third)
        succeeds(second, "config", "set", "still", "working")

        # A running node without a quorum is cleared, and the remaining host keeps its data.
        cluster.stop(0)
        eventually(lambda: not any(row["linked"] for row in service.node.status()["members"] if row["name"] == "mx0"))
        assert run(second, "destroy", "--this-host", "--confirm", "other").returncode == 4
        event_id = succeeds(second, *CLEAR, "--reason", "retired")["event_id"]
        assert service.wait(SECONDS)
        assert_clear(second)
        (event,) = [each for each in raftcluster.read_events(second) if each["event"] == "node-destroyed"]
        assert (event["fields"]["event_id"], event["fields"]["reason"]) == (event_id, "retired")
        raftcluster.backup.recover(first, confirm="test")


def test_dry_run_lists_quarantined_mail_and_changes_nothing(tmp_path: Path) -> None:
    path = tmp_path / "mx0"
    init(path)
    for folder, count in (("quarantine", 2), ("quarantine-former", 1)):
        (path / folder).mkdir()
        for number in range(count):
            (path / folder / f"{number:032x}").write_text("Subject: held\n")
            (path / folder / f"{number:032x}.envelope").touch()
    before = sorted(tmp_path.rglob("*"))
    plan = succeeds(path, "destroy", "--this-host", "--dry-run")
    assert [loss.partition(")")[0] for loss in plan["losses"]] == [
        "the held messages on this host (2",
        "the held messages of a former cluster (1",
    ]
    declined = run(path, "destroy", "--this-host", given="no\n")
    assert (declined.returncode, plan["losses"][0] in declined.stderr) == (4, True)
    assert run(path, *CLEAR, "--every-node").returncode == 2
    assert run(path, "destroy", "--tombstone", "-", "--dry-run").returncode == 2
    assert sorted(tmp_path.rglob("*")) == before


def test_destroy_does_not_modify_a_directory_without_a_node(tmp_path: Path) -> None:
    (tmp_path / "letter").touch()
    assert not succeeds(tmp_path, *CLEAR)["changed"]
    (tmp_path / "VERSION").write_text("1.0\n")
    assert run(tmp_path, *CLEAR).returncode == 8
    assert sorted(each.name for each in tmp_path.iterdir()) == ["VERSION", "letter"]


@pytest.mark.parametrize("damage", ["node.json is cut off", "node.json is gone", "only the mark is left"])
def test_destroy_cleans_up_a_damaged_node(tmp_path: Path, damage: str) -> None:
    path = tmp_path / "mx0"
    init(path)
    mark = Mark(path, None)
    mark.write()
    if damage == "node.json is cut off":
        (path / "node.json").write_text("{")
    elif damage == "node.json is gone":
        (path / "node.json").unlink()
    else:
        shutil.rmtree(path)
    assert run(path, "destroy", "--this-host", "--confirm", "other").returncode == 4
    assert succeeds(path, *CLEAR)["changed"]
    assert_clear(path)
    assert not mark.file.exists()


def test_destroy_refuses_a_directory_locked_by_an_unresponsive_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(teardown_watch, "STOP_SECONDS", 0.0)
    path = tmp_path / "mx0"
    init(path)
    with DataDirectory.open(path):
        refused = run(path, *CLEAR)
    assert (refused.returncode, "stop the node" in refused.stderr) == (8, True)
    assert (path / "node.json").exists()


@pytest.mark.slow
def test_rerunning_destroy_completes_an_interrupted_teardown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    template = tmp_path / "template"
    init(template)
    steps_left = 0

    def interrupt(name: str) -> None:
        nonlocal steps_left
        steps_left -= 1
        if steps_left == 0:
            raise KeyboardInterrupt

    monkeypatch.setattr(failpoints, "reach", interrupt)
    for steps in range(1, 100):
        path = tmp_path / str(steps) / "mx0"
        shutil.copytree(template, path)
        steps_left = steps
        if run(path, *CLEAR).returncode == 0:
            break
        if (path / "DESTROYED").exists():
            refused = run(path, "init", "--name", "new", "--listen", "127.0.0.1:1")
            assert (refused.returncode, "destroy --this-host" in refused.stderr) == (8, True)
            assert "destroy --this-host" in run(path, "status").stdout
        succeeds(path, *CLEAR)
        assert not list(path.glob("*"))
    assert 10 < steps < 99


def test_concurrent_teardowns_of_a_host_all_succeed(tmp_path: Path) -> None:
    path = tmp_path / "mx0"
    init(path)
    with DataDirectory.open(path) as directory:
        cleanup.mark(directory, "event")
    with ThreadPoolExecutor() as pool:
        for each in [pool.submit(destruction.finish, path) for _ in range(4)]:
            each.result()
    assert host_teardown.describe(path) is None


@pytest.mark.slow
def test_repeated_destroy_reports_that_the_cluster_is_already_destroyed(tmp_path: Path, running: ExitStack) -> None:
    path = tmp_path / "mx0"
    init(path)
    service = running.enter_context(Service(path, policy=None, ready_seconds=SECONDS))
    assert "without --this-host" in run(path, *CLEAR).stderr
    first = succeeds(path, "destroy", "--confirm", "test")
    assert service.wait(SECONDS)
    running.close()
    again = succeeds(path, "destroy", "--confirm", "test")
    assert again["event_id"] == first["event_id"]
    assert "already destroyed" in run(path, "destroy").stdout
    assert succeeds(path, "destroy", "--tombstone", again["tombstone"]) == {"event_id": first["event_id"]}
    assert run(path, "destroy", "--confirm", "other").returncode == 7
    status = run(path, "status")
    assert status.returncode == 7
    assert "cluster test was destroyed" in status.stdout
    assert "restore" in status.stdout, "a later node in this directory may have been lost"

    # The tombstone says nothing about a later cluster of the same name, even if that cluster's node is lost.
    init(path)
    moved = path.rename(tmp_path / "moved")
    assert run(path, "destroy", "--confirm", "test").returncode == 7
    assert "was destroyed" not in run(path, "status").stdout
    moved.rename(path)
    assert run(path, "destroy", "--confirm", "test").returncode == 7
    assert f"stays in {archive(path)}; you may delete it, but keep the tombstones" in run(path, *CLEAR).stdout
    assert run(path, "destroy", "--confirm", "test").returncode == 7
    assert f"the node in {path} was destroyed" in run(path, "status").stdout

    shutil.rmtree(archive(path))
    assert f"{path} does not exist" in run(path, "status").stdout
    init(path)
    assert f"stays in {archive(path)}; you may delete that folder" in run(path, *CLEAR).stdout


@pytest.mark.slow
def test_replacing_a_member_suggests_wiping_the_old_host(tmp_path: Path, running: ExitStack) -> None:
    with Cluster(tmp_path / "hosts", 2) as cluster:
        cluster.nodes[0].members.remove("mx1")
        cluster.stop(1)
        cluster.stop(0)
        path = cluster.path(0)
        service = running.enter_context(Service(path, policy=None, ready_seconds=SECONDS))
        replaced = run(path, "members", "replace", "mx1", "mx2", "--address", "127.0.0.1")
        assert replaced.stdout.startswith("rc1.")
        assert replaced.stdout.count("\n") == 1
        assert replaced.stderr.startswith("mx1 has been removed\n")
        assert "on mx1, run raftcluster destroy --this-host --keep-data" in replaced.stderr
        reused = run(path, "members", "replace", "mx1", "mx1", "--address", "127.0.0.1")
        assert "on mx1, run raftcluster destroy --this-host --keep-software --keep-data" in reused.stderr
        destroyed = run(path, "destroy", "--every-node", "--confirm", "test")
        assert "removed earlier are not affected: mx1\n" in destroyed.stdout
        assert service.wait(SECONDS)


@pytest.mark.slow
def test_cluster_is_recoverable_after_a_failed_destroy(
    tmp_path: Path, running: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def signer_is_gone(*_: object) -> None:
        raise raftcluster.Unavailable("the test withholds the signature")

    with Cluster(tmp_path / "hosts", 2) as cluster:
        path = cluster.path(0)
        cluster.stop(0)
        running.enter_context(Service(path, policy=None, ready_seconds=SECONDS, give_up_vote=False))
        with monkeypatch.context() as patched:
            patched.setattr(DestructionRecorder, "signing", signer_is_gone)
            patched.setattr(teardown_watch, "TEARDOWN_SECONDS", 0.5)
            for is_repeated in (False, True):
                if is_repeated:
                    cluster.stop(1)
                stuck = run(path, "destroy", "--confirm", "test", "--every-node")
                assert (stuck.returncode, "destroy --this-host" in stuck.stderr) == (20, True), stuck.stderr
            running.close()
        raftcluster.backup.recover(path, confirm="test")
        with raftcluster.Node.open(path, ready_seconds=SECONDS) as node:
            node.config.set("is", "usable")
        succeeds(cluster.path(1), *CLEAR)
        assert_clear(cluster.path(1))


@pytest.mark.slow
def test_destroy_is_rejected_when_too_many_members_are_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path / "hosts", 4) as cluster:
        # The chain goes on naming four voters, as it does for a moment during every removal.
        monkeypatch.setattr(decisions, "_is_time_to_renew", lambda view, local: False)
        monkeypatch.setattr(promotion, "wanted_voters", lambda voters, members: voters)
        monkeypatch.setattr("raftcluster.membership.api.RENEWAL_TIMEOUT", 0.0)
        node = cluster.nodes[0]
        cluster.stop(3)
        with suppress(raftcluster.InProgress):
            eventually(lambda: node.status()["leader"] in {each.id for each in cluster.nodes.values()}, SECONDS)
            node.members.remove("mx3", wait_s=0.1)
        eventually(lambda: all(len(each.members.list()) == 3 for each in cluster.nodes.values()), SECONDS)
        assert len(node.teardown.plan()) == 3

        cluster.stop(2)
        eventually(lambda: not any(row["linked"] for row in node.status()["members"] if row["name"] == "mx2"))
        with pytest.raises(raftcluster.TryAgain, match=r"down: mx2.*destroy --this-host"):
            node.destroy("test", every_node=True)
        assert node.teardown.progress() == {"event_id": None}
        cluster.stop(0)
        monkeypatch.setattr(recovery, "changes_only_on", lambda *_: None)  # mx1 may happen to have a later entry.
        with (
            raftcluster.Node.open(cluster.path(2), ready_seconds=0),
            pytest.raises(raftcluster.Rejected, match="major"),
        ):
            raftcluster.backup.recover(cluster.path(0), confirm="test")
        assert raftcluster.backup.recover(cluster.path(0), confirm="test").removed == ["mx1", "mx2"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--keep-data",)])
def test_destroy_names_a_host_that_it_has_not_reached(
    tmp_path: Path, running: ExitStack, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    monkeypatch.setattr(destruction, "REACH_SECONDS", 0.1)
    monkeypatch.setattr("raftcluster.membership.teardown.destruction.FAREWELL_TIMEOUT", 0.1)
    with Cluster(tmp_path / "hosts", 1, observers=1) as cluster:
        cluster.stop(1)
        cluster.stop(0)
        running.enter_context(Service(cluster.path(0), policy=None, ready_seconds=SECONDS))
        done = run(cluster.path(0), "destroy", "--every-node", "--confirm", "test", "--json", *options)
        assert done.returncode == raftcluster.Incomplete.exit_code
        assert json.loads(done.stdout)["missing"] == ["mx1"]
        if options:
            assert "another host has too: mx1 (start their nodes" in done.stderr
            assert "waits for its cluster, run raftcluster destroy --this-host --keep-data there" in done.stderr
        else:
            assert "data and keys: mx1 (on each of them, run raftcluster destroy --this-host --keep-data" in done.stderr

        left = run(cluster.path(1), "destroy", "--this-host", "--keep-data", "--confirm", "test")
        assert (left.returncode, "as a separate cluster" in left.stderr) == (0, True)
        assert "restarts by itself" not in left.stdout
