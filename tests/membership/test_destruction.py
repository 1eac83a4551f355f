"""Destroying a cluster: the reconciler's decisions, the verification of tombstones, and the archive."""

import errno
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raftcluster.codec import pack, unpack
from raftcluster.errors import FrameError, Refusal, Rejected
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.lifecycle import destruction, tombstone_search
from raftcluster.lifecycle.tombstone_search import TombstoneSearch
from raftcluster.membership.joining.creation import init
from raftcluster.membership.reconciliation.actions import (
    Alarm,
    NodeState,
    Propose,
    RecordDestruction,
    SignTombstone,
    Wipe,
)
from raftcluster.membership.reconciliation.decisions import decide
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.teardown import cleanup
from raftcluster.membership.teardown.destruction import DESTROY_TIMEOUT, FAREWELL_TIMEOUT
from raftcluster.membership.teardown.tombstone import Archive, DestructionStatement, Tombstone, signature
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.manifest_chain import signers
from raftcluster.membership.trust.manifests import ManifestLink
from raftcluster.storage.directory import DataDirectory, read_file
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.transport.certificates import new_key
from raftcluster.transport.ports import Address, Peer
from tests.support.certificate_simulator import three_voters
from tests.support.cluster_log import Log
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost

pytestmark = pytest.mark.slow

LINKED = {"n2": 3, "n3": 3}
LEADER = NodeState("n1", True, 0, {}, {3}, {3}, 3, (3,), LINKED, voters={"n1", "n2", "n3"}, rooted={3})


def destroying() -> Log:
    log = three_voters()
    log.apply("destroy", "e1", "mail", True, "moved", False)
    return log


def actions(log: Log, local: NodeState) -> list[type]:
    return [type(each) for each in decide(log.view, local)]


def test_destroy_waits_for_a_majority_to_sign_the_tombstone() -> None:
    log = destroying()
    assert actions(log, LEADER) == [SignTombstone]
    assert actions(log, replace(LEADER, signed=True)) == []
    assert actions(log, replace(LEADER, signed=True, recorded=True)) == []
    waiting = replace(LEADER, signed=True, destroying_s=DESTROY_TIMEOUT)
    assert actions(log, waiting) == [Alarm], "however long it takes"
    assert actions(log, replace(LEADER, signed=True, endorsed=True)) == [RecordDestruction]
    assert actions(log, replace(LEADER, endorsed=True)) == [SignTombstone, RecordDestruction], (
        "one signature more does no harm"
    )


def test_data_is_wiped_after_connected_nodes_acknowledge_cluster_destruction() -> None:
    log = destroying()
    here = replace(LEADER, signed=True, endorsed=True, recorded=True)
    assert decide(log.view, here) == [Propose(["recorded", "n1"])]
    log.apply("recorded", "n1")
    log.apply("recorded", "n2")
    assert actions(log, here) == [], "n3 is linked and has not recorded it"
    assert actions(log, replace(here, destroying_s=FAREWELL_TIMEOUT)) == []
    assert actions(log, replace(here, destroying_s=DESTROY_TIMEOUT)) == [Wipe], "the decision stands"
    log.apply("recorded", "n3")
    follower = replace(here, node_id="n2", leader=False, links={"n1": 3, "n3": 3})
    assert actions(log, follower) == [Wipe]
    assert actions(log, here) == [], "the others may not have heard yet"
    assert actions(log, replace(here, links={})) == [Wipe]
    assert actions(log, replace(here, destroying_s=FAREWELL_TIMEOUT)) == [Wipe]


def test_destroy_stops_waiting_for_an_offline_member_after_a_timeout() -> None:
    log = destroying()
    log.apply("recorded", "n1")
    log.apply("recorded", "n2")
    here = replace(LEADER, signed=True, endorsed=True, recorded=True, links={"n2": 3})
    follower = replace(here, node_id="n2", leader=False, links={"n1": 3})
    assert actions(log, follower) == []
    assert actions(log, replace(follower, destroying_s=FAREWELL_TIMEOUT)) == [Wipe]
    assert actions(log, replace(here, destroying_s=FAREWELL_TIMEOUT)) == [], "the leader goes last"
    assert actions(log, replace(here, destroying_s=FAREWELL_TIMEOUT, links={})) == [Wipe]
    assert actions(log, replace(here, destroying_s=2 * FAREWELL_TIMEOUT)) == [Wipe]


def test_isolated_follower_wipes_its_data_after_a_timeout() -> None:
    log = destroying()
    alone = replace(LEADER, node_id="n3", leader=False, signed=True, endorsed=True, recorded=True, links={})
    assert decide(log.view, alone) == [Propose(["recorded", "n3"])]
    assert actions(log, replace(alone, destroying_s=FAREWELL_TIMEOUT)) == [Wipe]


