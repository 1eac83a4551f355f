"""Backing up running nodes and restoring new clusters, with real nodes, disks and certificates."""

import shutil
import threading
from contextlib import closing
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, backup
from raftcluster.codec import unpack
from raftcluster.errors import (
    BackupDamaged,
    BackupForeign,
    LinkRefused,
    RaftclusterError,
    Refusal,
    Rejected,
    StorageFull,
    StorageRefusal,
    Unavailable,
)
from raftcluster.lifecycle.backup import restore as restoring
from raftcluster.lifecycle.backup.file import BackupReader
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.tables import LmdbTableStore
from tests.support.clusters import Cluster
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


def init_single_node(path: Path) -> Path:
    raftcluster.init(path, cluster="mail", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    return path


def fill(node: Node, records: int = 200) -> None:
    node.config.set("antispam/threshold", 5, reason="holiday wave")
    for number in range(records):
        node.greylist.check(client="192.0.2.7", sender=f"a{number}x@example.net", recipient="b@example.org")


def restored(path: Path, file: Path, **other: object) -> backup.Restored:
    where = ("127.0.0.1", free_ports(1)[0])
    return raftcluster.restore(path, file, **{"node": "mx9", "listen": where, **other})  # type: ignore[arg-type]


def tables(rows: object) -> dict[str, dict[bytes, bytes]]:
    found: dict[str, dict[bytes, bytes]] = {}
    for table, chunk in rows:  # type: ignore[attr-defined]
        found.setdefault(table, {}).update(chunk)
    return found


def tables_in_backup(file: Path) -> dict[str, dict[bytes, bytes]]:
    with BackupReader(file) as reader:
        return tables(reader.chunks())


def tables_on_disk(path: Path) -> dict[str, dict[bytes, bytes]]:
    store = LmdbTableStore(path / "tables")
    try:
        snapshot = store.snapshot()
        assert snapshot is not None
        with closing(snapshot.chunks) as chunks:
            return tables(chunks)
    finally:
        store.close()


@pytest.fixture
def file(tmp_path: Path) -> Path:
    with Node.open(init_single_node(tmp_path / "old")) as node:
        fill(node)
        node.backup(tmp_path / "file")
    return tmp_path / "file"


def test_backup_is_a_consistent_snapshot_of_all_acknowledged_writes(tmp_path: Path) -> None:
    """Two keys are set in turn, so in every backup they differ by at most one.

    Neither may be behind the value that was acknowledged.
    """
    with Cluster(tmp_path, 3) as cluster:
        acknowledged = [0]
        stop = threading.Event()

        def write() -> None:
            while not stop.is_set():
                number = acknowledged[0] + 1
                try:
                    cluster.nodes[1].config.set("pair/a", number)
                    cluster.nodes[2].config.set("pair/b", number)
                except RaftclusterError as error:
                    raise AssertionError(error) from error
                acknowledged[0] = number

        writing = threading.Thread(target=write)
        writing.start()
        try:
            for number in range(6):
                eventually(lambda n=number: acknowledged[0] > 10 * n)  # type: ignore[misc]
                before = acknowledged[0]
                found = cluster.nodes[number % 3].backup(tmp_path / f"file{number}")
                with BackupReader(tmp_path / f"file{number}") as reader:
                    values = tables(reader.chunks())["config.values"]
                pair = [unpack(values[key])[2] for key in (b"pair/a", b"pair/b")]
                assert pair[1] >= before, (pair, before)
                assert pair[0] - pair[1] in (0, 1), (pair, before)
                assert found.members == ["mx0", "mx1", "mx2"]
                assert found.node == f"mx{number % 3}"
        finally:
            stop.set()
            writing.join()


def test_backup_contains_no_secrets(tmp_path: Path) -> None:
    with Node.open(init_single_node(tmp_path / "old")) as node:
        token = node.members.invite("mx1")
        node.backup(tmp_path / "file")
    data = (tmp_path / "file").read_bytes()
    assert token.id.encode() in data, "the search works"
    for secret in (b"PRIVATE KEY", token.secret, token.secret.hex().encode(), str(token).split(".")[2].encode()):
        assert secret not in data
    (key,) = (tmp_path / "old").rglob("node.key")
    assert key.read_bytes()[40:100] not in data


def test_restore_keeps_the_data_and_replaces_the_cluster_identity(tmp_path: Path, file: Path) -> None:
    old = backup.verify(file)
    done = restored(tmp_path / "new", file)
    (event,) = raftcluster.read_events(tmp_path / "new")
    assert (event["event"], event["fields"]["checksum"]) == ("cluster-restored", old.sha256)
    assert any(each["event"] == "backup-taken" for each in raftcluster.read_events(tmp_path / "old"))
    assert done.cluster == "mail"
    assert done.cluster_id != old.cluster_id
    assert done.index == old.index + 1
    before, after = tables_in_backup(file), tables_on_disk(tmp_path / "new")
    assert after.pop("lease.state").keys() == {b"token"}, "the fencing tokens have jumped ahead"
    for table in set(before) | set(after):
        if not table.startswith("cluster."):
            assert before.get(table) == after.get(table), table
    assert list(after["cluster.members"]) == [done.node_id.encode()]
    assert "cluster.tokens" not in after
    with Node.open(tmp_path / "new") as node:
        assert node.cluster_id == done.cluster_id
        assert node.id == done.node_id
        assert node.config.get("antispam/threshold") == 5
        assert node.config.history("antispam/threshold")
        assert node.greylist.stats()["records"] == 200
        eventually(lambda: node.status()["alarms"] == {}, what="all is well")
        assert [each.name for each in node.members.list()] == ["mx9"]
        assert node.status()["term"] > old.term
        assert node.status()["cluster_time_ms"] >= old.cluster_time_ms
        assert node.config.set("antispam/threshold", 6) == 2, "revisions continue"
        newest = node.members.log(1)[0]
        assert (newest.action, newest.subject) == ("restore", f"cluster {old.cluster_id} at entry {old.index}")
        assert newest.origin == "mx9", "so does the audit trail"
        assert newest.number > 1, "so does the audit trail"
        again = node.backup(tmp_path / "second")
        assert again.index > old.index
        assert again.cluster_id == done.cluster_id
    with Node.open(tmp_path / "new") as node:
        assert node.config.get("antispam/threshold") == 6


def test_new_node_can_join_a_restored_cluster(tmp_path: Path, file: Path) -> None:
    port, other = free_ports(2)
    restored(tmp_path / "new", file, node="mx0", listen=("127.0.0.1", port), cluster="phoenix")
    with Node.open(tmp_path / "new") as first:
        token, generation = str(first.members.invite("mx1")), first.certs.show().generation
        joined = raftcluster.join(
            tmp_path / "second", address=("127.0.0.1", port), token=token, node="mx1", listen=("127.0.0.1", other)
        )
        assert joined.cluster == "phoenix"
        assert joined.generation == generation + 1
        with Node.open(tmp_path / "second", ready_seconds=60) as second:
            eventually(lambda: len(first.status()["voters"]) == 2)
            assert second.config.get("antispam/threshold", consistency="linearizable") == 5
            second.config.set("antispam/threshold", 7)
            assert first.config.get("antispam/threshold", consistency="linearizable") == 7


def test_restored_cluster_rejects_members_of_the_original_cluster(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        fill(cluster.nodes[0], 3)
        token = str(cluster.nodes[0].members.invite("mx3"))
        cluster.nodes[0].backup(tmp_path / "file")
        cluster.stop(0)
        where = ("127.0.0.1", cluster.ports[0])
        restored(tmp_path / "new", tmp_path / "file", node="mx0", listen=where)
        with Node.open(tmp_path / "new") as node:
            (former,) = (each.node_id for each in cluster.nodes[1].members.list() if each.name == "mx0")
            with pytest.raises(LinkRefused) as refused:
                cluster.nodes[1]._mesh.open_stream(former, "snapshot")
            assert refused.value.reason == "cluster"  # type: ignore[attr-defined]
            assert node._mesh.links() == {}
            assert [each.name for each in node.members.list()] == ["mx0"]
            assert cluster.nodes[1]._mesh.links() == {}
            with pytest.raises(Rejected) as caught:
                raftcluster.join(
                    tmp_path / "late", address=where, token=token, node="mx3", listen=("127.0.0.1", free_ports(1)[0])
                )
            assert caught.value.code == "fingerprint"


def test_only_local_backups_succeed_without_a_quorum(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.nodes[0].config.set("x", 1)
        eventually(lambda: cluster.nodes[0].config.get("x") == 1)
        cluster.stop(1)
        with pytest.raises(Unavailable, match="`backup --local` writes what this node has"):
            cluster.nodes[0].backup(tmp_path / "file", deadline=0.5)
        assert not (tmp_path / "file").exists()
        found = cluster.nodes[0].backup(tmp_path / "file", consistency="local")
        assert b"x" in tables_in_backup(tmp_path / "file")["config.values"]
        assert len(found.members) == 2


def test_restore_rejects_a_backup_from_a_different_application(tmp_path: Path, file: Path) -> None:
    with pytest.raises(BackupForeign, match=r"'raftcluster/[\d.]+', but this is 'gateway/2'"):
        restored(tmp_path / "new", file, product="gateway/2")
    with pytest.raises(BackupForeign, match="counter absent in the backup, 1 here"):
        restored(tmp_path / "new", file, machines=[Counter()])
    assert not (tmp_path / "new").exists()
    restored(tmp_path / "new", file, product="raftcluster/7")


def test_restore_refuses_a_nonempty_directory_and_leaves_it_unchanged(tmp_path: Path, file: Path) -> None:
    before = tables_on_disk(tmp_path / "old")
    with pytest.raises(StorageRefusal, match="is already a data directory"):
        restored(tmp_path / "old", file)
    assert tables_on_disk(tmp_path / "old") == before
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "letter").write_text("dear")
    with pytest.raises(StorageRefusal, match="is not empty: it contains letter"):
        restored(tmp_path / "mine", file)
    with Node.open(tmp_path / "old"), pytest.raises(StorageRefusal):
        restored(tmp_path / "old", file)
    (tmp_path / "empty").mkdir()
    restored(tmp_path / "empty", file)


def test_restore_from_a_corrupt_backup_creates_no_directory(tmp_path: Path, file: Path) -> None:
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)
    with pytest.raises(BackupDamaged):
        restored(tmp_path / "new", file)
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("wrong", [{"node": "Not A Host"}, {"advertise": ("", 1)}])
def test_restore_with_an_invalid_argument_creates_no_directory(tmp_path: Path, file: Path, wrong: dict) -> None:
    with pytest.raises(Rejected):
        restored(tmp_path / "new", file, **wrong)
    assert not (tmp_path / "new").exists()


def test_interrupted_restore_can_be_retried(tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The restore is interrupted at each of its durable steps."""
    steps = 0
    new = tmp_path / "new"
    write = DataDirectory.write
    for allowed in range(30):
        left = [allowed]

        def failing(self: DataDirectory, name: str, data: bytes, left: list[int] = left) -> None:
            if left[0] == 0:
                raise StorageFull("no space", subject=name)
            left[0] -= 1
            write(self, name, data)

        shutil.rmtree(new, ignore_errors=True)
        monkeypatch.setattr(DataDirectory, "write", failing)
        try:
            restored(new, file)
        except StorageFull:
            steps += 1
        else:
            break
        finally:
            monkeypatch.setattr(DataDirectory, "write", write)
        with pytest.raises(Refusal):
            Node.open(new, ready_seconds=0)
        if (new / "restore.json").exists():
            with pytest.raises(StorageRefusal):
                raftcluster.init(new, cluster="x", node="x", listen=("127.0.0.1", 1))
        restored(new, file)
        with Node.open(new) as node:
            assert node.config.get("antispam/threshold") == 5
    assert steps >= 7
    assert not (new / "restore.json").exists()


def test_restore_can_be_retried_after_a_disk_full_error(
    tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restoring, "install", lambda *_: (_ for _ in ()).throw(StorageFull("no space")))
    with pytest.raises(StorageFull):
        restored(tmp_path / "new", file)
    monkeypatch.undo()
    restored(tmp_path / "new", file)
