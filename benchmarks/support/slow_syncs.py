"""Imitates a slower disk for a program and its children, by preloading `slow_syncs.c`."""

from pathlib import Path

from benchmarks.support import preloading


def variables(delay_ms: int) -> dict[str, str]:
    """Return the environment variables that make each sync take this much longer. Without a delay there are none."""
    if not delay_ms:
        return {}
    return {"LD_PRELOAD": str(preloading.build(Path(__file__).with_suffix(".c"))), "SYNC_DELAY_MS": str(delay_ms)}
