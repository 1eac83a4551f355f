"""`./run` makes .venv from Python 3.15 if there is one, and keeps the previous .venv when that fails."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow

INTERPRETER = """#!/bin/sh
case "$1 $2" in
    -I*) {is_new_enough} && echo {path} ;;
    '-m venv') mkdir -p .venv/bin; touch .venv/pyvenv.cfg; [ -e .venv/bin/python ] || ln -s {path} .venv/bin/python ;;
    '-m pip') exit "${{PIP_STATUS:-0}}" ;;
esac
"""
"""A stand-in that installs nothing."""
NAMES = ("python3.15", "python3", "python3.14")


def prepare(folder: Path, usable: tuple[str, ...] = NAMES) -> None:
    for name in NAMES:
        (folder / name).write_text(INTERPRETER.format(is_new_enough=str(name in usable).lower(), path=folder / name))
        (folder / name).chmod(0o755)
    (folder / "constraints.txt").touch()
    (folder / ".ci").mkdir()
    (folder / ".ci/packages.txt").write_text("python +cli\ntest +test\ndocs @docs\n")
    for name in ("run", ".ci/install.sh"):
        (folder / name).write_text((ROOT / name).read_text())


def run(folder: Path, verb: str = "demo", **variables: str) -> subprocess.CompletedProcess[str]:
    env = {"PATH": f"{folder}:{os.environ['PATH']}", **variables}
    return subprocess.run(
        ["sh", folder / "run", verb], env=env, capture_output=True, text=True, timeout=60, check=False
    )


def chosen(folder: Path) -> str:
    return (folder / ".venv/bin/python").resolve().name


@pytest.mark.parametrize("usable", [NAMES, NAMES[1:], NAMES[2:]])
def test_run_script_picks_the_best_available_python(tmp_path: Path, usable: tuple[str, ...]) -> None:
    prepare(tmp_path, usable)
    assert "setting up" in run(tmp_path).stderr
    assert chosen(tmp_path) == usable[0]
    assert "setting up" not in run(tmp_path).stderr


def test_run_script_reinstalls_dependencies_when_a_pinned_version_changes(tmp_path: Path) -> None:
    prepare(tmp_path)
    run(tmp_path)
    (tmp_path / "constraints.txt").write_text("pytest==9.2.0\n")
    assert "setting up" in run(tmp_path).stderr


def test_run_script_installs_extras_only_if_they_are_missing(tmp_path: Path) -> None:
    prepare(tmp_path)
    assert "setting up .venv (cli,test)" in run(tmp_path, "simulate").stderr
    assert "setting up" not in run(tmp_path, "demo").stderr
    assert "setting up .venv (cli,docs)" in run(tmp_path, "docs").stderr


def test_existing_venv_is_preserved_if_rebuilding_it_fails(tmp_path: Path) -> None:
    prepare(tmp_path)
    assert (run(tmp_path, PYTHON="python3").returncode, chosen(tmp_path)) == (0, "python3")
    assert (run(tmp_path, PIP_STATUS="1").returncode, chosen(tmp_path)) == (1, "python3")
    assert (run(tmp_path).returncode, chosen(tmp_path)) == (0, "python3.15")
    assert not (tmp_path / ".venv.old").exists()


@pytest.mark.parametrize("python", ["", "no-such-python"])
def test_missing_interpreter_fails_with_instructions(tmp_path: Path, python: str) -> None:
    prepare(tmp_path, ())
    done = run(tmp_path, PYTHON=python)
    assert done.returncode == 3
    assert "3.14 or later" in done.stderr
    assert f"PYTHON={python}" in done.stderr
