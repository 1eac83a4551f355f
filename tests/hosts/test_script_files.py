"""The shell scripts become complete programs when their files are read and filled in."""

import base64
import subprocess
from pathlib import Path

import pytest

from raftcluster.hosts.installation import scripts
from raftcluster.hosts.installation.paths import HostPaths
from raftcluster.hosts.script_files import read_script


@pytest.mark.parametrize(
    "step", ["LOOK", "COPY", "INSTALL", "ARRANGE", "PREPARE_RELEASE", "SWITCH", "ENTER", "START", "STATUS"]
)
def test_install_scripts_are_valid_standalone_shell_scripts(step: str) -> None:
    script = scripts.HEAD + getattr(scripts, step)
    subprocess.run(["sh", "-n"], input=script, text=True, check=True)
    assert "\n. ./" not in script


@pytest.mark.parametrize("name", ["supervise", "uninstall"])
def test_installed_scripts_are_valid_shell_scripts(name: str) -> None:
    script = HostPaths().files()[name]
    subprocess.run(["sh", "-n"], input=script, text=True, check=True)
    assert script.startswith("#!/bin/sh\n# Written by raftcluster push")


def test_missing_placeholder_value_raises_key_error() -> None:
    with pytest.raises(KeyError, match="PIPE"):
        read_script("askpass.sh")


def test_placeholder_value_is_inserted_literally() -> None:
    assert r"[ -p /run/@USER@\1 ]" in read_script("askpass.sh", PIPE=r"/run/@USER@\1")


def test_interrupted_copy_leaves_the_old_file_and_nothing_else(tmp_path: Path) -> None:
    target = tmp_path / "file"
    target.write_text("old")
    command = ["sh", "-c", read_script("put.sh"), "sh", str(tmp_path), "file", "6", "644"]
    done = subprocess.run(command, input=base64.encodebytes(b"new"), capture_output=True)
    assert (done.returncode, done.stderr) == (1, b"the received file is incomplete\n")
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"file": "old"}
