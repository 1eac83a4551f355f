"""The installation of docs/python/mail-product.md, and the tutorial's program on three hosts with their firewalls.

pip finds the dependencies among the packages of the tests, so it needs no index. It builds no C extension.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.hosts import Hosts
from tests.support import checkout
from tests.support.children import Child
from tests.support.python_pages import DIALOGUE, HOST, INSTALL, LIMITS, MAKE_SECRET, ON_HOSTS, PEERS

SECONDS = 60.0
WITHOUT_SYSTEM_LOG = """from raftcluster.events.system_log import SystemLog

SystemLog.__init__.__defaults__ = (None, None, *SystemLog.__init__.__defaults__[2:])
"""


def install(folder: Path) -> dict[str, str]:
    """Run the manual's installation in the folder, and return the environment that its Python needs."""
    source = folder / "checkout"
    for path in checkout.files():
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, source / path)
    packages = folder / "packages"
    packages.mkdir()
    for each in Path(sysconfig.get_path("purelib")).iterdir():
        if "raftcluster" not in each.name:
            (packages / each.name).symlink_to(each)
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(packages),
        "PIP_NO_INDEX": "1",
        "PIP_NO_BUILD_ISOLATION": "0",  # For this variable of pip, 0 turns the isolation off.
        "PIP_NO_COMPILE": "0",  # Likewise.
        "RAFTCLUSTER_BUILD": "no",
    }
    script = INSTALL.replace("/path/to/raftcluster", str(source))
    subprocess.run(["sh", "-ec", script], cwd=folder, env=environment, check=True, timeout=300)
    (packages / "sitecustomize.py").write_text(WITHOUT_SYSTEM_LOG)
    return environment


@pytest.mark.nightly
def test_tutorial_program_runs_on_three_hosts(hosts: Hosts, tmp_path: Path) -> None:
    environment = install(tmp_path)
    peers = re.sub(r"192\.0\.2\.(\d)", lambda found: hosts.address(int(found[1])), PEERS)
    (tmp_path / "host.py").write_text(re.sub(r"^peers = .*\n", peers, HOST, flags=re.MULTILINE))
    (tmp_path / "limits.py").write_text(LIMITS)
    subprocess.run(["sh", "-c", MAKE_SECRET], cwd=tmp_path, check=True)

    with ExitStack() as stack:
        programs = []
        for number, line in zip(hosts.numbers, ON_HOSTS, strict=True):
            folder = tmp_path / f"host{number}"
            folder.mkdir()
            (folder / ".venv").symlink_to(tmp_path / ".venv")
            for name in ("limits.py", "host.py", "secret"):
                shutil.copy(tmp_path / name, folder)
            command = hosts.command(number, ["env", f"--chdir={folder}", *shlex.split(line)])
            programs.append(Child(line, command, folder / "log", env=environment, pipes=True))
            stack.callback(programs[-1].kill)
        assert [each.line(SECONDS) for each in programs] == ["ready"] * 3
        for program, (typed, answer) in zip(programs, DIALOGUE, strict=True):
            program.tell(typed)
            assert program.line(SECONDS) == answer
        for number in hosts.numbers:
            assert "table inet raftcluster_" in hosts.run(number, "nft", "list", "tables").stdout
