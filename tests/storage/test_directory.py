"""The data directory: validation, locking, permissions, and atomic and durable file updates."""

import errno
import json
import os
import resource
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from raftcluster.errors import DataVersion, MissingPrivilege, Refusal, StorageFailed, StorageFull, StorageRefusal
from raftcluster.storage import directory
from raftcluster.storage.directory import VERSION, DataDirectory, archive, neighbours

NODE = {
    **dict.fromkeys(("node_id", "name", "cluster_id", "cluster", "founder", "product"), "n1"),
    "listen": ["127.0.0.1", 9777],
    "advertise": ["127.0.0.1", 9777],
    "lab": True,
}
HOLDER = """
import sys
from raftcluster.storage.directory import DataDirectory
with DataDirectory.open(sys.argv[1]):
    print("open", flush=True)
    sys.stdin.read()
"""


def test_new_data_directory_can_be_reopened(tmp_path: Path) -> None:
    root = tmp_path / "var" / "cluster"
    with DataDirectory.create(root) as directory:
        assert directory.generations() == []
        directory.write_node(NODE)
        directory.write(f"{directory.certificates(3).relative_to(root)}/node.key", b"secret")
        directory.write("certificates/12/root.pem", b"root")
    with DataDirectory.open(root) as directory:
        assert directory.read_node() == NODE
        assert directory.generations() == [3, 12]
        assert (directory.certificates(3) / "node.key").read_bytes() == b"secret"
        assert all(folder.is_dir() for folder in (directory.log, directory.tables, directory.local))
        assert directory.control_socket == root / "control.sock"
        assert directory.events == root / "events.log"
    assert (root / "VERSION").read_text() == f"{VERSION}\n"


def test_only_the_owner_has_access_to_the_directory(tmp_path: Path) -> None:
    root = tmp_path / "data"
    before = os.umask(0)
    try:
        with DataDirectory.create(root) as directory:
            directory.write_node({})
            directory.write("certificates/1/node.key", b"secret")
    finally:
        os.umask(before)
    for path in (root, *root.rglob("*")):
        mode = stat.S_IMODE(path.stat().st_mode)
        assert mode == (0o700 if path.is_dir() else 0o600), path


def test_unknown_data_version_error_suggests_a_fix(tmp_path: Path) -> None:
    DataDirectory.create(tmp_path / "data").close()
    (tmp_path / "data" / "VERSION").write_text("raftcluster-data 99\n")
    with pytest.raises(DataVersion) as caught:
        DataDirectory.open(tmp_path / "data")
    assert "'raftcluster-data 2'" in str(caught.value)
    assert f"'{VERSION}'" in str(caught.value)
    assert caught.value.remedy
    (tmp_path / "data" / "VERSION").write_bytes(b"\xff" * 1000)
    with pytest.raises(DataVersion):
        DataDirectory.open(tmp_path / "data")


def test_path_that_is_not_a_data_directory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(StorageRefusal, match="not a data directory"):
        DataDirectory.open(tmp_path / "absent")
    with pytest.raises(StorageRefusal, match="not a data directory"):
        DataDirectory.open(tmp_path)
    (tmp_path / "file").touch()
    with pytest.raises(StorageRefusal):
        DataDirectory.open(tmp_path / "file")
    with pytest.raises(StorageRefusal):
        DataDirectory.create(tmp_path / "file")
    with pytest.raises(StorageRefusal, match="not empty: it contains file"):
        DataDirectory.create(tmp_path)


def test_create_rejects_an_already_initialized_directory(tmp_path: Path) -> None:
    DataDirectory.create(tmp_path / "data").close()
    with pytest.raises(StorageRefusal, match="already"):
        DataDirectory.create(tmp_path / "data")
    (tmp_path / "data" / "VERSION").rename(tmp_path / "data" / ".VERSION.new")
    DataDirectory.create(tmp_path / "data").close()
    DataDirectory.open(tmp_path / "data").close()


def test_initialization_refuses_a_non_empty_directory_unless_resuming(tmp_path: Path) -> None:
    # A directory with only a temporary file counts as empty.
    root = tmp_path / "data"
    DataDirectory.begin(root, lambda _: False).close()
    (root / ".join.json.new").touch()
    DataDirectory.begin(root, lambda _: False).close()

    # With other content, the callback decides whether it may be reused. The lock still applies.
    for name in ("join.json", "certificates/1/node.key"):
        with DataDirectory.open(root) as opened:
            opened.write(name, b"{}")
        with pytest.raises(StorageRefusal, match="is already a data directory"):
            DataDirectory.begin(root, lambda _: False)
        with DataDirectory.begin(root, lambda _: True), pytest.raises(StorageRefusal, match="already used by process"):
            DataDirectory.begin(root, lambda _: True)
        (root / name).unlink()


