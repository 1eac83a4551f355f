"""`./run nightly` runs every part with the seed, and says how to repeat those that fail."""

import re

import pytest

from tests.nightly.__main__ import run_parts
from tests.support.checkout import ROOT
from tests.support.nightly_parts import PARTS

RUN = """#!/bin/sh
echo "$SEED $3" >>calls
[ "$3" != fuzz ]
"""
"""A stand-in for `./run test --part PART`, in which the part `fuzz` fails."""


@pytest.mark.parametrize(
    ("parts", "code", "last_line"),
    [
        (["links", "soak"], 0, "Passed with SEED=4711: links soak"),
        (["fuzz", "soak"], 1, "Failed. To repeat these parts: SEED=4711 ./run nightly fuzz"),
    ],
)
def test_every_part_runs_and_any_failure_fails_the_night(tmp_path, capsys, parts, code, last_line):
    (tmp_path / "run").write_text(RUN)
    (tmp_path / "run").chmod(0o755)
    assert run_parts(tmp_path, parts, 4711) == code
    assert (tmp_path / "calls").read_text().splitlines() == [f"4711 {part}" for part in parts]
    assert capsys.readouterr().out.splitlines()[-1] == last_line


def test_workflow_has_a_job_for_each_part():
    workflow = (ROOT / ".github/workflows/nightly.yml").read_text()
    assert re.findall(r"^ +- ([a-z0-9-]+)$", workflow, re.MULTILINE) == list(PARTS)
