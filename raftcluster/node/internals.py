"""The parts of a node that the library's servers and test clusters use, and that applications do not see."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.lifecycle.destruction import ClusterDestruction
from raftcluster.membership.joining.comparison import Inventory
from raftcluster.node.alarms.disk_watch import DiskWatch
from raftcluster.node.extensions import Extensions
from raftcluster.node.own_vote import OwnVote
from raftcluster.node.replication import Replication
from raftcluster.objects.api import Objects
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.mesh import Mesh
from raftcluster.verification.report import VerificationReport


class NodeInternals(NamedTuple):
    """Private components and methods of one node. `CoreNodeApi` describes them."""

    destruction: ClusterDestruction
    directory: DataDirectory
    disk: DiskWatch
    extensions: Extensions
    facts: Mapping[str, Any]
    has_app: bool
    inventory: Callable[[], Inventory]
    is_leaving: Callable[[], bool]
    mesh: Mesh
    objects: Objects
    own_vote: OwnVote
    replication: Replication
    supervision: Supervision
    backup_content: Callable[..., Iterator[bytes]]
    bury: Callable[..., str]
    teardown_thread: Callable[[], threading.Thread | None]
    verification_steps: Callable[[float], Iterator[str | VerificationReport]]
    wait_for_merge: Callable[[], object]
