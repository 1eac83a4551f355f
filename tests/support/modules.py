"""Runs one of the checkout's programs as the body of a test."""

import os
import shlex
import signal
import subprocess
import sys
from contextlib import suppress

from tests.support.checkout import ROOT

CLEAN_UP_SECONDS = 60


def run_module(module: str, *arguments: object, **variables: object) -> None:
    """Run `python -m module` with these environment variables, and fail unless it exits with 0."""
    words = ["-m", module, *map(str, arguments)]
    added = {name: str(value) for name, value in variables.items()}
    assignments = [f"{name}={shlex.quote(value)}" for name, value in added.items()]
    command = " ".join([*assignments, ".venv/bin/python", shlex.join(words)])
    print(command, flush=True)
    # In a group of its own, the program gets one interrupt, whether the test ends by a timeout or by Ctrl-C.
    process = subprocess.Popen(
        [sys.executable, *words], cwd=ROOT, env=os.environ | added, stdin=subprocess.DEVNULL, process_group=0
    )
    try:
        process.wait()
    except BaseException:
        _interrupt(process)
        raise
    assert process.returncode == 0, f"To repeat it: {command}"


def _interrupt(process: subprocess.Popen[bytes]) -> None:
    """Give the program time to stop its nodes and remove its mounts, and then kill what is left of it."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(CLEAN_UP_SECONDS)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
