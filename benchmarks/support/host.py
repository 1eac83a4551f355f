"""The facts of this machine on which the figures depend. This module needs only the standard library."""

import os
import platform
import statistics
import tempfile
import time
from pathlib import Path
from typing import Final

PROBES: Final = 200
PROBE_BYTES: Final = 4096


def processor() -> str:
    """Return the processor's model, or its architecture if the kernel names no model."""
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    return next((line.split(":")[1].strip() for line in lines if "model name" in line), platform.machine())


def fsync_ms(directory: Path) -> float:
    """Return the median time that it takes to append a block to a file in `directory`, and to sync it."""
    took = []
    with tempfile.NamedTemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(PROBES):
            begun = time.perf_counter()
            file.write(bytes(PROBE_BYTES))
            os.fsync(file.fileno())
            took.append(time.perf_counter() - begun)
    return statistics.median(took) * 1000
