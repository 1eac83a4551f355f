"""Conversion of plain metrics to the objects and the text format of `prometheus_client`."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from prometheus_client import PROCESS_COLLECTOR, Metric, generate_latest

if TYPE_CHECKING:
    from raftcluster.server.metrics import Family


def to_metrics(families: Iterable[Family]) -> list[Metric]:
    """Merge the metrics of any number of nodes. Each name and each series occurs once, as Prometheus requires."""
    metrics: dict[str, Metric] = {}
    seen = set()
    for name, text, kind, samples in families:
        # A counter's name lacks its suffix here, so it may equal that of a gauge.
        metric = metrics.setdefault(f"{kind} {name}", Metric(name, text, kind))
        for sample_name, labels, value in samples:
            series = (sample_name, frozenset(labels.items()))
            if series not in seen:
                seen.add(series)
                metric.add_sample(sample_name, dict(labels), value)
    return list(metrics.values())


def to_page(families: Iterable[Family]) -> bytes:
    """Return these metrics and those of the process, in the text format."""
    return generate_latest(_Collected([*to_metrics(families), *PROCESS_COLLECTOR.collect()]))


@dataclass
class _Collected:
    metrics: list[Metric]

    def collect(self) -> list[Metric]:
        return self.metrics
