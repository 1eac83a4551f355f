"""All calls that a node offers to other processes, apart from those of its extensions."""

from __future__ import annotations

from typing import Final

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import CallTable
from raftcluster.codec import Value
from raftcluster.config import remote as config
from raftcluster.leases import remote as leases
from raftcluster.lifecycle.backup import remote as backups
from raftcluster.membership import remote as membership
from raftcluster.node import machine_calls, node_calls
from raftcluster.node import remote as teardown
from raftcluster.node.backend import NodeBackend
from raftcluster.notifications import remote as notifications
from raftcluster.server.metrics import read_metrics
from raftcluster.server.web import calls as web


def _metrics(node: NodeBackend) -> Value:
    """Return the node's metrics, for a `MetricsCollector` in another process."""
    return read_metrics(node, node.api.status())


_METRICS: Final = CallTable()
_METRICS.add(SocketCall("status.metrics", api=_metrics, run=_metrics, right="read", is_brief=True))

_MODULES: Final = (node_calls, machine_calls, config, leases, notifications, membership, backups, teardown, web)
CORE_TABLES: Final = (*(module.CALLS for module in _MODULES), _METRICS)
