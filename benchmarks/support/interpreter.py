"""Describe the build of the running interpreter.

`./run` starts this file with each candidate interpreter, so it may use only the standard library.

It prints three lines: the rank (the highest is chosen), the executable outside any virtual environment, and a
description.
"""

import platform
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path

OLDEST = (3, 11)


def optimisation() -> str:
    """The evidence of profile-guided optimisation; empty if there is none."""
    if "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or ""):
        return "--enable-optimizations"
    # Debian's sysconfig describes its shared library. The executable is a separate build, which is optimised with a
    # profile on these processors.
    if (
        "deb_system" in sysconfig.get_scheme_names()
        and platform.machine() in ("x86_64", "aarch64")
        and not sys.abiflags
    ):
        return "Debian's build"
    return ""


def executable() -> Path:
    """The interpreter itself, also when a virtual environment has started it."""
    return Path(getattr(sys, "_base_executable", sys.executable)).resolve()


def describe() -> str:
    """Version, path and build, in one line."""
    evidence = optimisation()
    build = f"with profile-guided optimisation: {evidence}" if evidence else "without profile-guided optimisation"
    return f"{platform.python_version()} ({executable()}, {platform.python_compiler()}, {build})"


def rank() -> int:
    """Rank the build, from 1 up. Headers count for more than optimisation, because the C extension gains more."""
    has_venv = find_spec("ensurepip") is not None
    has_headers = Path(sysconfig.get_path("include"), "Python.h").exists()
    return 1 + 4 * has_venv + 2 * has_headers + bool(optimisation())


if __name__ == "__main__":
    if sys.version_info < OLDEST:
        sys.exit(1)
    print(rank(), executable(), describe(), sep="\n")
