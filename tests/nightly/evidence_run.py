"""Runs a command whose outcome counts as evidence for a release."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

OVERRIDES = ("COMMIT", "PYTEST_ADDOPTS", "RAFTCLUSTER_PACKAGE")
"""Environment variables that would have another product tested, or only some of the tests run."""


def run_for_evidence(root: Path, command: Sequence[str], **variables: str) -> int:
    """Run the command in this checkout, with these additional environment variables, and return its exit code."""
    inherited = {name: value for name, value in os.environ.items() if name not in OVERRIDES}
    process = subprocess.Popen(command, cwd=root, env=inherited | variables)
    try:
        return process.wait()
    finally:
        process.wait()  # Ctrl-C reaches pytest too, which then removes its nodes and mounts.
