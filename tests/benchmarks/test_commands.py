"""The commands that the benchmarks' README shows exist, and the help names the same ones."""

import re
import runpy
from pathlib import Path

import pytest

from benchmarks.suite import build_parser
from benchmarks.support.paths import ROOT
from benchmarks.throughput import cases

README = (ROOT / "benchmarks/README.md").read_text()


def modules_in(text: str) -> set[str]:
    return set(re.findall(r"python -m (benchmarks[\w.]+)", text))


def test_help_and_readme_name_the_same_modules() -> None:
    assert modules_in(build_parser().format_help()) == modules_in(README)


@pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")
@pytest.mark.parametrize("module", sorted(modules_in(README)))
def test_documented_module_loads_and_is_a_program(module: str) -> None:
    file = Path(runpy.run_module(module, alter_sys=True)["__file__"])
    assert 'if __name__ == "__main__":' in file.read_text()


@pytest.mark.parametrize("arguments", re.findall(r"(?m)^\./run bench (?!--calls)([^#\n]+)", README))
def test_documented_options_and_cases_are_accepted(arguments: str) -> None:
    groups = cases.groups()
    known = {*groups, *(case.name for group in groups.values() for case in group)}
    assert set(build_parser().parse_args(arguments.split()).cases) <= known
