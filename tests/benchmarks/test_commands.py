"""The benchmarks' commands: those in the manual of 0.7 still exist, and the help names all of today's."""

from __future__ import annotations

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.suite import build_parser
from benchmarks.support.paths import ROOT
from benchmarks.throughput import cases

RELEASED_MODULES = {
    f"benchmarks.{name}" for name in ("disk", "held_copies", "held_search", "large_site", "observers", "waiting")
}
RELEASED_ARGUMENTS = [
    "--write",
    "--distance",
    "--curve --seed 1",
    "serve-no-spf",
    "serve postgrey --seconds 5",
    "serve --rounds 1 --profile COMMAND",
    "moved postgrey serve many-defaults check acheck",
    "serve-moved base-serve-moved --baseline PATH",
]


def modules_in(text: str) -> set[str]:
    return set(re.findall(r"python -m (benchmarks[\w.]+)", text))


def test_help_and_readme_name_the_same_modules() -> None:
    assert modules_in(build_parser().format_help()) == modules_in((ROOT / "benchmarks/README.md").read_text())


@pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")
@pytest.mark.parametrize("module", sorted(RELEASED_MODULES | modules_in(build_parser().format_help())))
def test_documented_module_loads_and_is_a_program(module: str) -> None:
    file = Path(runpy.run_module(module, alter_sys=True)["__file__"])
    assert 'if __name__ == "__main__":' in file.read_text()


@pytest.mark.parametrize("arguments", RELEASED_ARGUMENTS)
def test_released_options_and_cases_are_accepted(arguments: str) -> None:
    groups = cases.groups()
    known = {*groups, *(case.name for group in groups.values() for case in group)}
    assert set(build_parser().parse_args(arguments.split()).cases) <= known


@pytest.mark.slow
def test_published_samples_are_reported_from_their_released_path(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "benchmarks", "--from", "benchmarks/samples.json", f"--directory={tmp_path}"]
    assert "(`serve`)" in subprocess.check_output(command, cwd=ROOT, text=True, timeout=60)
