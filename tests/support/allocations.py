"""Measures allocated memory, which shows needless copying regardless of the machine's speed."""

import tracemalloc
from collections.abc import Callable


def peak_allocation(work: Callable[[], object]) -> int:
    """Run `work`, and return the most bytes that were newly allocated at any one time."""
    tracemalloc.start()
    try:
        work()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    return peak
