"""`./run` installs missing Debian packages silently, and shows all of apt's output when that fails."""

from __future__ import annotations

import os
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


def need(tools: Path, fails: str) -> subprocess.CompletedProcess[str]:
    script = (ROOT / "run").read_text()
    functions = script[script.index("say()") : script.index("root()")]
    return subprocess.run(
        ["sh", "-euc", f"{functions}\nneed 'made-up=no-such-command'\necho installed"],
        env={"PATH": f"{tools}:{os.environ['PATH']}", "FAILS": fails},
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
