"""The backup of a running node, at one log index.

An ordinary checkpoint brings the state to the tables' disk, where it is read in one transaction. So the tick
thread does not wait. A full disk takes no checkpoint, so the changes since the last one are then read from memory.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import Rejected, Unavailable
from raftcluster.extension import RecordedFiles
from raftcluster.internal.host import Consistency
from raftcluster.lifecycle.backup.file import BackupHeader, pieces
from raftcluster.lifecycle.backup.recorded_files import pieces_with_files
from raftcluster.membership.api import facts_of
from raftcluster.membership.tables import ClusterView
from raftcluster.storage import disk
from raftcluster.storage.ports import Snapshot, TableStore

SECONDS: Final = 30.0
"""The time limit of the checkpoint: the disk may be slow, or a snapshot from the leader in transfer."""
PAUSE_SECONDS: Final = 0.01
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
    deadline: float = SECONDS,
) -> Iterator[bytes]:
    """Produce the bytes of a backup file. Any thread but the tick thread may call this.

    `node` is the content of node.json, and `post` records the event. The backup has everything that was acknowledged
    before the call. With the consistency "local" it has everything that this node has applied. It also has the `files`
    of these kinds, whose names wait in the data `directory` meanwhile.

    Raises:
        Unavailable: There is no quorum and `consistency` is not "local", or the state is not on the disk within
            `deadline` seconds.
    """
    end = time.monotonic() + deadline
    try:
        view = runtime.query("cluster", ClusterView.read, consistency=consistency, deadline=deadline)
    except Unavailable as error:
        if consistency == "local":
            raise
        remedy = "; ".join(filter(None, [error.remedy, _LOCAL_REMEDY]))
        raise Unavailable(error.message, subject=error.subject, remedy=remedy) from error
    facts = facts_of(view)
    if view.destruction is not None:
        raise Rejected("the cluster is being destroyed", subject=facts.name)
    index = runtime.call(lambda replica: replica.engine.applied)
    while (snapshot := _snapshot(runtime, store, directory, index)) is None:
        if time.monotonic() >= end:
            raise Unavailable(
                f"entry {index} is not in the tables on the disk within {deadline:g} s",
                subject=str(node["name"]),
                remedy="see the storage in `raftcluster status`, try again",
            )
        threading.Event().wait(PAUSE_SECONDS)
    post("backup-taken", index=snapshot.index)
    header = BackupHeader(
        facts.cluster_id,
        facts.name,
        facts.product,
        facts.realm,
        facts.lab,
        str(node["name"]),
        dict(schema),
        snapshot.index,
        snapshot.anchor,
        int(time.time()),
    )
    return pieces_with_files(header, snapshot, files, directory) if files else pieces(header, snapshot)


def _snapshot(runtime: Runtime, store: TableStore, directory: Path, index: int) -> Snapshot | None:
    """Return the tables at `index` or later, or None if the caller has to wait for them."""
    if store.health == "full" or not disk.has_space(directory):
        return runtime.call(_applied_state)
    return store.snapshot() if runtime.call(_checkpoint) >= index else None


def _applied_state(replica: Replica) -> Snapshot | None:
    """Return the tables with all that is applied, without a write to the disk."""
    anchor = replica.applied_anchor()
    return None if anchor is None else replica.applier.overlay.image(anchor.index).to_snapshot(anchor.encode())


def _checkpoint(replica: Replica) -> int:
    """Begin a checkpoint unless one is being written. Returns the index of the last complete one."""
    replica.checkpoint_now()
    return replica.journal.base_index
