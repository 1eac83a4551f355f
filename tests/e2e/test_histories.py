"""Two generated histories of membership commands. `./run chaos --histories N` plays more."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.chaos.histories.history import generate
from tests.support.checkout import ROOT

SEEDS = {60: "4 firewall: remove mx2 lost-after mx4,", 247: "2: replace mx2 killed,"}
"""The beginning of each seed's history. If the generator changes, choose other seeds that begin like this.

In the first, a host dies right after a removal, and both hosts are cleared. The second repeats an interrupted command.
"""


@pytest.mark.timeout(900)
def test_membership_commands_survive_their_histories() -> None:
    histories = [str(generate(seed)) for seed in SEEDS]
    assert all(map(str.startswith, histories, SEEDS.values())), histories
    command = [sys.executable, "-m", "tests.chaos", "--no-shrink", *(f"--history={each}" for each in histories)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{len(SEEDS)} passed" in done.stdout
