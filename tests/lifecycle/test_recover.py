"""Recovery from a lost quorum: a survivor becomes a new cluster, and former members are refused with the reason."""

import json
import os
import shutil
from collections.abc import Callable
from dataclasses import astuple, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, backup
from raftcluster.codec import pack, unpack
from raftcluster.errors import LinkRefused, Rejected, StorageFailed, StorageFull, StorageRefusal, Unavailable
from raftcluster.lifecycle.backup.offline import StoppedNode
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.recovery_statement import RecoveryInquiry, RecoveryStatement
from raftcluster.storage import segment
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.log import LogStore
from raftcluster.transport.certificates import fingerprint, issue, make_request
from raftcluster.transport.connect import dial_rooted
from tests.support.clusters import Cluster
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]


@pytest.fixture(autouse=True)
def quick_inquiry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.node.membership.RecoveryInquiry", partial(RecoveryInquiry, look_s=0.1))
    monkeypatch.setattr("raftcluster.membership.trust.recovery_statement.RETRY_INTERVAL", 0.5)


class ClusterWithoutQuorum:
    """Three stopped nodes, one of which has stopped after the others."""

    def __init__(self, folder: Path) -> None:
        self.cluster = Cluster(folder, 3, lambda: [Counter()])
        nodes = self.cluster.nodes
        nodes[0].config.set("antispam/threshold", 5)
        for number in range(20):
            nodes[number % 3].propose("counter", "a")
        nodes[0].greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
        self.survivor = next(number for number in (2, 1) if number != self.cluster.leader())
        self.name = nodes[self.survivor].name
        eventually(self.cluster.settled)
        self.former = nodes[0].cluster_id
        self.path = self.cluster.path(self.survivor)
        self.others = [number for number in range(3) if number != self.survivor]
        for number in self.others:
            self.cluster.stop(number)
        self.cluster.close()

    def recover(self, path: Path | None = None) -> backup.Recovered:
        return backup.recover(
            path or self.path, confirm="test", machines=[Counter()], author="admin", reason="two are on fire"
        )


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> ClusterWithoutQuorum:
    return ClusterWithoutQuorum(tmp_path_factory.mktemp("template"))


@pytest.fixture
def copy(template: ClusterWithoutQuorum, tmp_path: Path) -> Path:
    """The survivor's directory."""
    shutil.copytree(template.path, tmp_path / "node")
    return tmp_path / "node"


def files(path: Path) -> dict[str, bytes]:
    """The files of a directory, without LMDB's and the lock."""
    found = sorted(each for each in path.rglob("*") if each.is_file() and each.suffix != ".mdb" and each.name != "LOCK")
    return {str(each.relative_to(path)): each.read_bytes() for each in found}


def recoveries(path: Path) -> list[dict[str, Any]]:
    """The node's events of recoveries."""
    recorded = [each["fields"] for each in raftcluster.read_events(path) if each["event"] == "cluster-changed"]
    return [each for each in recorded if each["action"] == "recover"]


def test_recovery_preview_modifies_no_files(template: ClusterWithoutQuorum, copy: Path) -> None:
    before = files(copy)
    shown = backup.preview(copy, machines=[Counter()])
    assert files(copy) == before
    assert (shown.cluster, shown.cluster_id, shown.node) == ("test", template.former, template.name)
    assert shown.voters == ["mx0", "mx1", "mx2"]
    assert shown.quorum == 2
    assert shown.voter
    assert not shown.unfinished
    assert [each.name for each in shown.members if each.here] == [template.name]
    assert len(shown.members) == 3
    assert shown.last_index - shown.commit_index == shown.uncertain >= 0
    assert shown.applied_index <= shown.last_index
    assert shown.last_term <= shown.term
    assert shown.config_revision == 1
    assert shown.generation == 2
    assert backup.preview(copy, machines=[Counter()]) == shown


