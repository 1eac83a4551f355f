"""The page `/metrics`.

The metrics are collected at scrape time and never registered globally, because a process may have several nodes.
"""

from typing import Final

from raftcluster.node.backend import NodeBackend
from raftcluster.server import prometheus
from raftcluster.server.metrics import read_metrics
from raftcluster.status import NodeStatus

CONTENT_TYPE: Final = "text/plain; version=0.0.4"


def scrape(node: NodeBackend, status: NodeStatus) -> bytes:
    """Return the metrics in Prometheus's text format. May be called from any thread except the tick thread.

    Raises `Unavailable` if the node does not respond.
    """
    return prometheus.to_page(read_metrics(node, status))
