"""Something fails without each guard. CI runs the same command."""

import subprocess
import sys

import pytest

from raftcluster.consensus.guard import GUARDS
from tests.support import checkout

pytestmark = pytest.mark.nightly(part="simulation")


def test_mutation_run_kills_every_mutant() -> None:
    ran = subprocess.run(
        [sys.executable, "-m", "tests.simulation", "--mutation"],
        cwd=checkout.ROOT,
        check=False,
        capture_output=True,
        text=True,
    )
    print(ran.stdout)
    lines = ran.stdout.splitlines()
    assert [line.split()[0] for line in lines[:-1]] == list(GUARDS)
    assert lines[-1] == f"killed {len(GUARDS)} of {len(GUARDS)}"
    assert ran.returncode == 0
