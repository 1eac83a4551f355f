"""The programs, files and Python modules that a benchmark needs besides raftcluster, and how to get them.

This module needs only the standard library, so that it can report what is missing before an import fails.
"""

import os
import shlex
import shutil
import sys
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Final

from benchmarks.support.paths import ROOT

EXIT_CODE: Final = 3
"""`./run` has the same code for something that is not installed."""
SBIN: Final = ("/usr/sbin", "/sbin")
"""Debian has postgrey there. Anybody may run it, but an ordinary user's PATH lacks these folders."""


@dataclass(frozen=True)
class Need:
    """A program on the PATH, or the absolute path of a file. `package` is the Debian package that has it."""

    name: str
    package: str

    def is_present(self) -> bool:
        return os.path.exists(self.name) if os.path.isabs(self.name) else shutil.which(self.name) is not None

    def describe(self) -> str:
        return f"{self.name} (Debian's package {self.package})"


@dataclass(frozen=True)
class Module:
    """A Python module of the dependency group `bench`."""

    name: str

    def is_present(self) -> bool:
        return find_spec(self.name) is not None

    def describe(self) -> str:
        return f"the Python module {self.name}"


Prerequisite = Need | Module

SUITE: Final = (Module("psutil"), Module("trustme"))
"""Without these, `benchmarks.suite` cannot be imported."""


def search_sbin() -> None:
    """Add `SBIN` to the PATH of this process and its children."""
    os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), *SBIN])


def require(prerequisites: Iterable[Prerequisite]) -> None:
    """Exit with a list of the missing ones, and with the commands that install them."""
    missing = sorted((each for each in set(prerequisites) if not each.is_present()), key=lambda each: each.name)
    if not missing:
        return
    lines = ["This benchmark needs what is not installed:", *(f"  {each.describe()}" for each in missing), "Run:"]
    if packages := sorted({each.package for each in missing if isinstance(each, Need)}):
        lines.append(f"  sudo apt-get install --no-install-recommends {' '.join(packages)}")
    if any(isinstance(each, Module) for each in missing):
        # The group's requirements are spelled out, because Debian 12's pip has no --group.
        group = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]["bench"]
        lines.append(f"  {shlex.join([sys.executable, '-m', 'pip', 'install', '-e', str(ROOT), *group])}")
    lines.append(f"Or let `{shlex.join(['./run', 'bench', *sys.argv[1:]])}` install it.")
    lines.append(
        "`python -m benchmarks` without arguments needs none of this. Its options are --directory and --seconds."
    )
    print(*lines, sep="\n", file=sys.stderr)
    sys.exit(EXIT_CODE)