def test_recovery_creates_a_new_cluster_from_the_surviving_node(template: ClusterWithoutQuorum, copy: Path) -> None:
    shown = backup.preview(copy, machines=[Counter()])
    done = template.recover(copy)
    assert done.former_id == template.former != done.cluster_id
    assert done.generation == 3
    assert done.node == template.name
    assert len(done.removed) == 2
    assert done.index == shown.last_index + 1
    with Node.open(copy, machines=[Counter()]) as node:
        assert (node.cluster_id, node.name) == (done.cluster_id, template.name)
        assert node.config.get("antispam/threshold") == 5
        assert node.greylist.stats()["records"] == 1
        assert node.propose("counter", "a") == 21
        status = node.status()
        assert status["voters"] == [node.id]
        assert status["term"] > shown.term
        eventually(lambda: node.status()["alarms"] == {}, what="all is well")
        assert node.certs.show().generation == 3
        newest, *older = node.members.log()
        assert (newest.action, newest.subject) == ("recover", f"cluster {template.former} at entry {shown.last_index}")
        assert (newest.author, newest.origin, newest.reason) == ("admin", template.name, "two are on fire")
        assert [each.action for each in reversed(older)] == ["init", "invite", "invite", "join", "join"], (
            "the audit trail continues"
        )
        decided = eventually(lambda: recoveries(copy), what="the event is recorded")
        assert [each["number"] for each in decided] == [newest.number]
    (recorded,) = (each for each in raftcluster.read_events(copy) if each["event"] == "cluster-recovered")
    assert recorded["fields"]["removed"] == done.removed
    assert recorded["fields"]["reason"] == "two are on fire"
    assert recorded["cluster_id"] == done.cluster_id
    assert [each.name for each in (copy / "certificates").iterdir() if each.is_dir()] == ["3"], "old keys are gone"
    with Node.open(copy, machines=[Counter()]) as node:
        assert node.propose("counter", "a") == 22
    with pytest.raises(Rejected) as caught:
        template.recover(copy)
    assert caught.value.code == "quorum-not-lost"


def test_recovery_keeps_uncommitted_log_entries(template: ClusterWithoutQuorum, tmp_path: Path) -> None:
    """The leader has lost its majority after the proposal, so it cannot know whether the entry was acknowledged."""
    with Cluster(tmp_path, 2, lambda: [Counter()]) as cluster:
        leader = cluster.leader()
        cluster.stop(1 - leader)
        with pytest.raises((Unavailable, raftcluster.OutcomeUnknown)):
            cluster.nodes[leader].propose("counter", "late", deadline=0.3)
        cluster.stop(leader)
        log = LogStore(cluster.path(leader) / "log")
        held = any(b"late" in command for command, _, _ in log.load().entries)
        log.close()
        shown = backup.preview(cluster.path(leader), machines=[Counter()])
        assert shown.uncertain > 0 or not held
        template.recover(cluster.path(leader))
        with Node.open(cluster.path(leader), machines=[Counter()]) as node:
            kept = node.query("counter", lambda tables, now: tables.get("totals", b"late"), consistency="local")
            assert kept == (b"1" if held else None)


def test_members_left_out_of_a_recovery_raise_an_alarm(template: ClusterWithoutQuorum, tmp_path: Path) -> None:
    shutil.copytree(template.path.parent, tmp_path / "all")
    paths = {number: tmp_path / "all" / f"node{number}" for number in range(3)}
    done = template.recover(paths[template.survivor])
    with Node.open(paths[template.survivor], machines=[Counter()]) as recovered:
        with Node.open(paths[template.others[0]], machines=[Counter()], ready_seconds=0) as old:
            alarm = eventually(lambda: old.status()["alarms"].get("recovered"))
            assert template.name in alarm
            assert done.cluster_id in alarm
            assert "rejoin --invited" in alarm
            assert old._mesh.links() == {}
            assert recovered._mesh.links() == {}
            with Node.open(paths[template.others[1]], machines=[Counter()], ready_seconds=60.0) as third:
                eventually(lambda: f"members remove {template.name}" in third.status()["alarms"].get("recovered", ""))
                for node in (old, third):
                    with pytest.raises(Unavailable, match="accepts no changes"):
                        node.propose("counter", "a")
                third.members.remove(template.name)
                eventually(lambda: not third._replica._suspension, what="the operator has chosen the former cluster")
                assert third.propose("counter", "a") == 21
                assert len(third._mesh.links()) == 1
                assert recovered._mesh.links() == {}
        token = str(recovered.members.invite(f"mx{template.others[0]}"))
        raftcluster.join(
            tmp_path / "anew",
            address=(recovered._metadata["listen"][0], recovered._metadata["listen"][1]),
            token=token,
            node=f"mx{template.others[0]}",
            listen=("127.0.0.1", free_ports(1)[0]),
            machines=[Counter()],
        )
        with Node.open(tmp_path / "anew", machines=[Counter()], ready_seconds=60.0) as joined:
            eventually(lambda: len(joined.status()["voters"]) == 2)
            assert joined.config.get("antispam/threshold", consistency="linearizable") == 5


