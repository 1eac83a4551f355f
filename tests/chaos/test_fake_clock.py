"""A process with a shifted wall clock can still wait with a timeout."""

import subprocess
import sys
import time

import pytest

from tests.chaos.nodes import clock_variables

PROGRAM = """
import threading, time

began = time.monotonic()
threading.Event().wait(0.1)
print(time.monotonic() - began, time.time())
"""


@pytest.mark.root  # Only this marker installs libfaketime.
@pytest.mark.parametrize("days", [100, -1])
def test_timed_wait_neither_hangs_nor_ends_early(tmp_path, days):
    clock = tmp_path / "clock"
    clock.write_text(f"{days:+}d")
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=clock_variables(clock), timeout=60)
    waited, now = map(float, output.split())
    assert waited >= 0.09
    assert round((now - time.time()) / 86_400) == days
