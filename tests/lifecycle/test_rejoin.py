"""`rejoin` in clusters of real nodes."""

import itertools
import json
import math
import os
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Consistency, Node, Tables
from raftcluster.codec import Value
from raftcluster.consensus.ports import Timing
from raftcluster.consensus.replica import Replica
from raftcluster.errors import RaftclusterError, Rejected, StorageRefusal, Unavailable
from raftcluster.internal import failpoints
from raftcluster.internal.own_state import reading_own_state
from raftcluster.membership.api import read
from raftcluster.membership.joining import join_protocol
from raftcluster.membership.joining.admission import Admission
from raftcluster.membership.reconciliation import decisions, reconciler
from raftcluster.membership.reconciliation.actions import Action, NodeState, TrustGeneration, UseGenerations
from raftcluster.membership.state.records import Generation
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust import generations
from raftcluster.storage.directory import files_below
from tests.lifecycle.crash_points import MOVE
from tests.support.clusters import SECONDS, Cluster, wait_until_all_vote
from tests.support.counter import Counter
from tests.support.helpers import UNREACHABLE, eventually
from tests.support.served import program, started

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]

DRAWS = itertools.count()


class NondeterministicMachine:
    """Each run of its command stores another number."""

    name = "draws"
    schema = 1
    tables = ("drawn",)

    def apply(self, command: Value, tables: Tables, time: int) -> None:
        tables.put("drawn", b"last", str(next(DRAWS)).encode())


def stored_number(node: Node, consistency: Consistency = "linearizable") -> bytes | None:
    return node.query("draws", lambda tables, time: tables.get("drawn", b"last"), consistency=consistency)


def content(folder: Path) -> dict[str, bytes]:
    return {str(each.relative_to(folder)): each.read_bytes() for each in files_below(folder) if os.path.isfile(each)}


def command_line(path: Path) -> list[str]:
    return [*program(), "-C", str(path), "rejoin", "--json"]


