"""Gives these tests a real `postconf`, also on a machine without Postfix."""

import fcntl
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from raftcluster.mail import postconf

UNPACKED = Path(sys.prefix, "postfix")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Keep this folder out of the quick tests, which must pass without Postfix and without apt."""
    item.add_marker("slow")


@pytest.fixture(scope="session")
def postfix_programs() -> Path:
    """The folder of `postconf`. A missing Postfix is only unpacked, since installing it removes other mail servers."""
    if installed := postconf.find("postconf"):
        return Path(installed).parent
    with UNPACKED.with_suffix(".lock").open("w") as lock, tempfile.TemporaryDirectory(dir=sys.prefix) as folder:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not UNPACKED.exists():
            script = Path(__file__).with_name("unpack.sh")
            done = subprocess.run(["sh", script, UNPACKED], cwd=folder, capture_output=True, text=True)
            assert done.returncode == 0, f"Postfix cannot be fetched with apt-get, so install it:\n{done.stderr}"
    return UNPACKED / "programs"


@pytest.fixture(autouse=True)
def postconf_on_path(postfix_programs: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(postfix_programs), prepend=os.pathsep)
