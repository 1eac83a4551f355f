"""Other systems than Linux are refused in one sentence. macOS is imitated."""

import os
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow

REFUSAL = "raftcluster runs only on Linux, and this system is darwin"


def on_macos(code, *arguments):
    imitation = "import socket, sys; sys.platform = 'darwin'; del socket.TCP_KEEPIDLE"
    return subprocess.run([sys.executable, "-c", f"{imitation}; {code}", *arguments], capture_output=True, text=True)


def test_command_is_refused_without_a_traceback(tmp_path):
    done = on_macos("from raftcluster.cli.main import main; main()", "artefact", tmp_path)
    assert (done.returncode, done.stderr) == (1, f"Error: {REFUSAL}\n")


def test_pytest_plugin_can_be_imported_but_a_node_cannot():
    done = on_macos("import raftcluster.pytest_plugin; print('imported'); raftcluster.Node")
    assert done.stdout == "imported\n"
    assert done.stderr.endswith(f"ImportError: {REFUSAL}\n")


def test_demo_is_refused_in_one_line(tmp_path):
    (tmp_path / "uname").write_text("#!/bin/sh\necho darwin\n")
    (tmp_path / "uname").chmod(0o755)
    env = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run([ROOT / "run", "demo"], env=env, capture_output=True, text=True)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 3
    assert line.endswith(REFUSAL)