class DestroyedNode:
    """A destroyed cluster of one, with its real keys."""

    def __init__(self, folder: Path) -> None:
        init(folder, "mx1", ("127.0.0.1", 9777), ("192.0.2.1", 9777), "mta/1", cluster="mail")
        self.directory = DataDirectory.open(folder)
        self.node = self.directory.read_node()
        self.host = LocalHost([ClusterMachine()])
        self.host.propose("cluster", unpack((folder / "genesis").read_bytes()))
        self.host.propose("cluster", ["destroy", "e1", "mail", False, "moved", True])
        self.view = self.host.query("cluster", ClusterView.read)
        self.links: list[ManifestLink] = self.host.query("cluster", lambda rows, now: ClusterTables(rows).links())
        self.statement = DestructionStatement.of_view(self.view).pack()
        keystore = Keystore(self.directory, self.node["cluster_id"], self.node["node_id"])
        self.key = keystore.identity(1).key

    def tombstone(self, **other: Any) -> Tombstone:
        signatures = {self.node["node_id"]: signature(self.key, self.statement)}
        return Tombstone(**{"statement": self.statement, "signatures": signatures, "links": self.links, **other})

    def refusal(self, **other: Any) -> str:
        with pytest.raises(Rejected) as caught:
            self.tombstone(**other).verify(self.links[0], self.node["cluster_id"])
        return caught.value.code


@pytest.fixture
def destroyed(tmp_path: Path) -> DestroyedNode:
    return DestroyedNode(tmp_path / "mx1")


def test_signed_record_of_cluster_destruction_can_be_verified(destroyed: DestroyedNode) -> None:
    made = destroyed.tombstone()
    assert Tombstone.unpack(made.pack()) == made
    assert made.content().keep_software, "as it was decided: also for who returns"
    statement = made.verify(destroyed.links[0], destroyed.node["cluster_id"])
    assert (statement.event_id, statement.reason, statement.cluster) == ("e1", "moved", "mail")
    assert list(statement.members.values()) == [["mx1", "192.0.2.1", 9777]]
    assert destroyed.view.head is not None
    assert signers(destroyed.view.head.content(), made.statement, made.signatures) == [destroyed.node["node_id"]]


def test_unsigned_forged_or_foreign_tombstone_is_rejected(destroyed: DestroyedNode, tmp_path: Path) -> None:
    me = destroyed.node["node_id"]
    assert destroyed.refusal(signatures={}) == "tombstone-unsigned"
    assert destroyed.refusal(signatures={me: signature(new_key(), destroyed.statement)}) == "tombstone-unsigned"
    assert (
        destroyed.refusal(signatures={"other": signature(destroyed.key, destroyed.statement)}) == "tombstone-unsigned"
    )
    assert destroyed.refusal(statement=destroyed.statement.replace(b"moved", b"other")) == "tombstone-unsigned"
    other = DestroyedNode(tmp_path / "mx2")
    with pytest.raises(Rejected) as caught:
        other.tombstone().verify(destroyed.links[0], destroyed.node["cluster_id"])
    assert caught.value.code == "tombstone-other"
    with pytest.raises(Rejected) as caught:
        destroyed.tombstone().verify(other.links[0], destroyed.node["cluster_id"])
    assert caught.value.code.startswith("chain-")
    replaced = replace(DestructionStatement.read(destroyed.statement), head=b"h" * 32).pack()
    assert (
        destroyed.refusal(statement=replaced, signatures={me: signature(destroyed.key, replaced)})
        == "tombstone-unsigned"
    )


@pytest.mark.parametrize(
    "rubbish",
    [
        b"", b"\xc1", pack(None), pack([]), pack(["raftcluster-tombstone-v1", b"", {}, []]),
        pack(["raftcluster-tombstone-v1", b"x", {"n": 1}, []]), pack(["raftcluster-tombstone-v1", b"x", {}, [1]]),
        pack(["raftcluster-tombstone-v1", pack(["c"] * 8), {}, []]), pack(["other", b"", {}, []]),
    ],
)  # fmt: skip
def test_malformed_tombstone_is_rejected(rubbish: bytes, destroyed: DestroyedNode) -> None:
    with pytest.raises(FrameError):
        Tombstone.unpack(rubbish).verify(destroyed.links[0], destroyed.node["cluster_id"])


