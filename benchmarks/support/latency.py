"""Percentiles of the latencies that the load clients report, and the spread of rounds."""

import math
import statistics
from collections.abc import Mapping, Sequence


def quantile(microseconds: Mapping[float, int], share: float) -> float:
    """Return a quantile of a latency histogram in milliseconds, or infinity if the histogram is empty."""
    left = max(1, round(share * sum(microseconds.values())))
    for latency in sorted(microseconds):
        left -= microseconds[latency]
        if left <= 0:
            return latency / 1000
    return math.inf


def spread(values: Sequence[float]) -> str:
    """Return the median, and the range if there are several values."""
    median = f"{statistics.median(values):.2f}"
    return median if len(values) == 1 else f"{median} ({min(values):.2f}-{max(values):.2f})"
