"""The libraries that shift the wall clock of a process. libfaketime's variables say by how much."""

from __future__ import annotations

import importlib.util
import os
import subprocess
from functools import cache
from pathlib import Path

from tests.support.checkout import ROOT


@cache
def preload() -> str:
    """Return the value for LD_PRELOAD."""
    found = importlib.util.find_spec("libfaketime")
    assert found is not None, "libfaketime is installed"
    assert found.origin is not None
    libfaketime = Path(found.origin).parent / "vendor/libfaketime/src/libfaketime.so.1"
    assert libfaketime.exists(), libfaketime
    return f"{libfaketime}:{_compile(Path(__file__).with_name('monotonic_waits.c'))}"


def _compile(source: Path) -> Path:
    """Build a library in the checkout, which the test machines can see too."""
    library = ROOT / "build" / f"{source.stem}.so"
    library.parent.mkdir(exist_ok=True)
    unfinished = library.with_suffix(f".{os.getpid()}")  # Other processes may be loading the library.
    subprocess.run(["gcc", "-shared", "-fPIC", "-Wall", "-o", unfinished, source], check=True)
    return unfinished.replace(library)