def test_recovery_is_refused_while_a_majority_is_reachable(template: ClusterWithoutQuorum, tmp_path: Path) -> None:
    shutil.copytree(template.path.parent, tmp_path / "all")
    paths = {number: tmp_path / "all" / f"node{number}" for number in range(3)}
    here, (first, second) = paths[template.survivor], template.others
    with Node.open(paths[first], machines=[Counter()], ready_seconds=0) as one:
        before = files(here)
        shown = backup.preview(here, machines=[Counter()])
        assert [each.name for each in shown.members if each.answers] == [one.name]
        with pytest.raises(Rejected, match=f"{one.name} answer: with this node they are a majority") as caught:
            template.recover(here)
        assert caught.value.code == "quorum-alive"
        assert "start this node instead" in caught.value.remedy
        assert files(here) == before, "nothing has changed"
        with Node.open(paths[second], machines=[Counter()], ready_seconds=60.0):
            assert one.propose("counter", "a") == 21
            done = backup.recover(here, confirm="test", machines=[Counter()], force=True)
            assert done.cluster_id != template.former
            with Node.open(here, machines=[Counter()]) as recovered:
                assert recovered.propose("counter", "a") == 21, "`force` makes a second cluster"
                eventually(lambda: "recovered" in one.status()["alarms"])
                assert one.propose("counter", "a") == 22
                assert recovered._mesh.links() == {}


def expire(paths: list[Path]) -> None:
    """Replace the certificates by expired ones with the same keys."""
    nodes = [json.loads((path / "node.json").read_bytes()) for path in paths]
    folders = [next((path / "certificates").glob("*/node.key")).parent for path in paths]
    requests = {
        node["node_id"]: make_request((folder / "node.key").read_bytes(), node["node_id"])
        for node, folder in zip(nodes, folders, strict=True)
    }
    long_ago = datetime.now(UTC) - timedelta(days=200)
    minted = issue(nodes[0]["cluster_id"], int(folders[0].name), requests, at=long_ago)
    for node, folder in zip(nodes, folders, strict=True):
        (folder / "root.pem").write_bytes(minted.root_pem)
        (folder / "node.pem").write_bytes(minted.certificates[node["node_id"]])


