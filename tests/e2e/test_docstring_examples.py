"""The programs that open `help(raftcluster)` and the help of its packages run as printed, without root."""

import re
import subprocess
import sys
import textwrap

import pytest

import raftcluster
from tests.in_download import AS_NOBODY

# The programs name a port, so each gets a network of its own.
IN_OWN_NETWORK = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh"]
# The capability only lets this user read, because the checkout may be in root's home.
AS_ORDINARY_USER = [
    *AS_NOBODY,
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"),
    *("env", "--ignore-environment", "PATH=/usr/bin:/bin"),
]


@pytest.mark.parametrize(
    ("module", "printed"),
    [(raftcluster, r".*defer.*"), (raftcluster.objects, "1"), (raftcluster.testing, "60")],
    ids=["raftcluster", "objects", "testing"],
)
def test_example_runs_as_an_ordinary_user(module, printed, tmp_path):
    example = re.search(r"\n\n((?: {4}.*\n|\n)+)", module.__doc__)[1]
    script = tmp_path / "example.py"
    script.write_text(textwrap.dedent(example))
    done = subprocess.run([*IN_OWN_NETWORK, *AS_ORDINARY_USER, sys.executable, script], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(printed, done.stdout.strip())