def test_only_one_concurrent_attempt_to_create_a_data_directory_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = tmp_path / "data"

    def lose_race(path: Path) -> int:
        monkeypatch.undo()
        DataDirectory.create(path).close()
        return directory._take_lock(path)

    monkeypatch.setattr(directory, "_take_lock", lose_race)
    with pytest.raises(StorageRefusal, match="is already a data directory"):
        DataDirectory.create(root)
    DataDirectory.open(root).close()


def test_opening_a_locked_directory_reports_the_pid_of_the_holder(tmp_path: Path) -> None:
    # This process holds the lock.
    root = tmp_path / "data"
    directory = DataDirectory.create(root)
    with pytest.raises(Refusal, match=f"already used by process {os.getpid()}"):
        DataDirectory.open(root)
    directory.close()
    directory.close()

    # Another process holds the lock, which is released when that process is killed.
    with subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(root)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        with pytest.raises(Refusal, match=f"already used by process {holder.pid}"):
            DataDirectory.open(root)
        holder.kill()
        holder.wait()
    DataDirectory.open(root).close()


def test_write_errors_are_mapped_to_library_errors_that_name_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The errors are injected, because the tests may run as root, for whom permission checks always pass."""
    root = tmp_path / "data"
    with DataDirectory.create(root) as directory:
        for number, kind in (
            (errno.EACCES, MissingPrivilege),
            (errno.EROFS, MissingPrivilege),
            (errno.ENOSPC, StorageFull),
            (errno.EIO, StorageFailed),
            (errno.EMFILE, StorageRefusal),
        ):

            def refuse(*_: object, number: int = number, **__: object) -> int:
                raise OSError(number, os.strerror(number))

            with monkeypatch.context() as patch:
                patch.setattr(os, "fsync", refuse)
                with pytest.raises(kind, match=r"node\.json") as caught:
                    directory.write_node({})
            assert caught.value.subject == str(root / "node.json")


def test_write_syncs_the_file_and_then_its_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with DataDirectory.create(tmp_path / "data") as directory:
        synced: list[str] = []
        fsync = os.fsync

        def recording_fsync(descriptor: int) -> None:
            names = sorted(path.name for path in directory.path.iterdir() if "node.json" in path.name)
            synced.append(f"{Path(os.readlink(f'/proc/self/fd/{descriptor}')).name} with {names}")
            fsync(descriptor)

        monkeypatch.setattr(os, "fsync", recording_fsync)
        directory.write_node({})
    assert synced == [".node.json.new with ['.node.json.new']", "data with ['node.json']"]


def test_create_syncs_the_parent_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes directories that an interrupted attempt created but did not sync."""
    root, synced = tmp_path / "srv" / "mail" / "data", set[str]()
    for _ in range(2):
        with monkeypatch.context() as patched:
            patched.setattr(os, "fsync", lambda descriptor: synced.add(os.readlink(f"/proc/self/fd/{descriptor}")))
            DataDirectory.create(root).close()
        assert {str(each) for each in (tmp_path, *root.parents[:2])} <= synced
        (root / "VERSION").unlink()
        synced.clear()


def test_remove_syncs_the_directory_after_unlinking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with DataDirectory.create(tmp_path / "data") as made:
        made.write("restore.json", b"{}")
        synced: list[tuple[str, bool]] = []

        def recording_fsync(descriptor: int) -> None:
            synced.append((os.readlink(f"/proc/self/fd/{descriptor}"), (made.path / "restore.json").exists()))

        monkeypatch.setattr(os, "fsync", recording_fsync)
        made.remove("restore.json")
    assert synced == [(str(made.path), False)]


def test_failed_write_keeps_the_old_file_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    with DataDirectory.create(tmp_path / "data") as directory:
        directory.write_node(NODE)
        present = set(directory.path.iterdir())
        limit = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (4096, limit[1]))
        try:
            with pytest.raises(StorageRefusal, match="File too large"):
                directory.write("node.json", b"x" * 10_000)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limit)
        assert directory.read_node() == NODE
        assert set(directory.path.iterdir()) == present