def test_cluster_with_expired_certificates_restarts_without_recovery(
    template: ClusterWithoutQuorum, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cluster time has stood still here, as on frozen hosts. In tests/chaos/test_expiry.py, months pass."""
    shutil.copytree(template.path.parent, tmp_path / "all")
    paths = [tmp_path / "all" / f"node{number}" for number in range(3)]
    expire(paths)
    monkeypatch.setattr(decisions, "RENEWAL_PAUSE_MS", 0)
    with Node.open(paths[0], machines=[Counter()], ready_seconds=0) as first:
        assert "start them" in eventually(lambda: first.status()["alarms"].get("certificate-expired", ""))
        assert "expired" in str(raftcluster.verify_certificates(paths[0]).problems)
        with pytest.raises(LinkRefused, match="expired"):
            dial_rooted(first._mesh.address, next(paths[0].glob("certificates/*/root.pem")).read_bytes(), {})
        with (
            Node.open(paths[1], machines=[Counter()], ready_seconds=0),
            Node.open(paths[2], machines=[Counter()], ready_seconds=0),
        ):
            eventually(lambda: not any(raftcluster.verify_certificates(each).problems for each in paths), 60.0)
            assert first.propose("counter", "a") == 21
            eventually(lambda: first.status()["alarms"] == {})


def test_recovery_succeeds_even_if_another_cluster_reuses_a_peer_address(
    template: ClusterWithoutQuorum, tmp_path: Path
) -> None:
    shutil.copytree(template.path, tmp_path / "node")
    other = template.cluster.ports[template.others[0]]
    raftcluster.init(tmp_path / "other", cluster="test", node="mx0", listen=("127.0.0.1", other))
    with Node.open(tmp_path / "other"):
        assert template.recover(tmp_path / "node").former_id == template.former


def test_recovery_interrupted_at_any_step_can_be_retried(
    template: ClusterWithoutQuorum, copy: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    write, refound, follow = DataDirectory.write, StoppedNode.found_cluster, StoppedNode.reset_log
    forget = Keystore.forget
    steps = decided = 0
    for allowed in range(40):
        left = [allowed]

        def counted(step: Callable[..., Any], left: list[int] = left) -> Callable[..., Any]:
            def failing(*arguments: Any) -> Any:
                if left[0] == 0:
                    raise StorageFull("no space")
                left[0] -= 1
                return step(*arguments)

            return failing

        path = tmp_path / f"copy{allowed}"
        shutil.copytree(copy, path)
        with monkeypatch.context() as patch:
            patch.setattr(DataDirectory, "write", counted(write))
            patch.setattr(StoppedNode, "found_cluster", counted(refound))
            patch.setattr(StoppedNode, "reset_log", counted(follow))
            patch.setattr(Keystore, "forget", counted(forget))
            try:
                template.recover(path)
            except StorageFull:
                steps += 1
            else:
                break
        if (path / "recover.json").exists():
            decided += 1
            with pytest.raises(StorageRefusal, match="an earlier recover was started"):
                Node.open(path, machines=[Counter()], ready_seconds=0)
            assert backup.preview(path, machines=[Counter()]).unfinished
            plan = (path / "recover.json").read_bytes()
            done = template.recover(path)
            assert done.cluster_id.encode() in plan
            with Node.open(path, machines=[Counter()]) as node:
                assert node.cluster_id == done.cluster_id
                assert node.propose("counter", "a") == 21
            assert (path / "statement").exists()
        else:
            assert files(path) == files(copy), "before the decision nothing has changed"
        shutil.rmtree(path)
    assert steps >= 10
    assert decided == steps - 1


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff", b"[" * 100_000])
def test_damaged_recovery_plan_is_refused(template: ClusterWithoutQuorum, copy: Path, content: bytes) -> None:
    (copy / "recover.json").write_bytes(content)
    before = files(copy)
    with pytest.raises(StorageFailed, match=r"recover\.json is damaged"):
        template.recover(copy)
    assert files(copy) == before


def test_a_completed_recovery_survives_a_power_failure(
    template: ClusterWithoutQuorum, copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The removal of recover.json must be durable.

    If the file reappeared, the node would not start, and a repeated recovery would reset a log with newer entries.
    """
    kept: list[bool] = []
    fsync = os.fsync

    def recording_fsync(descriptor: int) -> None:
        if Path(os.readlink(f"/proc/self/fd/{descriptor}")) == copy:
            kept.append((copy / "recover.json").exists())
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", recording_fsync)
    template.recover(copy)
    assert kept[-2:] == [True, False]


@pytest.mark.parametrize("gone", ["all", "end"])
def test_recovery_preserves_data_despite_a_damaged_log(template: ClusterWithoutQuorum, copy: Path, gone: str) -> None:
    """The tables record the number of frames in the log, and the recovered node's log has fewer."""
    for each in (copy / "log").iterdir():
        data = each.read_bytes()
        each.unlink()
        if gone == "end":  # the first half of its frames
            ends = [place.offset for place, _ in segment.frames(data, int(each.stem, 16))]
            each.write_bytes(data[: ends[len(ends) // 2]].ljust(len(data), b"\0"))
    with pytest.raises(StorageFailed, match="its end is missing"):
        Node.open(copy, machines=[Counter()])
    template.recover(copy)
    with Node.open(copy, machines=[Counter()]) as node:
        assert node.propose("counter", "a") == 21


@pytest.fixture
def alone(tmp_path: Path) -> Path:
    path = tmp_path / "alone"
    raftcluster.init(path, cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    return path


def test_recovery_is_refused_without_a_usable_state(
    template: ClusterWithoutQuorum, copy: Path, alone: Path, tmp_path: Path
) -> None:
    with pytest.raises(Rejected) as caught:
        backup.recover(copy, confirm="other", machines=[Counter()])
    assert caught.value.code == "not-confirmed"
    with pytest.raises(Rejected) as caught:
        backup.recover(alone, confirm="mail")
    assert caught.value.code == "nothing-to-recover"
    with Node.open(alone):
        with pytest.raises(StorageRefusal, match="is already used by process"):
            backup.recover(alone, confirm="mail")
        with pytest.raises(StorageRefusal, match="is already used by process"):
            backup.preview(alone)
    with pytest.raises(Rejected) as caught:
        backup.recover(alone, confirm="mail")
    assert caught.value.code == "quorum-not-lost"
    with pytest.raises(StorageRefusal, match="is not a data directory"):
        backup.preview(tmp_path / "absent")


def test_forged_recovery_announcement_is_rejected(template: ClusterWithoutQuorum, copy: Path) -> None:
    with DataDirectory.open(copy) as directory:
        me = directory.read_node()["node_id"]
        store = Keystore(directory, template.former, me)
        identity = store.identity(store.trust().presented)
    done = template.recover(copy)
    data = (copy / "statement").read_bytes()
    pins = [fingerprint(identity.certificate)]
    statement = RecoveryStatement.checked(data, template.former, me, pins)
    assert statement is not None
    assert statement.cluster_id == done.cluster_id
    assert statement.cluster == "test"
    assert RecoveryStatement.checked(data, "another", me, pins) is None
    assert RecoveryStatement.checked(data, template.former, "another", pins) is None
    assert RecoveryStatement.checked(data, template.former, me, [b"\0" * 32]) is None
    values, certificate, signature = unpack(data)
    forged = replace(statement, cluster_id="elsewhere")
    assert (
        RecoveryStatement.checked(pack([list(astuple(forged)), certificate, signature]), template.former, me, pins)
        is None
    )
    for nonsense in (None, b"", 7, pack([]), pack([values, certificate]), pack([values, b"x", b"y"]), pack([7, 7, 7])):
        assert RecoveryStatement.checked(nonsense, template.former, me, pins) is None
