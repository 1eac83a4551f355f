"""Concurrent runs of the tests do not take each other's ports."""

import subprocess
import sys

from tests.support.checkout import ROOT
from tests.support.helpers import free_ports

OTHER_RUN = """
import itertools, sys
from tests.support import helpers
helpers._ports = itertools.chain(map(int, sys.argv[1:]), helpers._ports)
print(*helpers.free_ports(3))
"""


def test_two_processes_are_not_allocated_the_same_port() -> None:
    ours = [str(port) for port in free_ports(3)]
    theirs = subprocess.check_output([sys.executable, "-c", OTHER_RUN, *ours], cwd=ROOT, text=True).split()
    assert len({*ours, *theirs}) == 6
