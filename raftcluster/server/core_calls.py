"""All calls that a node offers to other processes, apart from those of its extensions."""

from __future__ import annotations

from typing import Final

from raftcluster.config import remote as config
from raftcluster.leases import remote as leases
from raftcluster.lifecycle.backup import remote as backups
from raftcluster.membership import remote as membership
from raftcluster.node import remote as teardown
from raftcluster.notifications import remote as notifications
from raftcluster.server import api, node_calls
from raftcluster.server.web import remote as web

CORE_TABLES: Final = tuple(
    module.CALLS for module in (node_calls, api, config, leases, notifications, membership, backups, teardown, web)
)
