"""The supported versions of Python, and a fresh environment for one of them."""

import shutil
import subprocess
from pathlib import Path

PYTHONS = ("3.14", "3.15")


def create_environment(version: str, prefix: Path) -> Path:
    """Create an environment that has only this Python and pip, and return its interpreter."""
    if shutil.which("micromamba"):
        create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix), "--channel", "conda-forge"]
        subprocess.run([*create, f"python={version}", "pip"], check=True)
    else:
        subprocess.run([f"python{version}", "-m", "venv", prefix], check=True)
    return prefix / "bin" / "python"
