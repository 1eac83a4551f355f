"""A service warns if its volume cannot keep data, by the same rule as the preflight checks, and runs anyway."""

from __future__ import annotations

import secrets
import subprocess
from contextlib import ExitStack

import pytest

import raftcluster
from raftcluster.hosts.remote.facts import query
from raftcluster.hosts.remote.shell import LocalShell
from raftcluster.internal.system.volumes import filesystem_of, unfit_storage
from raftcluster.testing import Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

WARNING = "can lose changes that it has acknowledged"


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


@pytest.mark.root
@pytest.mark.parametrize(("kind", "warnings"), [("tmpfs", 1), ("volatile", 1), ("overlay", 0)])
def test_node_from_a_roster_warns_at_each_start_and_raises_no_alarm(tmp_path, mount, caplog, kind, warnings):
    directory = mount(kind) / "mx1"
    secret = tmp_path / "secret"
    secret.write_text(secrets.token_hex(32))
    secret.chmod(0o600)
    roster = raftcluster.Roster.read(name="mail", peers=f"mx1=127.0.0.1:{free_ports(1)[0]}", secret_file=secret)
    for start in (1, 2):
        with raftcluster.Service(directory, roster=roster, policy=None, nameservers="none") as service:
            eventually(lambda: service.node.status()["leader"] and not service.node.status()["alarms"])
        assert caplog.text.count(WARNING) == start * warnings
    assert (f"{directory} is on " in caplog.text) == bool(warnings)


@pytest.mark.root
def test_node_without_a_service_does_not_warn(mount, caplog):
    directory = mount("tmpfs") / "mx1"
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    raftcluster.init(directory, cluster="trial", node="mx1", listen=listen, mail=False, firewall=False)
    with raftcluster.Node.open(directory):
        assert WARNING not in caplog.text


@pytest.mark.root
def test_test_cluster_does_not_warn(mount, caplog, monkeypatch):
    folder = mount("tmpfs")
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    with Cluster(1) as cluster:
        assert cluster[0].directory.path.is_relative_to(folder)
    assert WARNING not in caplog.text
