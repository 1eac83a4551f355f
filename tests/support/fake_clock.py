"""The libraries that shift the wall clock of a process. libfaketime's variables say by how much."""

import importlib.util
from pathlib import Path

from benchmarks.support import preloading


def preload() -> str:
    """Return the value for LD_PRELOAD."""
    found = importlib.util.find_spec("libfaketime")
    assert found is not None, "libfaketime is installed"
    assert found.origin is not None
    libfaketime = Path(found.origin).parent / "vendor/libfaketime/src/libfaketime.so.1"
    assert libfaketime.exists(), libfaketime
    return f"{libfaketime}:{preloading.build(Path(__file__).with_name('monotonic_waits.c'))}"