def test_archive_ignores_damaged_tombstones(
    destroyed: DestroyedNode, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    archive, cluster_id = Archive(tmp_path / "kept"), destroyed.node["cluster_id"]
    good = destroyed.tombstone().pack()
    archive.keep(cluster_id, good)
    assert archive.find(cluster_id) == good
    for damaged in (b"", good[:-1], b"\xc1", pack(None)):
        archive.keep(cluster_id, damaged)
        caplog.clear()
        assert archive.find(cluster_id) is None
        assert list(archive.statements(60)) == []
        assert str(archive.tombstone(cluster_id)) in caplog.text
    archive.keep("0" * 36, good)
    assert archive.find("0" * 36) is None, "it is another cluster's"
    archive.tombstone(cluster_id).unlink()
    archive.tombstone(cluster_id).mkdir()  # Not even root can read a directory as a file.
    assert archive.find(cluster_id) is None
    assert len(list(archive.statements(60))) == 1
    (tmp_path / "file").write_bytes(b"")
    assert list(Archive(tmp_path / "file").statements(60)) == []


def test_node_stops_querying_peers_once_it_finds_a_valid_destroy_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    answers: dict[int, bytes | None] = {1: None, 2: b"forged", 3: b"good", 4: b"never asked for"}
    asked, accepted = [], []

    def ask(address: Address, cluster_id: str, origin: str) -> bytes | None:
        asked.append(address[1])
        return answers[address[1]]

    def found(data: bytes, source: str) -> None:
        if data != b"good":
            raise FrameError("not a tombstone")
        accepted.append(source)

    monkeypatch.setattr(tombstone_search, "ask", ask)
    peers = [Peer(f"n{port}", ("192.0.2.1", port), frozenset()) for port in answers]
    TombstoneSearch("c1", lambda: peers, lambda: True, found, lambda: b"damaged").look()
    assert asked == [1, 2, 3]
    assert accepted == ["192.0.2.1:3"]
    TombstoneSearch("c1", lambda: peers, lambda: True, found, lambda: b"good").look()
    assert asked == [1, 2, 3]
    assert accepted[1:] == ["this host's archive"]


def test_check_for_cluster_destruction_retries_after_a_read_error(
    destroyed: DestroyedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peers' addresses are read from disk. Running out of file descriptors there used to end the thread."""
    keystore = Keystore(destroyed.directory, destroyed.node["cluster_id"], destroyed.node["node_id"])
    trust, failures = keystore.trust(), [OSError(errno.EMFILE, "Too many open files")]
    accepted: list[str] = []

    def read(file: Path) -> bytes:
        if file.name == "trust.json" and failures:
            raise failures.pop()
        return read_file(file)

    def peers() -> list[Peer]:
        assert keystore.trust() == trust
        return [Peer("n2", ("192.0.2.1", 2), frozenset())]

    monkeypatch.setattr("raftcluster.membership.trust.keystore.read_file", read)
    monkeypatch.setattr(tombstone_search, "ask", lambda address, cluster_id, origin: b"good")
    seeker = TombstoneSearch(
        "c1", peers, lambda: True, lambda data, source: accepted.append(source), lambda: None, interval_s=0.01
    )
    seeker.start()
    try:
        eventually(lambda: accepted, what="a tombstone is found")
    finally:
        seeker.close()
    assert not failures


def test_destroy_can_be_resumed_after_a_disk_full_error(
    destroyed: DestroyedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When the teardown ran on its own thread, this error used to go unreported."""
    destroyed.directory.events.write_bytes(b"")
    cleanup.mark(destroyed.directory, "e1")
    destroyed.directory.close()

    def full(archive: Archive, target: Path, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(Archive, "_write", full)
        with pytest.raises(Refusal, match="No space left"):
            destruction.finish(destroyed.directory.path, system_log=SystemLog(None, None))
    assert read_state(destroyed.directory.path) is HostState.DESTROYING
    destruction.finish(destroyed.directory.path, system_log=SystemLog(None, None))
    assert not destroyed.directory.path.exists()


def test_destroyed_cluster_lookup_ignores_invalid_cluster_ids(destroyed: DestroyedNode, tmp_path: Path) -> None:
    archive = Archive(tmp_path / "kept")
    cluster_id = destroyed.node["cluster_id"]
    assert archive.find(cluster_id) is None
    assert list(archive.statements(60)) == []
    archive.keep(cluster_id, destroyed.tombstone().pack())
    assert not archive.holds(cluster_id, "e1"), "the event is not recorded yet"
    recorder = Recorder(EventLog(destroyed.directory.events), destroyed.node, SystemLog(None, None))
    recorder.write("destroy-decided", event_id="e1", reason="moved")
    archive.copy_events(cluster_id, destroyed.directory.path)
    assert not archive.holds(cluster_id, "e1"), "that was another event"
    recorder.write("cluster-destroyed", event_id="e1", reason="moved", decided="then", signed_by=["mx1"])
    archive.copy_events(cluster_id, destroyed.directory.path)
    assert archive.holds(cluster_id, "e1")
    assert not archive.holds(cluster_id, "e2")
    assert archive.events(cluster_id).read_bytes() == destroyed.directory.events.read_bytes()
    assert oct(archive.tombstone(cluster_id).stat().st_mode)[-3:] == "600"
    assert [each.event_id for each in archive.statements(60)] == ["e1"]
    assert list(archive.statements(-60)) == []
    (tmp_path / "secret.tombstone").write_bytes(b"x")
    for name in ("../secret", "", "x" * 36, f"{cluster_id}/..", cluster_id.upper()):
        assert archive.find(name) is None
