"""Types for declaring Grafana dashboard panels, used by both the core and the mail features."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple


class Figure(NamedTuple):
    """A panel that shows the current value of a query."""

    title: str
    query: str
    colours: Mapping[int, str]
    """Colors by threshold. Each color applies from its value upward."""
    words: Sequence[str] = ()
    """Labels shown instead of the values 0, 1 and so on."""
    show: str = "value"
    """What to display. With `name`, the panel shows the node's name instead of the value."""


class Plot(NamedTuple):
    """A panel that shows a query over time."""

    title: str
    query: str
    unit: str
    legend: str = "{{node}}"


def now(metric: str) -> str:
    """Return the query for a metric in the cluster selected on the dashboard."""
    return f'raftcluster_{metric}{{cluster="$cluster"}}'


def rate(metric: str) -> str:
    """Return the query for the per-second rate of a counter."""
    return f"rate({now(metric)}[$__rate_interval])"


def latency_plot(title: str, histogram: str) -> Plot:
    """Return the panel with each node's 99th percentile of a histogram of seconds."""
    buckets = rate(f"{histogram}_bucket")
    return Plot(f"{title}, 99th percentile", f"histogram_quantile(0.99, sum by (node, le) ({buckets}))", "s")
