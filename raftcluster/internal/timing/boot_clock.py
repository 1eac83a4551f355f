"""The clock by which a host measures how long its lease or claim is valid."""

import time


def boot_seconds() -> float:
    """Read CLOCK_BOOTTIME, which cannot be set, and keeps running while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
