"""The releases, the files that each has recorded, and its installation from the history of this checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.checkout import ROOT

RELEASES = (
    "920e69e",
    "5124d0b",
    "09acf42",
    "accac3a",
    "ea39fdc",
    "6cfb578",
    "1951555",
    "fdf9659",
)
"""Their commits, oldest first. See "Making a release" in CONTRIBUTING.md."""
BEFORE_0_2 = RELEASES[:2]
SINCE_0_2 = RELEASES[2:]
"""The releases that have replicated objects, shared tables and held mail."""
SINCE_0_3 = RELEASES[3:]
"""The releases that have `later_objects`, observers, and backups with held mail."""
SINCE_0_4 = RELEASES[4:]
"""The releases that have `objects_of_0_4`."""


def recorded_file(release: str, name: str) -> Path:
    """The place of a file that this release has made."""
    return Path(__file__).parent / release / name


def extract(release: str, folder: Path, *paths: str) -> None:
    """Put these files and folders of the release into `folder`. Without `paths`, that is the whole release."""
    command = ["git", "-c", "safe.directory=*", "archive", release, *paths]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    assert archive.returncode == 0, (
        f"the release {release} is not in the history of {ROOT} ({archive.stderr.decode().strip()}): "
        "use a full clone, or git fetch --unshallow"
    )
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


def install(release: str, folder: Path) -> Path:
    """Install the release in place in `folder`, without the C extension.

    Return the PYTHONPATH for a program that is to run under that release.
    """
    extract(release, folder)
    for each in ("tests/released", "tests/support"):  # The programs that run under it are those of this checkout.
        shutil.copytree(ROOT / each, folder / each, dirs_exist_ok=True)
    # Without metadata of its own, it would find the version and the entry points of this checkout.
    command = [sys.executable, "-c", "import setuptools; setuptools.setup()", "--quiet", "egg_info"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return folder


def environment(installed: Path) -> dict[str, str]:
    """That of a program which runs under the version in this folder, and looks up no names."""
    return {**os.environ, "PYTHONPATH": str(installed), "RAFTCLUSTER_NAMESERVERS": "none"}
