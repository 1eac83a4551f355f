"""A download without git is all that one needs, on a Debian that has nothing installed."""

import subprocess

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.nightly(part="acceptance")


def test_readme_commands_pass_on_a_bare_debian():
    # The tests come last, so that they meet the files which the other commands leave behind.
    assert subprocess.run(["sh", ROOT / "tests/e2e/bare.sh", "demo", "deb", "test"]).returncode == 0
