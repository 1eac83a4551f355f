"""On a volume that cannot keep data, a new node is refused and a member raises an alarm, unless it is temporary."""

import secrets
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftcluster
from raftcluster.hosts.remote.facts import query
from raftcluster.hosts.remote.shell import LocalShell
from raftcluster.internal.system.volumes import filesystem_of, unfit_storage
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture
def mount(tmp_path):
    """A function that mounts `tmpfs`, `overlay` or `volatile` at the same folder, and returns that folder."""
    folder = tmp_path / "a volume"
    folder.mkdir()

    def mount(kind):
        arguments = ["-t", "tmpfs"]
        if kind != "tmpfs":
            layers = {name: tmp_path / kind / name for name in ("lowerdir", "upperdir", "workdir")}
            for each in layers.values():
                each.mkdir(parents=True)
            options = [f"{name}={path}" for name, path in layers.items()] + ["volatile"] * (kind == "volatile")
            arguments = ["-t", "overlay", "-o", ",".join(options)]
        subprocess.run(["mount", *arguments, "test", folder], check=True)
        undo.callback(subprocess.run, ["umount", "--lazy", folder], check=True)
        return folder

    with ExitStack() as undo:
        yield mount


@pytest.mark.parametrize(
    ("filesystem", "options", "reason"),
    [
        ("tmpfs", "rw", "does not survive a reboot"),
        ("fuse.sshfs", "rw", "is not a local disk"),
        ("fuseblk", "rw", "is not a local disk"),
        ("nfs4", "rw", "is not a local disk"),
        ("overlay", "rw,volatile", "ignores fsync"),
        ("overlay", "rw,fsync=volatile", "ignores fsync"),
        ("overlay", "rw,upperdir=/volatile,fsync=strict", ""),
        ("ext4", "rw", ""),
        ("", "", ""),
    ],
)
def test_file_systems_that_cannot_keep_data_are_recognized(filesystem, options, reason):
    assert unfit_storage(filesystem, options.split(",")).partition(", which ")[2] == reason


def test_file_system_of_a_missing_folder_is_unknown(tmp_path):
    assert filesystem_of(tmp_path / "missing") == ("", [])


@pytest.mark.root
def test_node_and_preflight_see_the_topmost_mount_through_a_link(tmp_path, mount):
    (tmp_path / "link").symlink_to("a volume")
    for kind, reason in [("tmpfs", "does not survive a reboot"), ("volatile", "ignores fsync"), ("overlay", "")]:
        mount(kind)
        found = unfit_storage(*filesystem_of(tmp_path / "link"))
        assert found.partition(", which ")[2] == reason
        facts = query(LocalShell(), str(tmp_path / "link"))
        assert unfit_storage(facts.filesystem, facts.mount_options) == found


@pytest.fixture
def in_memory(monkeypatch):
    """A folder on tmpfs that is not in the temporary folder."""
    monkeypatch.delenv("TMPDIR", raising=False)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


def alarms_at_start(directory):
    with raftcluster.Node.open(directory, nameservers="none", ready_seconds=60) as node:
        return node.status()["alarms"]


@pytest.mark.slow
def test_member_starts_and_raises_an_alarm_unless_its_directory_is_temporary(in_memory, monkeypatch):
    raftcluster.init(in_memory / "mx1", cluster="trial", node="mx1", listen=f"127.0.0.1:{free_ports(1)[0]}", mail=False)
    assert "can lose changes that it has acknowledged" in alarms_at_start(in_memory / "mx1")["volume"]
    monkeypatch.setenv("TMPDIR", str(in_memory))
    assert "volume" not in alarms_at_start(in_memory / "mx1")


@pytest.mark.slow
@pytest.mark.parametrize("way", ["init", "join", "request", "restore", "roster"])
def test_new_node_for_other_hosts_is_refused_before_anything_is_written(in_memory, tmp_path, way):
    directory = in_memory / "above" / "mx1"
    (port,) = free_ports(1)
    place = {"node": "mx1", "listen": ("0.0.0.0", port), "firewall": False}

    def restore():
        raftcluster.init(tmp_path / "old", cluster="mail", node="mx1", listen=("127.0.0.1", port), mail=False)
        with raftcluster.Node.open(tmp_path / "old", ready_seconds=60) as node:
            node.backup(tmp_path / "backup")
        raftcluster.restore(directory, tmp_path / "backup", **place)

    roster = raftcluster.Roster("mail", {"mx1": ("127.0.0.1", port)}, secrets.token_bytes(32), **place)
    ways = {
        "init": lambda: raftcluster.init(directory, cluster="mail", **place),
        "join": lambda: raftcluster.join(directory, address=("127.0.0.1", port), token="unused", **place),
        "request": lambda: raftcluster.request_certificate(directory, tmp_path / "request", **place),
        "restore": restore,
        "roster": lambda: raftcluster.Service(directory, roster=roster).form(),
    }
    with pytest.raises(raftcluster.StorageRefusal, match="does not survive a reboot"):
        ways[way]()
    assert not list(in_memory.iterdir())


@pytest.mark.slow
def test_new_node_for_other_hosts_is_created_in_the_temporary_folder(in_memory, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(in_memory))
    raftcluster.init(in_memory / "mx1", cluster="mail", node="mx1", listen="192.0.2.1:9777", firewall=False)
    assert raftcluster.existing_node(in_memory / "mx1")["node"] == "mx1"
