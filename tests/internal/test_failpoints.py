"""Failpoints fire only when they are armed, by a call or by an environment variable."""

import os
import signal
import subprocess
import sys

import pytest

from raftcluster.internal import failpoints

PASSING = (
    "from raftcluster.internal import failpoints\nfor n in range(3):\n print(n, flush=True)\n"
    " failpoints.reach('log.cut')"
)


def run(program: str, setting: str | None) -> tuple[int, list[str]]:
    """Run a Python program with the failpoint variable set to `setting`. Return its exit status and output."""
    env = {name: value for name, value in os.environ.items() if name != failpoints.VARIABLE}
    if setting is not None:
        env[failpoints.VARIABLE] = setting
    done = subprocess.run([sys.executable, "-c", program], env=env, capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout.split()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "status", "lines"),
    [
        (None, 0, ["0", "1", "2"]),
        ("log.durable", 0, ["0", "1", "2"]),
        ("log.cut", -signal.SIGKILL, ["0"]),
        ("log.cut:2", -signal.SIGKILL, ["0", "1"]),
        ("log.cut:4", 0, ["0", "1", "2"]),
    ],
)
def test_process_is_killed_at_the_failpoint_set_in_its_environment(
    setting: str | None, status: int, lines: list[str]
) -> None:
    assert run(PASSING, setting) == (status, lines)


def test_invalid_failpoint_raises_an_error() -> None:
    assert run(PASSING, "log.cutt")[0] == 1
    with pytest.raises(ValueError, match="unknown failpoint"):
        failpoints.arm("log.cut", 0)


def test_armed_failpoint_is_exported_to_the_child_environment() -> None:
    assert failpoints.environment() == {}
    try:
        failpoints.arm("mint.key")
        assert failpoints.environment() == {failpoints.VARIABLE: "mint.key"}
    finally:
        failpoints.arm(None)
