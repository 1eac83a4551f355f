"""The releases, the files that each has recorded, and its installation from the history of this checkout."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import raftcluster
from tests.support.checkout import ROOT, git

COMMITS: dict[str, str] = tomllib.loads(Path(__file__).with_name("releases.toml").read_text())
"""The name of each release and its commit, oldest first."""
RELEASES = tuple(COMMITS)
*_, PREVIOUS, NEWEST = RELEASES
PREDECESSOR = PREVIOUS if raftcluster.__version__ == NEWEST else NEWEST
"""The release that the tests run beside this version, and upgrade from.

Until the version is raised after a release, the newest release is this version, and a comparison would show nothing.
"""


def before(release: str) -> tuple[str, ...]:
    """Return the releases that are older than this one, oldest first."""
    return RELEASES[: RELEASES.index(release)]


def since(release: str) -> tuple[str, ...]:
    """Return this release and the later ones, oldest first."""
    return RELEASES[RELEASES.index(release) :]


SINCE_0_2 = since("0.2.0")
"""The releases that have replicated objects, shared tables and held mail."""
SINCE_0_3 = since("0.3.0")
"""The releases that have `later_objects`, observers, and backups with held mail."""
SINCE_0_4 = since("0.4.0")
"""The releases that have `objects_of_0_4`."""
SINCE_0_8 = since("0.8.0")
"""The releases that have `objects_of_0_8`."""
AFTER_1_0 = since("1.0.0")[1:]
"""The releases that have `objects_of_2_0`."""
AFTER_2_0 = since("2.0.1")[1:]
"""The releases that have `objects_of_3_0`."""

_FEATURES_BEFORE_1_0 = {
    "0.1.0-later": """
        greylist-any-delay greylist-dns greylist-free-texts greylist-inherited greylist-list-files greylist-senders
        migrations rename-member rename-product
    """,
    "0.2.0": "id-per-command",
    "0.3.0": "batches observers preferred-leaders quarantine-upkeep",
    "0.5.0": "greylist-paced-expiry greylist-training pinned-commands",
    "0.6.0": "config-pieces",
}
"""The features that each release has added. From 1.0.0 on, a release's `replicated.json` lists its features."""


def recorded_file(release: str, name: str) -> Path:
    """The place of a file that this release has made."""
    return Path(__file__).parent / release / name


def having(name: str) -> list[str]:
    """Return the releases that have kept a file of this name. That of the others added nothing to an earlier one."""
    return [release for release in RELEASES if recorded_file(release, name).exists()]


def file_in_force(release: str, name: str) -> Path:
    """Return this release's file, or the earlier one that serves for it."""
    keeper = max(set(having(name)) & {*before(release), release}, key=RELEASES.index)
    return recorded_file(keeper, name)


def features(release: str) -> list[str]:
    """Return the library's features that this release supports."""
    if release in before("1.0.0"):
        added = [names for first, names in _FEATURES_BEFORE_1_0.items() if release in since(first)]
        return sorted(f"raftcluster.{name}" for names in added for name in names.split())
    names = json.loads(file_in_force(release, "replicated.json").read_text())["names"]
    return [name.removeprefix("feature ") for name in names if name.startswith("feature ")]


def has_history() -> bool:
    """Tell whether `extract` can find every release. It cannot in a download or a shallow clone, or without git."""
    try:
        git(ROOT, "rev-list", "--no-walk", *COMMITS.values(), "--")
    except FileNotFoundError, subprocess.CalledProcessError:
        return False
    return True


def extract(release: str, folder: Path, *paths: str) -> None:
    """Put these files and folders of the release into `folder`. Without `paths`, that is the whole release."""
    command = ["git", "-c", "safe.directory=*", "archive", COMMITS[release], *paths]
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
    """Return the environment for a program that runs under the version in this folder, without DNS lookups."""
    return {**os.environ, "PYTHONPATH": str(installed), "RAFTCLUSTER_NAMESERVERS": "none"}
