"""Runs a command whose outcome counts as evidence for a release, and keeps that outcome."""

from __future__ import annotations

import os
import random
import subprocess
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from tests.nightly import results
from tests.nightly.results import Result

OVERRIDES = """
    COMMIT PYTHONPATH RAFTCLUSTER_BUILD RAFTCLUSTER_EXTENSION RAFTCLUSTER_PACKAGE
    PYTEST_ADDOPTS PYTEST_PLUGINS PYTHONOPTIMIZE
    CASES FORMINGS INTERRUPTS RAFTCLUSTER_LOG_LIVES REBOOTS RECIPIENTS SCALE SITES WEEKS
""".split()
"""Environment variables that would have another product tested, tests or assertions left out, or a sample resized."""


def run_for_evidence(root: Path, command: Sequence[str], **variables: str) -> int:
    """Run the command in this checkout, with these additional environment variables, and return its exit code."""
    inherited = {name: value for name, value in os.environ.items() if name not in OVERRIDES}
    process = subprocess.Popen(command, cwd=root, env=inherited | variables)
    try:
        return process.wait()
    finally:
        process.wait()  # Ctrl-C reaches pytest too, which then removes its nodes and mounts.


def next_seed(root: Path, check: str) -> int:
    """Return the seed with which this check has failed or was stopped, or else a fresh one."""
    latest = results.load(root).get(check)
    return latest.seed if latest and not latest.passed else random.randrange(1, 10**9)


def run_check(root: Path, check: str, seed: int, command: Sequence[str], **variables: str) -> Result:
    """Run the command of a check with this seed, and save the result."""
    commit, clock = results.tested_commit(root), time.monotonic()
    result = Result(False, commit, seed, datetime.now(UTC).isoformat(timespec="seconds"), seconds=None)
    # A run is often stopped because a test has failed, so the seed must be kept however this process ends.
    results.save(root, check, result)
    code = run_for_evidence(root, command, SEED=str(seed), **variables)
    if commit != results.NO_COMMIT and not commit.endswith(results.MODIFIED) and results.product_changes(root, commit):
        commit += results.MODIFIED
    result = result._replace(passed=code == 0, commit=commit, seconds=round(time.monotonic() - clock))
    results.save(root, check, result)
    return result
