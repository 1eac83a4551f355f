"""`./run` makes .venv from the best interpreter, and keeps the previous .venv when that fails."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow

INTERPRETER = """#!/bin/sh
case "$1 $2" in
    -I*) [ {rank} = 0 ] || printf '%s\\n' {rank} {path} 'of rank {rank}' ;;
    '-m venv') mkdir -p .venv/bin; touch .venv/pyvenv.cfg; [ -e .venv/bin/python ] || ln -s {path} .venv/bin/python ;;
    '-m pip') exit "${{PIP_STATUS:-0}}" ;;
    '-m dependency_groups') echo "tools-of-$3"; exit "${{GROUPS_STATUS:-0}}" ;;
esac
"""
"""A stand-in that installs nothing. Rank 0 is an interpreter that is too old."""


def prepare(folder: Path, on_path: int, system: int) -> None:
    for name, rank in {"python3": on_path, "system": system}.items():
        (folder / name).write_text(INTERPRETER.format(rank=rank, path=folder / name))
        (folder / name).chmod(0o755)
    (folder / "constraints.txt").touch()
    (folder / "packages.txt").write_text("python python3 +cli\ntest +test\ndocs @docs\n")
    (folder / ".ci").mkdir()
    for name in ("run", ".ci/install.sh"):
        (folder / name).write_text((ROOT / name).read_text().replace("/usr/bin/python3", str(folder / "system")))


def run(folder: Path, verb: str = "demo", **variables: str) -> subprocess.CompletedProcess[str]:
    env = {"PATH": f"{folder}:{os.environ['PATH']}", **variables}
    return subprocess.run(
        ["sh", folder / "run", verb], env=env, capture_output=True, text=True, timeout=60, check=False
    )


def chosen(folder: Path) -> str:
    return (folder / ".venv/bin/python").resolve().name


@pytest.mark.parametrize(
    ("on_path", "system", "name"), [(7, 8, "system"), (8, 8, "python3"), (7, 0, "python3"), (0, 5, "system")]
)
def test_run_script_picks_the_best_available_python(tmp_path: Path, on_path: int, system: int, name: str) -> None:
    prepare(tmp_path, on_path, system)
    assert f"with Python of rank {max(on_path, system)}" in run(tmp_path).stderr
    assert chosen(tmp_path) == name
    assert "setting up" not in run(tmp_path).stderr


def test_run_script_reinstalls_dependencies_when_a_pinned_version_changes(tmp_path: Path) -> None:
    prepare(tmp_path, 7, 8)
    run(tmp_path)
    (tmp_path / "constraints.txt").write_text("pytest==9.2.0\n")
    assert "setting up" in run(tmp_path).stderr


def test_run_script_installs_extras_only_if_they_are_missing(tmp_path: Path) -> None:
    prepare(tmp_path, 7, 8)
    assert "setting up .venv (cli,test)" in run(tmp_path, "simulate").stderr
    assert "setting up" not in run(tmp_path, "demo").stderr
    assert "setting up .venv (cli,docs)" in run(tmp_path, "docs").stderr


def test_dependency_group_that_cannot_be_read_does_not_count_as_installed(tmp_path: Path) -> None:
    prepare(tmp_path, 7, 8)
    assert run(tmp_path, "docs", GROUPS_STATUS="1").returncode == 1
    assert "setting up" in run(tmp_path, "docs").stderr
    assert (tmp_path / ".venv/requirements.txt").read_text() == "tools-of-docs\n"
    assert "setting up" not in run(tmp_path, "docs").stderr


def test_existing_venv_is_preserved_if_rebuilding_it_fails(tmp_path: Path) -> None:
    prepare(tmp_path, 7, 8)
    assert (run(tmp_path, PYTHON="python3").returncode, chosen(tmp_path)) == (0, "python3")
    assert (run(tmp_path, PIP_STATUS="1").returncode, chosen(tmp_path)) == (1, "python3")
    assert (run(tmp_path).returncode, chosen(tmp_path)) == (0, "system")
    assert not (tmp_path / ".venv.old").exists()


@pytest.mark.parametrize("python", ["", "no-such-python"])
def test_missing_interpreter_fails_with_instructions(tmp_path: Path, python: str) -> None:
    prepare(tmp_path, 0, 0)
    done = run(tmp_path, PYTHON=python)
    assert done.returncode == 3
    assert "3.11 or later" in done.stderr
    assert f"PYTHON={python}" in done.stderr


def test_interpreter_probe_reports_the_base_executable_of_a_venv() -> None:
    output = subprocess.check_output(
        [sys.executable, "-I", ROOT / "benchmarks/support/interpreter.py"], text=True, timeout=60
    )
    rank, path, description = output.splitlines()
    assert int(rank) >= 1
    assert Path(path).is_relative_to(Path(sys.base_prefix).resolve())
    assert "profile-guided optimisation" in description
