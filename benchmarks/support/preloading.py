"""Builds the small libraries that benchmarks and tests put into LD_PRELOAD."""

import os
import subprocess
from functools import cache
from pathlib import Path

from benchmarks.support.paths import ROOT

FOLDER = ROOT / "build"
"""It lies in the checkout, which the test machines can see too."""


@cache
def build(source: Path) -> Path:
    """Compile a C file, and return the library."""
    library = FOLDER / f"{source.stem}.so"
    library.parent.mkdir(parents=True, exist_ok=True)
    draft = library.with_suffix(f".{os.getpid()}")  # Another process may be loading the library.
    subprocess.run(["gcc", "-O2", "-Wall", "-shared", "-fPIC", "-o", draft, source, "-ldl"], check=True, timeout=300)
    draft.replace(library)
    # The loader only warns about a library that it cannot preload, and the program would then run without it.
    trial = subprocess.run(["/bin/true"], env={"LD_PRELOAD": str(library)}, capture_output=True, text=True, check=True)
    if trial.stderr:
        raise RuntimeError(f"cannot preload {library}; use a checkout without spaces or colons in its path")
    return library
