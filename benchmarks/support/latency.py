"""Percentiles of the latencies that the load clients report."""

import math
from collections.abc import Mapping


def quantile(microseconds: Mapping[float, int], share: float) -> float:
    """Return a quantile of a latency histogram in milliseconds, or infinity if the histogram is empty."""
    left = max(1, round(share * sum(microseconds.values())))
    for latency in sorted(microseconds):
        left -= microseconds[latency]
        if left <= 0:
            return latency / 1000
    return math.inf
