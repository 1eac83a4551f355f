"""Online backup of a running node, consistent at one log index.

An ordinary checkpoint flushes the state to the tables on disk. The backup then reads those tables in one transaction,
without blocking the tick thread. If the disk is too full for a checkpoint, the changes since the last checkpoint are
read from memory instead.
"""

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import Rejected, Unavailable
from raftcluster.extension import RecordedFiles
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.lifecycle.backup.file import BackupHeader, pieces
from raftcluster.lifecycle.backup.recorded_files import pieces_with_files
from raftcluster.membership.api import cluster_info
from raftcluster.membership.state.tables import ClusterView
from raftcluster.storage import disk
from raftcluster.storage.ports import Snapshot, TableStore

PAUSE_SECONDS: Final = 0.01
_CHECKPOINT_SECONDS: Final = 15.0
_LOCAL_REMEDY: Final = "`backup --local` writes what this node has, and needs no quorum"


def content(
    runtime: Runtime,
    store: TableStore,
    node: Mapping[str, Any],
    schema: Mapping[str, int],
    post: Callable[..., None],
    *,
    directory: Path,
    files: Sequence[RecordedFiles],
    consistency: Consistency = "linearizable",
    deadline: float = limits.BACKUP_SECONDS,
) -> Iterator[bytes]:
    """Return an iterator over the bytes of a backup file. May be called from any thread except the tick thread.

    The backup contains every write acknowledged before the call or, with `consistency="local"`, everything that this
    node has applied. `files` selects the kinds of files to include; the file names are spooled in the data `directory`.
    `node` is the content of node.json, and `post` is called to record the `backup-taken` event.

    Raises:
        Unavailable: There is no quorum and `consistency` is not "local", or the state is not on disk within `deadline`
            seconds.
        Rejected: The cluster is being destroyed.
    """
    end = time.monotonic() + deadline
    try:
        view = runtime.query("cluster", ClusterView.read, consistency=consistency, deadline=deadline)
    except Unavailable as error:
        if consistency == "local":
            raise
        remedy = "; ".join(filter(None, [error.remedy, _LOCAL_REMEDY]))
        raise Unavailable(error.message, subject=error.subject, remedy=remedy) from error
    info = cluster_info(view)
    if view.destruction is not None:
        raise Rejected("the cluster is being destroyed", subject=info.name)
    index = runtime.call(lambda replica: replica.engine.applied)
    while (snapshot := _snapshot(runtime, store, directory, index)) is None:
        if time.monotonic() >= end:
            raise Unavailable(
                f"entry {index} was not written to the tables on disk within {deadline:g} s",
                subject=str(node["name"]),
                remedy="check the storage in `raftcluster status`, and try again",
            )
        threading.Event().wait(PAUSE_SECONDS)
    post("backup-taken", index=snapshot.index)
    header = BackupHeader(
        info.cluster_id,
        info.name,
        info.product,
        info.realm,
        info.lab,
        str(node["name"]),
        dict(schema),
        snapshot.index,
        snapshot.anchor,
        int(time.time()),
    )
    return pieces_with_files(header, snapshot, files, directory) if files else pieces(header, snapshot)


def _snapshot(runtime: Runtime, store: TableStore, directory: Path, index: int) -> Snapshot | None:
    """Return a snapshot of the tables at `index` or later, or None if the caller must wait and retry."""
    if store.health == "full" or not disk.has_space(directory):
        return runtime.call(_applied_state)
    return store.snapshot() if runtime.call(_checkpoint) >= index else None


def _applied_state(replica: Replica) -> Snapshot | None:
    """Return a snapshot of everything applied so far, without writing to disk.

    Returns None if the log lacks the snapshot's anchor.
    """
    anchor = replica.applied_anchor()
    return None if anchor is None else replica.applier.overlay.image(anchor.index).to_snapshot(anchor.encode())


def write_checkpoint(runtime: Runtime) -> None:
    """Wait until the tables on disk have all that the node has applied. Raises `Unavailable` on timeout."""
    end = time.monotonic() + _CHECKPOINT_SECONDS
    index = runtime.call(lambda replica: replica.engine.applied)
    while runtime.call(_checkpoint) < index:
        if time.monotonic() >= end:
            raise Unavailable(f"entry {index} was not written to the tables on disk in time")
        threading.Event().wait(PAUSE_SECONDS)


def _checkpoint(replica: Replica) -> int:
    """Start a checkpoint unless one is in progress, and return the index of the last complete one."""
    replica.checkpoint_now()
    return replica.journal.base_index
