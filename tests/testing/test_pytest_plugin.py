"""The fixture `raft_cluster`, in the pytest of another project."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PROJECT = """
import itertools, sys

def test_without_a_cluster():
    assert not {"raftcluster.testing", "raftcluster.node", "lmdb", "cryptography"} & {*sys.modules}

def program():
    from raftcluster.objects import Replicated, Table, command
    calls = itertools.count()

    class Draws(Replicated, name="draws"):
        drawn = Table(int)

        @command
        def draw(self) -> None:
            self.drawn.set("last", next(calls))

    return Draws

def test_agrees(raft_cluster):
    assert len(raft_cluster(1)) == 1

def test_without_mail(raft_cluster):
    assert not raft_cluster(1, mail=False)[0].has_mail

def test_differs(raft_cluster):
    Draws = program()
    Draws(raft_cluster(2, Draws)[0]).draw()
"""


def test_fixture_fails_the_test_when_replicas_diverge(tmp_path: Path) -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    (plugin,) = project["entry-points"]["pytest11"].values()
    (tmp_path / "test_project.py").write_text(PROJECT)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", plugin, "-q", "-W", "error"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 failed, 3 passed in" in done.stdout, done.stdout + done.stderr
    assert "table 'drawn' of machine 'draws'" in done.stdout
