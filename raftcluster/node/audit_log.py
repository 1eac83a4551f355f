"""The cluster's audit log: the newest changes of all audit trails, merged by time.

Each state machine keeps only its latest changes. Older ones are in the nodes' event logs.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Final

from raftcluster.config.audit import ConfigTrail
from raftcluster.events.audit import Audited, AuditTrail
from raftcluster.internal.host import Host
from raftcluster.membership.reporting.audit import ClusterTrail

CORE_TRAILS: Final = (ClusterTrail(), ConfigTrail())


def read_audit(host: Host, trails: Iterable[AuditTrail], limit: int) -> list[Audited]:
    """Return the newest `limit` changes that this node has applied, newest first. Raises `Unavailable`."""
    newest_of_each = [trail.newest(host, limit) for trail in trails]
    changes = merge(*newest_of_each, key=attrgetter("time"), reverse=True)
    return list(islice(changes, limit))