def test_corrupt_node_file_is_rejected(tmp_path: Path) -> None:
    with DataDirectory.create(tmp_path / "data") as directory:
        with pytest.raises(StorageRefusal, match="does not belong to a node yet"):
            directory.read_node()
        bad_addresses = [json.dumps({**NODE, "listen": each}).encode() for each in (["h"], ["h", "1"], [1, 1], "h")]
        for damaged in (b"", b"{", b"\xff", b"[]", b"{}", b"[" * 100_000, *bad_addresses):
            directory.write("node.json", damaged)
            with pytest.raises(StorageFailed, match=r"node\.json"):
                directory.read_node()


@pytest.mark.parametrize("name", ["VERSION", "node.json", "before.json"])
def test_huge_file_is_refused_without_being_read(tmp_path: Path, name: str) -> None:
    root = tmp_path / "data"
    with DataDirectory.create(root) as made:
        made.write_node(NODE)
    os.truncate(root / name, 2**40)  # The file is sparse, and does not fit into memory.
    with pytest.raises(StorageFailed, match=f"{name} is damaged"), DataDirectory.open(root) as opened:
        (opened.read_node(), opened.read_before())


@pytest.mark.parametrize("name", ["VERSION", "node.json", "before.json"])
def test_special_file_is_refused_without_blocking(tmp_path: Path, name: str) -> None:
    root = tmp_path / "data"
    with DataDirectory.create(root) as made:
        made.write_node(NODE)
    for change in (os.mkfifo, os.mkdir, lambda path: path.symlink_to("/dev/zero")):
        (root / name).unlink()
        change(root / name)
        with pytest.raises(StorageRefusal, match="data"), DataDirectory.open(root) as opened:
            (opened.read_node(), opened.read_before())
        (root / name).rmdir() if (root / name).is_dir() else (root / name).unlink()
        (root / name).touch()


def test_os_errors_are_converted_to_library_errors_that_suggest_a_fix(tmp_path: Path) -> None:
    root = tmp_path / "data"
    DataDirectory.create(root).close()
    for number, kind in ((errno.EACCES, MissingPrivilege), (errno.ENOSPC, StorageFull), (errno.EIO, StorageFailed)):
        with pytest.raises(kind) as caught, DataDirectory.open(root):
            raise OSError(number, os.strerror(number), str(root / "certificates"))
        assert caught.value.subject == str(root / "certificates")
        assert caught.value.remedy
    # A progress callback may raise these, and they pass through unchanged.
    for other in (BrokenPipeError(errno.EPIPE, "Broken pipe"), InterruptedError("enough")):
        with pytest.raises(type(other)), DataDirectory.open(root):
            raise other


def test_archive_search_skips_symlinks_and_group_writable_directories(tmp_path: Path) -> None:
    own, beside, inside = tmp_path / "mx-destroyed", tmp_path / "gateway-destroyed", tmp_path / "other" / "destroyed"
    shared, link = tmp_path / "shared-destroyed", tmp_path / "link-destroyed"
    for folder in (own, beside, inside, shared, tmp_path / "elsewhere"):
        folder.mkdir(parents=True, mode=0o700)
    shared.chmod(0o770)
    link.symlink_to(tmp_path / "elsewhere")
    (tmp_path / "file-destroyed").touch()
    assert archive(tmp_path / "mx") == own
    assert neighbours(tmp_path / "mx") == [beside, inside]


def test_search_for_destroyed_nodes_skips_directories_of_other_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "gateway-destroyed").mkdir(mode=0o700)
    assert neighbours(tmp_path / "mx") == [tmp_path / "gateway-destroyed"]
    other_uid = os.geteuid() + 1
    monkeypatch.setattr("raftcluster.storage.directory.os.geteuid", lambda: other_uid)
    assert neighbours(tmp_path / "mx") == []


def test_archive_directory_owned_by_another_user_is_not_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    beside, inside = tmp_path / "mx-destroyed", tmp_path / "mx" / "destroyed"
    assert archive(tmp_path / "mx") == beside
    beside.mkdir(mode=0o700)
    assert archive(tmp_path / "mx") == beside
    beside.chmod(0o777)
    assert archive(tmp_path / "mx") == inside, "whoever can write there could take the record away"
    beside.chmod(0o700)
    other_uid = os.geteuid() + 1
    monkeypatch.setattr("raftcluster.storage.directory.os.geteuid", lambda: other_uid)
    assert archive(tmp_path / "mx") == inside
