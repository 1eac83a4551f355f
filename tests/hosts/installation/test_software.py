"""Removal of the program at the end of a cluster: only what a push has installed, and only on the node's request."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from raftcluster.hosts.installation import installed_software
from raftcluster.hosts.installation.installed_software import Software
from raftcluster.hosts.installation.paths import HostPaths
from raftcluster.membership.teardown.cleanup import MARKER

RELEASE = "releases/0123456789abcdef"


@pytest.fixture
def place(tmp_path: Path) -> HostPaths:
    """A host below a folder, as after a push. Another program's file is in PREFIX."""
    found = HostPaths(str(tmp_path / "opt" / "raftcluster"), str(tmp_path / "lib" / "node"))
    prefix = Path(found.prefix)
    (prefix / RELEASE / "wheels").mkdir(parents=True)
    (prefix / "current").symlink_to(RELEASE)
    (prefix / "before").write_text(f"directory\nwas {os.getuid()}:{os.getgid()} 700\nfolder {tmp_path / 'lib'}\n")
    (prefix / "directory").write_text(f"{found.directory}\n")
    (prefix / "theirs").write_text("not ours")
    script = prefix / "uninstall"
    script.write_text(found.files()["uninstall"])
    script.chmod(0o755)
    Path(found.directory).mkdir(parents=True)
    return found


def end(place: HostPaths, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([f"{place.prefix}/uninstall", *words], capture_output=True, text=True, timeout=30)


def mark(place: HostPaths, prefix: str) -> None:
    text = json.dumps({"event_id": "e1", "software": prefix}, indent=2, sort_keys=True)
    (Path(place.directory) / MARKER).write_text(text)


def test_software_is_uninstalled_only_after_its_node_is_destroyed(place: HostPaths) -> None:
    prefix, directory = Path(place.prefix), Path(place.directory)
    for asked, left in ((None, None), ("/elsewhere", None), ("", None), (place.prefix, "tables")):
        if asked is not None:
            mark(place, asked)
        if left:
            (directory / left).write_text("still there")
        assert end(place, "destroyed").returncode == 0, (asked, left)
        assert (prefix / RELEASE).is_dir(), (asked, left)
    (directory / "tables").unlink()
    assert end(place, "destroyed").returncode == 0
    assert [each.name for each in prefix.iterdir()] == ["theirs"]
    assert not directory.parent.exists(), "its parent was created by the push"


def test_uninstall_is_refused_while_a_node_exists(place: HostPaths) -> None:
    (Path(place.directory) / "node.json").write_text("{}")
    assert end(place).returncode == 4
    assert (Path(place.prefix) / RELEASE).is_dir()


def test_uninstall_steps_depend_on_the_installation_method(place: HostPaths, tmp_path: Path) -> None:
    release, packages = Path(place.prefix) / RELEASE, tmp_path / "raftcluster.list"
    pushed = installed_software.found(release, packages)
    assert (str(pushed.prefix), pushed.directory) == (place.prefix, place.directory)
    (told, left) = installed_software.steps(pushed, place.directory, keep=False)
    assert told == f"remove what a push installed here: {place.prefix}"
    assert "the user raftcluster" in left
    assert installed_software.steps(pushed, place.directory, keep=True) == [
        f"leave the program in {place.prefix}, as asked"
    ]
    assert "not installed by a push" in installed_software.steps(pushed, tmp_path / "another-node", keep=False)[0]
    packages.write_text(f"/.\n{release}\n")
    packed = installed_software.found(release, packages)
    assert packed == Software(package=True)
    assert "dpkg" in installed_software.steps(packed, place.directory, keep=False)[0]
    (Path(place.prefix) / "before").unlink()
    packages.unlink()
    assert installed_software.found(release, packages) == Software()
