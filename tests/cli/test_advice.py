"""A prompt shows the plan of the dry run, and advice that clears a data directory can be followed to its end."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Service
from tests.support.clusters import SECONDS
from tests.support.commands import run
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

ADDRESS = ("--listen", "127.0.0.1:1", "--no-firewall")
"""Options for a node that is never started."""


def init(path: Path) -> None:
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]), mail=False)


def find(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    assert found, text
    return found[1]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The data directory of a stopped node. Its name needs quotes in a shell."""
    init(tmp_path / "my node")
    return tmp_path / "my node"


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("backup")
    init(folder / "node")
    with raftcluster.Node.open(folder / "node", ready_seconds=SECONDS) as node:
        node.backup(folder / "monday")
    return folder / "monday"


def test_this_host_prompt_shows_the_dry_run(path: Path) -> None:
    (path / "backups").mkdir()
    plan = run(path, "destroy", "--this-host", "--dry-run").stdout
    assert f"remove {path / 'backups'}" in plan
    assert run(path, "destroy", "--this-host", given="no\n").stderr.startswith(plan)


def test_backup_warns_about_a_path_in_the_data_directory(path: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(path)
    with Service(path, policy=None, ready_seconds=SECONDS):
        for target, is_inside in ((path / "a", True), (tmp_path / "link" / "b", True), (f"{path}-c", False)):
            for arguments in ([f"{target}.backup"], ["schedule", str(target)], ["schedule"]):
                done = run(path, "backup", *arguments)
                assert done.returncode == 0, done.stderr
                assert ("inside the data directory" in done.stderr) == is_inside, arguments


@pytest.mark.parametrize("state", ["member", "REMOVED", "DESTROYED", "only the backup"])
def test_restore_advice_keeps_a_backup_in_the_data_directory(path: Path, backup: Path, state: str) -> None:
    if state == "only the backup":
        shutil.rmtree(path)
        path.mkdir()
    elif state != "member":
        (path / state).touch()
    Path(f"{path}-old").mkdir()  # An earlier restore has used this name.
    refused = run(path, "restore", str(shutil.copy(backup, path)), *ADDRESS)
    assert refused.returncode == 8
    assert "destroy --this-host" not in refused.stderr

    subprocess.run(shlex.split(find(r"(mv .*?), and", refused.stderr)), check=True)
    (moved,) = shlex.split(find(r"restore from (.*?);", refused.stderr))
    assert run(path, "restore", moved, *ADDRESS).returncode == 0


def test_restore_advice_leaves_a_symlink_in_place(path: Path, backup: Path, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(path)
    assert f"move everything in {link} " in run(link, "restore", str(backup), *ADDRESS).stderr