def command(path: Path, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([*command_line(path), *arguments], input=stdin, capture_output=True, text=True, check=False)


def die_in_rejoin(path: Path, failpoint: str) -> None:
    child = started("rejoin", command_line(path), path.with_name("rejoin.log"), **{failpoints.VARIABLE: failpoint})
    assert child.process.wait() == -signal.SIGKILL, child.tail()


def refusal(path: Path, expected: type[RaftclusterError] = Rejected) -> RaftclusterError:
    """The refusal of a `rejoin` that leaves the directory as it was."""
    before = content(path)
    with pytest.raises(expected) as refused:
        raftcluster.rejoin(path)
    assert content(path) == before
    return refused.value


def exclude_stopped_members_soon(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the collection of certificate requests, but not for the members that run now, however slow they are."""
    running, advance = {node.id for node in cluster.nodes.values()}, decisions._advance

    def patiently(view: ClusterView, coming: Generation, local: NodeState) -> list[Action]:
        is_early = coming.phase == "collect" and not running <= coming.requests.keys()
        return [] if is_early else advance(view, coming, local)

    monkeypatch.setattr(decisions, "_advance", patiently)
    for module in (decisions, generations):
        monkeypatch.setattr(module, "COLLECT_TIMEOUT_MS", 2_000)


@pytest.mark.nightly
def test_two_of_five_nodes_rejoin_with_a_custom_state_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 5, lambda: [Counter()]) as cluster:
        old = cluster.nodes[0]
        old.config.local.set("local/mine", 7)
        total = old.propose("counter", "mail")
        (cluster.path(0) / "stray-link").symlink_to(UNREACHABLE)
        with pytest.raises(StorageRefusal, match="already used"):
            raftcluster.rejoin(cluster.path(0))
        cluster.stop(0)
        cluster.stop(4)
        exclude_stopped_members_soon(cluster, monkeypatch)
        for file in [cluster.path(0) / "receipts.json", *(cluster.path(0) / "log").iterdir()]:
            file.write_bytes(b"damaged")
        before = content(cluster.path(0))
        assert "passes its machines" in refusal(cluster.path(0)).remedy

        done = raftcluster.rejoin(cluster.path(0), machines=[Counter()])
        raftcluster.rejoin(cluster.path(4), machines=[Counter()])  # It has missed a generation, and mx0 is still down.

        assert not (cluster.path(0) / "receipts.json").exists()
        assert before.items() <= (content(cluster.path(0)) | content(Path(done.former_data))).items()
        monkeypatch.setattr(
            decisions, "COLLECT_TIMEOUT_MS", 60_000
        )  # The leader leaves out no member that is merely slow.
        cluster.start(4)
        new = cluster.start(0)
        wait_until_all_vote(cluster)
        assert done.former_id == old.id != new.id == done.node_id
        of_this_rejoin = {"rejoined": True, "former_id": old.id, "joined_with": new._metadata["joined_with"]}
        assert new._metadata == {**old._metadata, "node_id": new.id, **of_this_rejoin}
        assert new.config.local.get("local/mine") == 7
        assert new.propose("counter", "mail") == total + 1


def write_checkpoints(nodes: list[Node]) -> None:
    """Have each node write a checkpoint with everything that any of them has applied."""
    applied = max(node.status()["applied_index"] for node in nodes)

    def are_written() -> bool:
        for node in nodes:
            node._runtime.call(Replica.checkpoint_now)
        return all(node.status()["checkpoint_index"] >= applied for node in nodes)

    eventually(are_written, SECONDS, "the checkpoints are written")


@pytest.mark.nightly
@pytest.mark.parametrize("leader", ["mx0", "mx1"])
def test_rejoined_node_does_not_reapply_earlier_commands(tmp_path: Path, leader: str) -> None:
    """The other nodes have their whole logs, and at first only checkpoints from before the command."""
    on_request = Timing(checkpoint=math.inf, compare=math.inf)
    with Cluster(tmp_path, 3, lambda: [NondeterministicMachine()], timing=on_request) as cluster:
        others = [cluster.nodes[0], cluster.nodes[1]]
        write_checkpoints(others)
        others[0].propose("draws", None)
        numbers = {stored_number(node) for node in others}
        assert stored_number(cluster.nodes[2]) not in numbers
        cluster.stop(2)
        cluster.leader()
        raftcluster.rejoin(cluster.path(2), machines=[NondeterministicMachine()])
        others[0].transfer(leader, deadline=SECONDS)

        waiting = cluster.start(2, ready_seconds=0)
        eventually(lambda: waiting._replica.engine.applied > 1, SECONDS, "the old checkpoint is installed")
        cluster.stop(2)
        new = cluster.start(2, ready_seconds=0)
        eventually(lambda: new._replica.has_leader, SECONDS, "it hears the leader")
        with reading_own_state():  # Any other read would wait for the cluster's data.
            assert stored_number(new, "local") is None
        assert others[0].members.get(new.id).role == "learner"

        write_checkpoints(others)
        wait_until_all_vote(cluster)
        assert [node._replica.journal.first_index for node in others] == [1, 1]
        assert stored_number(new) in numbers


@pytest.mark.nightly
def test_rejoin_resumes_after_a_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 3) as cluster:
        path, outdated, removed = cluster.path(2), tmp_path / "outdated", tmp_path / "removed"
        members = cluster.nodes[0].members
        cluster.stop(2)
        shutil.copytree(path, outdated)
        cluster.start(2).certs.rotate()
        wait_until_all_vote(cluster)
        cluster.stop(2)
        shutil.copytree(path, removed)

        error = refusal(outdated)
        assert error.code == "pin"
        assert "members replace mx2 mx2" in error.remedy

        def give_directory_to(user: int) -> None:
            for each in (path, *path.rglob("*")):
                os.chown(each, user, -1)

        # Root may run `rejoin` in another user's directory, but may not start the node there.
        owner = os.geteuid() or 4711
        give_directory_to(owner)
        # With the new certificate half stored, with the old data half aside, with the new data half in place.
        for failpoint in ("file.rename.after:8", f"{MOVE}:2", "file.rename.after:2", MOVE):
            die_in_rejoin(path, failpoint)
        assert {each.stat().st_uid for each in path.rglob("*")} == {owner}
        give_directory_to(os.geteuid())
        with pytest.raises(StorageRefusal, match="an earlier rejoin was started"):
            cluster.start(2)
        give_directory_to(owner)
        done = json.loads(command(path).stdout)
        assert {each.stat().st_uid for each in path.rglob("*")} == {owner}
        give_directory_to(os.geteuid())
        assert content(Path(done["former_data"]) / "log") == content(removed / "log")
        assert cluster.start(2).id == done["node_id"]
        wait_until_all_vote(cluster)
        assert len(members.list(removed=True)) == 4

        error = refusal(removed)
        assert error.code == "removed"
        assert "invite mx2" in error.remedy

        cluster.stop(2)
        answer = command(outdated, "--invited", stdin=str(members.replace("mx2", "mx2")))
        assert json.loads(answer.stdout)["node_id"] == members.get("mx2").node_id
        eventually(cluster.settled, SECONDS)

        cluster.stop(1)
        monkeypatch.setattr(join_protocol, "PROGRESS_INTERVAL", 2.0)
        error = refusal(cluster.path(1), Unavailable)
        assert error.code == "no-quorum"
        assert "on mx2: start the node" in error.remedy
        cluster.stop(0)
        with pytest.raises(Unavailable, match="when a majority of the other members is running"):
            raftcluster.rejoin(cluster.path(1))


@pytest.mark.nightly
@pytest.mark.slow
def test_rejoining_twice_in_a_row_returns_the_same_node_id(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster:
        path = cluster.path(2)
        cluster.stop(2)
        first = raftcluster.rejoin(path)
        assert raftcluster.rejoin(path) == first

        os.utime(path / "node.json", (0, 0))  # As in an old snapshot of the host.
        second = raftcluster.rejoin(path)
        assert second.former_id == first.node_id

        cluster.start(2)
        wait_until_all_vote(cluster)
        cluster.stop(2)
        assert raftcluster.rejoin(path).former_id == second.node_id


@pytest.mark.nightly
@pytest.mark.parametrize("stalled", [TrustGeneration, UseGenerations])
def test_rejoin_succeeds_before_the_members_present_the_root_of_the_previous_rejoin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stalled: type
) -> None:
    """The members stop either before they endorse the new generation, or before they switch to it."""
    decide, remove = reconciler.decide, Admission._remove
    has_asked_again = threading.Event()

    def decide_without_switching(view: ClusterView, local: NodeState) -> list[Action]:
        actions = decide(view, local)
        if has_asked_again.is_set() or view.pending is None or not view.pending.joiners:
            return actions
        if stalled is UseGenerations and view.pending.phase != "switch":
            return actions
        return [action for action in actions if not isinstance(action, stalled)]

    def resume_and_remove(self, *arguments):
        has_asked_again.set()
        remove(self, *arguments)

    with Cluster(tmp_path, 3) as cluster:
        path = cluster.path(2)
        cluster.stop(2)
        monkeypatch.setattr(reconciler, "decide", decide_without_switching)
        first = raftcluster.rejoin(path)
        if stalled is UseGenerations:
            for node in cluster.nodes.values():
                eventually(lambda node=node: read(node).pending.phase == "switch", SECONDS)

        os.utime(path / "node.json", (0, 0))  # Otherwise the next call would count as a repetition.
        monkeypatch.setattr(Admission, "_remove", resume_and_remove)
        assert raftcluster.rejoin(path).former_id == first.node_id

        cluster.start(2)
        wait_until_all_vote(cluster)


@pytest.mark.nightly
@pytest.mark.parametrize("damage", ["empty-root", "foreign-root", "trust-list", "chain"])
def test_rejoin_ignores_damage_to_the_previous_generation(tmp_path: Path, damage: str) -> None:
    with Cluster(tmp_path, 3) as cluster:
        path = cluster.path(2)
        cluster.stop(2)
        first = raftcluster.rejoin(path)
        for node in cluster.nodes.values():
            eventually(lambda node=node: read(node).pending is None, SECONDS)

        certificates = path / "certificates"
        trust = json.loads((certificates / "trust.json").read_text())
        previous = trust["presented"] - 1
        trust["trusted"] = [None if damage == "trust-list" else previous, trust["presented"]]
        (certificates / "trust.json").write_text(json.dumps(trust))
        root = certificates / str(previous) / "root.pem"
        root.parent.mkdir(exist_ok=True)  # It is missing if the members switched before they sent the bundle.
        if damage == "empty-root":
            root.write_bytes(b"")
        elif damage == "foreign-root":
            with Cluster(tmp_path / "other", 1) as other:
                shutil.copy(other.path(0) / "certificates" / "1" / "root.pem", root)
        elif damage == "chain":
            (certificates / "chain").write_bytes(b"damaged")

        os.utime(path / "node.json", (0, 0))  # Otherwise the next call would count as a repetition.
        assert raftcluster.rejoin(path).former_id == first.node_id


@pytest.mark.slow
def test_slow_member_removal_is_not_mistaken_for_clock_skew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    remove = Admission._remove

    def remove_in_ten_seconds(self, *arguments):
        remove(self, *arguments)
        self._clock = lambda: time.time() + 10

    monkeypatch.setattr(Admission, "_remove", remove_in_ten_seconds)
    with Cluster(tmp_path, 3) as cluster:
        former_id = cluster.nodes[2].id
        cluster.stop(2)
        only_member_asked = tuple(cluster.nodes[0]._metadata["advertise"])
        assert raftcluster.rejoin(cluster.path(2), address=only_member_asked).former_id == former_id
