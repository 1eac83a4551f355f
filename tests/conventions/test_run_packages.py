"""`./run` installs missing Debian packages silently, and shows all of apt's output when that fails."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

TOOLS = {
    "id": "echo 1000",
    "sudo": 'case $1 in -n) ;; install) cat >/dev/null ;; rm) ;; *) exec "$@" ;; esac',
    "apt-get": 'echo "apt-get $*"; echo "a warning" >&2; case "$*" in *"$FAILS"*) exit 100 ;; esac',
}
"""Stand-ins for the commands that would change this host."""


@pytest.fixture
def tools(tmp_path: Path) -> Path:
    for name, body in TOOLS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)
    return tmp_path


def need(tools: Path, fails: str, path: str = os.environ["PATH"]) -> subprocess.CompletedProcess[str]:
    (tools / ".ci").mkdir()
    (tools / ".ci/packages.txt").write_text("wanted sed made-up=no-such-command +extra\nunwanted no-such-package\n")
    return subprocess.run(
        ["/bin/sh", "-euc", '. "$0"; install_packages wanted; echo installed', ROOT / ".ci/install.sh"],
        cwd=tools,
        env={"PATH": f"{tools}:{path}", "FAILS": fails},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_successful_installation_hides_the_apt_output(tools: Path) -> None:
    done = need(tools, "nothing fails")
    assert (done.returncode, done.stdout, done.stderr) == (0, "installed\n", "./run: installing made-up\n")


@pytest.mark.parametrize("step", ["update", "install"])
def test_failed_installation_shows_the_full_apt_output(tools: Path, step: str) -> None:
    done = need(tools, step)
    assert (done.returncode, done.stdout) == (100, "")
    assert f"{step}" in done.stderr
    assert "a warning" in done.stderr
    assert done.stderr.endswith("./run: the installation has failed, see above\n")


def test_missing_programs_are_named_on_a_system_without_apt(tools: Path) -> None:
    (tools / "apt-get").unlink()
    for name in ("sed", "tr", "sort", "grep"):
        (tools / name).symlink_to(shutil.which(name))
    done = need(tools, "nothing fails", path=str(tools))
    assert (done.returncode, done.stdout) == (3, "")
    assert "then try again: no-such-command\n" in done.stderr
    assert "apt-get" not in done.stderr
