"""A few stories of an operator, two written and some generated. `./run chaos --stories N` plays more."""

import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

STORIES = ("2 hasty: stop mx1, rollback mx1", "1 firewall hasty: add mx2, remove mx1")
GENERATED = 3


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_commands_suggested_by_status_repair_the_cluster() -> None:
    chosen = [f"--stories={GENERATED}", *(f"--story={each}" for each in STORIES)]
    command = [sys.executable, "-m", "tests.chaos", "--no-shrink", *chosen]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{len(STORIES) + GENERATED} passed" in done.stdout
