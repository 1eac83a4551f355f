"""A few histories of membership commands. `./run chaos --histories N` plays more."""

import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

HISTORIES = (
    # A host dies right after a removal, and both hosts are cleared.
    "4 firewall: remove mx2 lost-after mx4, prefer mx1 crash mx1, rename mx1 mistyped, destroy mx1 mistyped",
    # An interrupted command is repeated.
    "2: replace mx2 killed, remove mx2 down mx2, join web once, destroy web ctrl-c",
    # A voter still seems to be up when another is removed.
    "4: remove mx2 silent mx4",
    "3: remove mx2 silent mx3",
)
"""They are given as texts, because the history of a seed changes with the generator."""


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_membership_commands_preserve_invariants_under_injected_failures() -> None:
    command = [sys.executable, "-m", "tests.chaos", "--no-shrink", *(f"--history={each}" for each in HISTORIES)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{len(HISTORIES)} passed" in done.stdout
