"""The node as its servers work with it: the public API, and the working objects that applications do not see."""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from raftcluster.config.backend import ConfigBackend
    from raftcluster.internal.concurrency.supervision import Supervision
    from raftcluster.internal.waiting.wait_queues import WaitQueues
    from raftcluster.lifecycle.destruction import ClusterDestruction
    from raftcluster.membership.joining.comparison import Inventory
    from raftcluster.node.alarms.disk_watch import DiskWatch
    from raftcluster.node.api import CoreNodeApi
    from raftcluster.node.extensions import Extensions
    from raftcluster.node.own_vote import OwnVote
    from raftcluster.node.replication import Replication
    from raftcluster.node.status import StatusReader
    from raftcluster.objects.api import Objects
    from raftcluster.storage.directory import DataDirectory
    from raftcluster.transport.mesh import Mesh
    from raftcluster.verification.report import VerificationReport


class _Owner(Protocol):
    """A `CoreNode`, whose module imports this one."""

    _backend: NodeBackend


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class NodeBackend:
    """What a node hands to its sockets, its web server and its service. It is the owner of the core's calls."""

    api: CoreNodeApi
    config_backend: ConfigBackend
    destruction: ClusterDestruction
    directory: DataDirectory
    disk: DiskWatch
    extensions: Extensions
    metadata: Mapping[str, Any]
    """The content of node.json: the node's identity, its listen address, and its cluster."""
    has_app: bool
    """Whether commands that work on the data directory need the --app option."""
    inventory: Callable[[], Inventory]
    is_leaving: Callable[[], bool]
    lease_wait_queues: WaitQueues
    mesh: Mesh
    objects: Objects
    own_vote: OwnVote
    replication: Replication
    status_reader: StatusReader
    supervision: Supervision
    applied_index: Callable[[], int]
    """Returns the index of the last applied entry. It tells workers where their changes begin."""
    change_count: Callable[[str], int]
    """Returns a count of a state machine's changes. The sockets cache answers while it stays the same."""
    backup_content: Callable[..., Iterator[bytes]]
    bury: Callable[..., str]
    pause_admissions: Callable[[], AbstractContextManager[None]]
    save_for_join: Callable[[Path, Callable[[str], None]], Inventory]
    """See `keeping_data.SaveRunning`."""
    teardown_thread: Callable[[], threading.Thread | None]
    verification_steps: Callable[[float], Iterator[str | VerificationReport]]
    wait_for_merge: Callable[[], object]

    @staticmethod
    def of(node: _Owner) -> NodeBackend:
        """Return the backend of a public node, such as the one that an application passes to `WorkerServer`.

        Call it where the node enters the library's servers, and hand the result on from there.
        """
        return node._backend  # noqa: SLF001

    if not TYPE_CHECKING:  # With `__getattr__`, type checkers would accept any attribute.

        def __getattr__(self, name: str) -> Any:
            """Resolve the name of a call, such as `members.list`, which is an attribute path of the public node."""
            return getattr(object.__getattribute__(self, "api"), name)
