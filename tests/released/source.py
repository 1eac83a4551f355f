"""The source of the released version, from the history of this checkout."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[
    2
]  # The recorder imports this module in a released checkout, which has no `tests.support`.

COMMIT = "920e69e"


def extract(folder: Path) -> Path:
    """Unpack it into `folder`, which is then the PYTHONPATH of a released program."""
    command = ["git", "-c", "safe.directory=*", "archive", COMMIT]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    assert archive.returncode == 0, (
        f"the released version, commit {COMMIT}, is not in the history of {ROOT} ({archive.stderr.decode().strip()}): "
        "use a full clone, or git fetch --unshallow"
    )
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return folder
