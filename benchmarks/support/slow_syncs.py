"""Imitates a slower disk for a program and its children, by preloading `slow_syncs.c`."""

from __future__ import annotations

import os
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

from benchmarks.support.paths import ROOT

LIBRARY: Final = ROOT / "build/bench-slow-syncs.so"


def variables(delay_ms: int) -> dict[str, str]:
    """Return the environment variables that make each sync take this much longer. Without a delay there are none."""
    return {"LD_PRELOAD": str(_build()), "SYNC_DELAY_MS": str(delay_ms)} if delay_ms else {}


@cache
def _build() -> Path:
    LIBRARY.parent.mkdir(parents=True, exist_ok=True)
    draft = LIBRARY.with_suffix(f".{os.getpid()}")  # Another process may be loading the library.
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["gcc", "-O2", "-Wall", "-shared", "-fPIC", "-o", draft, source, "-ldl"], check=True, timeout=300)
    draft.replace(LIBRARY)
    # The loader only warns about a library that it cannot preload, and the program would then run at full speed.
    trial = subprocess.run(["/bin/true"], env={"LD_PRELOAD": str(LIBRARY)}, capture_output=True, text=True, check=True)
    if trial.stderr:
        raise RuntimeError(f"cannot preload {LIBRARY}; use a checkout without spaces or colons in its path")
    return LIBRARY
