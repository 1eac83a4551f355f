"""The destruction of a cluster of real nodes is recorded before anything is removed.

It also works with a node down, and with crashes at every step.
"""

import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import RaftclusterError, Refusal, Rejected
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.teardown.tombstone import Archive, Tombstone
from raftcluster.storage.directory import archive
from tests.support.clusters import SECONDS, Cluster, destroy_without
from tests.support.counter import Counter
from tests.support.helpers import UNREACHABLE, eventually, free_ports
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path / "hosts", 3) as cluster:
        yield cluster


def events(path: Path) -> list[dict[str, Any]]:
    return list(raftcluster.read_events(path))


def wait_until_wiped(cluster: Cluster, *numbers: int) -> None:
    """Wait until the data directories of these nodes are deleted."""
    for number in numbers:
        path = cluster.path(number)
        eventually(lambda path=path: not path.exists(), SECONDS, f"{path} is removed")  # type: ignore[misc]


def tombstone(cluster: Cluster, number: int, cluster_id: str) -> bytes:
    found = Archive(archive(cluster.path(number))).find(cluster_id)
    assert found is not None
    return found


def test_all_nodes_log_the_destroy_event_before_deleting_data(three: Cluster) -> None:
    node = three.nodes[1]
    with pytest.raises(Rejected, match="3 members"):
        node.destroy("test")
    with pytest.raises(Rejected, match="confirm with its name"):
        node.destroy("mail", every_node=True)
    assert node.teardown.progress() == {"event_id": None}
    plan = node.teardown.plan()
    assert [row["node"] for row in plan] == ["mx0", "mx1", "mx2"]
    assert all(row["reached"] for row in plan)
    for number, row in enumerate(plan):
        text = "\n".join(row["steps"])
        assert str(three.path(number) / "certificates") in text
        assert str(archive(three.path(number))) in text
    cluster_id = node.cluster_id
    event_id = node.destroy("test", every_node=True, reason="moved")
    wait_until_wiped(three, 0, 1, 2)
    for number in range(3):
        logged = events(three.path(number))
        names = [each["event"] for each in logged]
        (decided,) = [each for each in logged if each["event"] == "cluster-destroyed"]
        assert decided["fields"]["event_id"] == event_id
        assert decided["fields"]["reason"] == "moved"
        assert len(decided["fields"]["signed_by"]) >= 2
        assert names.index("cluster-destroyed") < names.index("teardown-step") < names.index("teardown-finished")
        assert len({each["sequence"] for each in logged}) == len(logged)
        Tombstone.unpack(tombstone(three, number, cluster_id)).content()
    removed = [each["fields"]["step"] for each in events(three.path(0)) if each["event"] == "teardown-step"]
    order = ["certificates", "node.json", "tables", "log", "events.log"]
    positions = [next(n for n, step in enumerate(removed) if step.endswith(f"/{name} removed")) for name in order]
    assert positions == sorted(positions), "what gives access goes first"


def test_plan_has_the_records_of_the_other_members(three: Cluster) -> None:
    _, other, _ = three.nodes[0].teardown.plan()
    assert str(three.path(1) / "certificates") in [each.get("path") for each in other["actions"]]


def test_data_directories_are_reusable_immediately_after_destroy(three: Cluster) -> None:
    before = three.nodes[0].cluster_id
    three.nodes[0].destroy("test", every_node=True)
    wait_until_wiped(three, 0, 1, 2)
    with Cluster(three.path(0).parent, 2) as again:
        assert again.nodes[0].cluster_id == again.nodes[1].cluster_id != before
        assert [each.name for each in again.nodes[1].members.list()] == ["mx0", "mx1"]
        assert [each["event"] for each in events(three.path(0))].count("cluster-destroyed") == 1, "and is remembered"


def test_destroy_does_not_follow_symlinks(tmp_path: Path) -> None:
    foreign = tmp_path / "foreign"
    foreign.mkdir()
    (foreign / "file").write_text("It stays.")
    targets = {"former": foreign, "events.log.8": foreign / "file", "snapshot.part": UNREACHABLE}
    with Cluster(tmp_path / "hosts", 1) as cluster:
        node, path = cluster.nodes[0], cluster.path(0)
        for name, target in targets.items():
            (path / name).symlink_to(target)
            (path / "local" / name).symlink_to(target)
        assert node.certs.verify().problems == []
        (plan,) = node.teardown.plan()
        assert {f"remove {path / name} (0 bytes)" for name in targets} <= set(plan["steps"])
        node.destroy("test")
        wait_until_wiped(cluster, 0)
    assert (foreign / "file").read_text() == "It stays."


