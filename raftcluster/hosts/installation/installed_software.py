"""Detection of how the running raftcluster was installed, and its removal when the cluster is destroyed.

Only installations made by a push are removed. A Debian package is left to dpkg.
"""

__lazy_modules__ = ["raftcluster.hosts.remote.shell"]

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftcluster.errors import Incomplete, Refusal, Unavailable
from raftcluster.hosts.installation.artefact import installed_from
from raftcluster.hosts.installation.paths import COMMAND, LOG, OPTIONS, PACKAGE_UNIT, UNIT, USER
from raftcluster.hosts.remote.shell import CommandResult, run
from raftcluster.internal.system.directory_owner import as_caller
from raftcluster.internal.system.file_status import is_file

PACKAGE_FILES: Final = Path("/var/lib/dpkg/info/raftcluster.list")
SECONDS: Final = 330.0
"""Timeout for the `uninstall` script. Longer than the time that the script waits for a running push to finish."""
_PARTS: Final = {"unit": UNIT, "options": OPTIONS, "command": COMMAND, "log": LOG, "user": f"the user {USER}"}
"""The items that a push installs outside the prefix, keyed by their names in the file `PREFIX/before`."""


@dataclass(frozen=True, slots=True)
class Software:
    """How raftcluster was installed. If neither `prefix` nor `package` is set, it was installed some other way."""

    prefix: Path | None = None
    """The directory in which a push installed raftcluster."""
    directory: str = ""
    """The data directory of the node for which the push installed raftcluster."""
    made: Sequence[str] = ()
    """The lines of the file `PREFIX/before`. They name the items that did not exist until the push created them."""
    package: bool = False
    """Whether raftcluster was installed from the Debian package."""

    def is_for(self, directory: str | os.PathLike[str]) -> bool:
        return self.prefix is not None and os.path.realpath(self.directory) == os.path.realpath(directory)


@as_caller()
def here() -> Software:
    """Return how the running raftcluster was installed."""
    release = installed_from()
    return Software() if release is None else found(release)


def found(release: Path, package_files: Path = PACKAGE_FILES) -> Software:
    """Return how the release in the directory `release` was installed."""
    prefix = release.parent.parent
    if is_file(package_files) and str(release) in package_files.read_text(encoding="utf-8").splitlines():
        return Software(package=True)
    before = prefix / "before"
    directory = prefix / "directory"
    if not is_file(before) or not is_file(directory):
        return Software()
    made = before.read_text(encoding="utf-8").splitlines()
    if is_file(Path(PACKAGE_UNIT)):  # `uninstall` leaves these to the package.
        made = [each for each in made if each not in ("options", "user")]
    return Software(prefix, directory.read_text(encoding="utf-8").strip(), made)


def prefix_for(directory: str | os.PathLike[str]) -> str:
    """Return the installation prefix if `push` installed this raftcluster for the node in `directory`, or else ""."""
    software = here()
    return str(software.prefix) if software.is_for(directory) else ""


def remove(prefix: str) -> None:
    """Run the `uninstall` script, which acts only if a destroyed node left a marker requesting it. Requires root.

    Raises `Incomplete` if the script does not succeed, because the node is gone by then.
    """
    try:
        result = run([f"{prefix}/uninstall", "destroyed"], "", SECONDS)
    except (Refusal, Unavailable) as error:
        result = CommandResult(1, "", error.message)
    if result.status != 0:
        raise Incomplete(
            f"the program was not removed: {result.complaint}",
            subject=prefix,
            remedy=f"fix the problem, then run {prefix}/uninstall",
        )


def steps(software: Software, directory: str | os.PathLike[str], keep: bool) -> list[str]:
    """Describe what destroying the node in `directory` does to the installed software."""
    if software.package:
        return [
            "leave the program: it is the Debian package raftcluster, which dpkg removes (apt-get purge raftcluster)"
        ]
    if not software.is_for(directory):
        return ["leave the program: it was not installed by a push for this node"]
    if keep:
        return [f"leave the program in {software.prefix}, as asked"]
    removed = [str(software.prefix), *(name for part, name in _PARTS.items() if part in software.made)]
    if "user" in software.made:
        removed[-1] += " (unless it still owns files, such as backups)"
    left = [name for part, name in _PARTS.items() if part not in software.made]
    steps = [f"remove what a push installed here: {', '.join(removed)}"]
    return [*steps, f"leave what was there before the push: {', '.join(left)}"] if left else steps
