"""Runs tests on another version of Python, in a temporary environment in which this checkout is installed."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.checkout import ROOT

PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
OBJECT_TESTS = ["tests/objects", "tests/testing", "tests/examples/test_objects_guide.py"]


def lacking(versions: list[str]) -> str:
    """Return what must be installed before these versions can be tested, or an empty text."""
    missing = [] if shutil.which("micromamba") else [each for each in versions if not _is_installed(each)]
    if not missing:
        return ""
    return (
        f"Python {', '.join(missing)} cannot be tested. Put micromamba on the PATH, which fetches each from "
        f"conda-forge, or else {', '.join(f'python{each}' for each in missing)} with the modules venv and ensurepip."
    )


def _is_installed(version: str) -> bool:
    python = shutil.which(f"python{version}")
    if python is None:
        return False
    return subprocess.run([python, "-c", "import ensurepip, venv"], capture_output=True, check=False).returncode == 0


def create_environment(version: str, prefix: Path) -> Path:
    """Create an environment that has only this Python and pip, and return its interpreter."""
    if shutil.which("micromamba"):
        create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix), "--channel", "conda-forge"]
        subprocess.run([*create, f"python={version}", "pip"], check=True)
    else:
        subprocess.run([f"python{version}", "-m", "venv", prefix], check=True)
    return prefix / "bin" / "python"


def passes_on(version: str, arguments: list[str]) -> bool:
    """Run pytest with these arguments, or as the README does, and return whether it has passed."""
    with tempfile.TemporaryDirectory(prefix="raftcluster-versions-") as folder:
        python = create_environment(version, Path(folder, "python"))
        environment = {**os.environ, "PATH": f"{python.parent}:{os.environ['PATH']}"}
        # Only the version of Python shall differ from .venv, so the packages are the pinned ones.
        pins = dict.fromkeys(["PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"], (ROOT / "constraints.txt").as_uri())
        install = ["install", "-qq", "--disable-pip-version-check", "--editable", f"{ROOT}[cli,test]"]
        # The C extension that `./run` has built serves every version of Python.
        subprocess.run(
            [python, "-m", "pip", *install], env=environment | pins | {"RAFTCLUSTER_BUILD": "no"}, check=True
        )
        subprocess.run([python, "-VV"], check=True)
        tests = [python, "-m", "pytest", "-q", *(arguments or ["-n", "auto"])]
        return subprocess.run(tests, env=environment, check=False).returncode == 0
