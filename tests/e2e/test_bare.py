"""A download without git is all that one needs, on a Debian that has only Python."""

import os
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.nightly(part="acceptance")


def test_readme_commands_pass_on_a_bare_debian():
    # The tests come last, so that they meet the files which the other commands leave behind.
    command = ["sh", ROOT / "tests/e2e/bare.sh", "demo", "deb", "test"]
    assert subprocess.run(command, env=os.environ | {"PYTHON": sys.executable}).returncode == 0