def test_busy_member_does_not_count_as_down(three: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.lifecycle.destruction.REACH_SECONDS", 0.0)  # No ping is answered that soon.
    assert three.nodes[0].destroy("test", every_node=True)


def test_node_that_was_offline_during_destroy_wipes_itself_on_restart(three: Cluster, tmp_path: Path) -> None:
    away = three.path(2)
    cluster_id = three.nodes[2].cluster_id
    three.stop(2)
    plan = three.nodes[0].teardown.plan()
    assert [row["reached"] for row in plan] == [True, True, False]
    assert "returns" in plan[2]["steps"][0]
    event_id = destroy_without(three.nodes[0], "mx2")
    wait_until_wiped(three, 0, 1)
    assert away.exists()
    # A new cluster on the same host, at the same port, in the same directory: its listener has the tombstone.
    where = ("127.0.0.1", three.ports[0])
    raftcluster.init(three.path(0), cluster="new", node="mx0", listen=where)
    with Node.open(three.path(0), ready_seconds=SECONDS) as new:
        assert new.cluster_id != cluster_id
        back = Node.open(away, ready_seconds=0)
        try:
            eventually(lambda: not away.exists(), SECONDS, "the returning node tears itself down")
        finally:
            back.close()
        (accepted,) = [each for each in events(away) if each["event"] == "tombstone-accepted"]
        assert accepted["fields"] == {"event_id": event_id, "source": f"127.0.0.1:{three.ports[0]}"}
        recorded = [each["event"] for each in events(away)]
        assert recorded.index("cluster-destroyed") < recorded.index("teardown-step")
        token = new.members.invite("mx2")
        port = free_ports(1)[0]
        joined = raftcluster.join(away, address=where, token=str(token), node="mx2", listen=("127.0.0.1", port))
        assert joined.cluster_id == new.cluster_id, "and is used in the other cluster"


def test_returning_node_wipes_itself_even_if_its_peer_now_runs_another_app(three: Cluster) -> None:
    away, cluster_id = three.path(2), three.nodes[2].cluster_id
    three.stop(2)
    event_id = destroy_without(three.nodes[0], "mx2")
    wait_until_wiped(three, 0, 1)
    elsewhere = three.path(0).with_name("gateway")
    raftcluster.init(
        elsewhere, cluster="other", node="gw0", listen=("127.0.0.1", three.ports[0]), product="gateway/4.2"
    )
    with Node.open(elsewhere, product="gateway/4.2", machines=[Counter()], ready_seconds=SECONDS) as other:
        assert other.cluster_id != cluster_id
        back = Node.open(away, ready_seconds=0)
        try:
            eventually(lambda: not away.exists(), SECONDS, "the returning node tears itself down")
        finally:
            back.close()
    (accepted,) = [each for each in events(away) if each["event"] == "tombstone-accepted"]
    assert accepted["fields"] == {"event_id": event_id, "source": f"127.0.0.1:{three.ports[0]}"}


def test_node_that_missed_destroy_wipes_itself_only_on_a_valid_signed_notice(three: Cluster) -> None:
    """The node's own tombstone is truncated, one peer's has too few signatures, and the other peer's is valid."""
    away, cluster_id = three.path(2), three.nodes[2].cluster_id
    three.stop(2)
    event_id = destroy_without(three.nodes[0], "mx2")
    wait_until_wiped(three, 0, 1)
    proof = tombstone(three, 0, cluster_id)
    good = Tombstone.unpack(proof)
    Archive(archive(away)).keep(cluster_id, proof[:-7])
    few = Tombstone(good.statement, dict(list(good.signatures.items())[:1]), good.links).pack()
    for number, kept in ((0, few), (1, proof)):
        Archive(archive(three.path(number))).keep(cluster_id, kept)
        where = ("127.0.0.1", three.ports[number])
        raftcluster.init(three.path(number), cluster=f"new{number}", node=f"mx{number}", listen=where)
    with (
        Node.open(three.path(0), ready_seconds=SECONDS),
        Node.open(three.path(1), ready_seconds=SECONDS),
        Node.open(away, ready_seconds=0) as back,
    ):
        eventually(lambda: not away.exists(), SECONDS, "the returning node tears itself down")
        eventually(lambda: back.closed, SECONDS)
    (accepted,) = [each for each in events(away) if each["event"] == "tombstone-accepted"]
    assert accepted["fields"] == {"event_id": event_id, "source": f"127.0.0.1:{three.ports[1]}"}


def test_node_left_over_from_a_destroyed_cluster_raises_an_alarm(
    three: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The new cluster listens on another port, so the operator must give the tombstone to the node."""
    monkeypatch.setattr(decisions, "ISOLATED_ALARM_DELAY", 0.5)
    away, cluster_id = three.path(2), three.nodes[2].cluster_id
    three.stop(2)
    event_id = destroy_without(three.nodes[0], "mx2")
    wait_until_wiped(three, 0, 1)
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(three.path(0), cluster="new", node="mx0", listen=where)
    with Node.open(three.path(0), ready_seconds=SECONDS), Node.open(away, ready_seconds=0) as back:
        alarm = eventually(lambda: back.status()["alarms"].get("alone", ""), SECONDS, "an alarm")
        assert "raftcluster destroy --this-host" in alarm
        assert (away / "node.json").exists()
        assert backend_of(back).bury(tombstone(three, 0, cluster_id), "a file") == event_id
        eventually(lambda: not away.exists(), SECONDS, "it is torn down")


@pytest.mark.parametrize("running", [False, True])
def test_node_is_not_wiped_by_a_forged_destroy_record(three: Cluster, running: bool) -> None:
    away, cluster_id = three.path(2), three.nodes[2].cluster_id
    three.stop(2)
    event_id = destroy_without(three.nodes[0], "mx2")
    wait_until_wiped(three, 0, 1)
    proof = tombstone(three, 0, cluster_id)
    forged = Tombstone.unpack(proof)
    few = dict(list(forged.signatures.items())[:1])
    others = [
        Tombstone(forged.statement, few, forged.links).pack(),
        Tombstone(forged.statement.replace(b"test", b"mail"), forged.signatures, forged.links).pack(),
        proof[:-1],
        b"",
    ]
    back = Node.open(away, ready_seconds=0) if running else None
    try:
        for bad in others:
            with pytest.raises(RaftclusterError):
                backend_of(back).bury(bad, "a file") if back is not None else raftcluster.bury(away, bad)
        assert (away / "node.json").exists(), "nothing but the proof does it"
        assert (
            backend_of(back).bury(proof, "a file") if back is not None else raftcluster.bury(away, proof)
        ) == event_id
        eventually(lambda: not away.exists(), SECONDS, "it is torn down")
    finally:
        if back is not None:
            back.close()
    assert [each["fields"]["source"] for each in events(away) if each["event"] == "tombstone-accepted"] == ["a file"]


def test_destroy_fails_without_a_quorum(three: Cluster, default_call_deadlines: None) -> None:
    three.stop(1)
    three.stop(2)
    with pytest.raises(RaftclusterError):
        three.nodes[0].destroy("test", every_node=True)
    assert three.nodes[0].teardown.progress() == {"event_id": None}
    assert (three.path(0) / "node.json").exists()


def test_destroy_removes_the_directory_only_if_init_created_it(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "er"
    path.mkdir(parents=True)
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(path, cluster="one", node="mx0", listen=where)
    with Node.open(path, ready_seconds=SECONDS) as node:
        node.destroy("one")
        eventually(lambda: not list(path.iterdir()), SECONDS, "it is empty as before")
    new = tmp_path / "a" / "b" / "c"
    raftcluster.init(new, cluster="two", node="mx0", listen=where)
    with Node.open(new, ready_seconds=SECONDS) as node:
        node.destroy("two")
        eventually(lambda: not new.exists(), SECONDS)
    assert sorted(each.name for each in (tmp_path / "a" / "b").iterdir()) == ["c-destroyed"], (
        "the archive holds the rest"
    )


def test_archive_stays_in_the_data_directory_if_the_parent_is_not_writable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "mx0"
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(path, cluster="one", node="mx0", listen=where)
    monkeypatch.setattr("raftcluster.storage.directory.os.access", lambda *_, **__: False)
    with Node.open(path, ready_seconds=SECONDS) as node:
        node.destroy("one")
        eventually(lambda: [each.name for each in path.iterdir()] == ["destroyed"], SECONDS)
    raftcluster.init(path, cluster="two", node="mx0", listen=where)
    with Node.open(path, ready_seconds=SECONDS) as node:
        assert node.members.facts().name == "two"
    assert "cluster-destroyed" in [each["event"] for each in events(path)]


def test_interrupted_wipe_is_finished_at_the_next_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If a deletion fails, the directory stays marked and cannot be opened. The next start resumes the wipe."""
    path = tmp_path / "mx0"
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(path, cluster="one", node="mx0", listen=where)
    real = os.unlink
    with monkeypatch.context() as patched:

        def refuse(target: Any, *rest: Any, **more: Any) -> None:
            if str(target).endswith("STARTED"):
                raise PermissionError(13, "Permission denied", str(target))
            real(target, *rest, **more)

        patched.setattr("os.unlink", refuse)
        patched.setattr("pathlib.os.unlink", refuse)
        with Node.open(path, ready_seconds=SECONDS) as node:
            event_id = node.destroy("one")
            eventually(lambda: node.closed and not (path / "node.json").exists(), SECONDS)
            eventually(lambda: "raftcluster-wipe" not in [each.name for each in threading.enumerate()], SECONDS)
        with pytest.raises(RaftclusterError):
            Node.open(path)
    assert (path / "DESTROYED").exists()
    assert not (path / "certificates").exists()
    with pytest.raises(Refusal, match="was destroyed"):
        Node.open(path)
    assert not path.exists()
    logged = [each["event"] for each in events(path)]
    assert logged.count("cluster-destroyed") == 1
    assert logged[-1] == "teardown-finished"
    assert {each["fields"].get("event_id") for each in events(path) if each["event"].startswith("teardown")} == {
        event_id
    }
