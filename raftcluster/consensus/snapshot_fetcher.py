"""Decides when a node fetches a snapshot, so that one which cannot be stored floods neither the log nor the line.

The leader repeats its offer with every heartbeat, and does not know the receiver's disk. So the receiver holds back:

* While its disk has no room for even the first piece, it asks for nothing.
* After a snapshot has not fitted, it asks again as soon as there is more room than at that attempt. Otherwise it asks
  only after `NO_ROOM_SECONDS`, because the tables may have shrunk.
* After any other failure it makes a short pause.
"""

from __future__ import annotations

import errno
import logging
import shutil
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from raftcluster.consensus import snapshots
from raftcluster.consensus.copy_progress import CopyProgress
from raftcluster.errors import StorageFull
from raftcluster.internal import limits, malloc
from raftcluster.internal.quiet_log import QuietLog
from raftcluster.storage.ports import TableStore
from raftcluster.transport.ports import MessageStream

PAUSE_SECONDS: Final = 0.5
"""After a failure, or a look at a disk without room, the offers of this time are ignored."""
ASK_AGAIN_SECONDS: Final = 3.0
"""A node without room for a snapshot asks for one offer in this time, since older leaders add their whole log."""
NO_ROOM_SECONDS: Final = 600.0
"""A snapshot that has not fitted is tried again after this long, even if there is no more room."""

log = logging.getLogger("raftcluster.node")


class SnapshotFetcher:
    """Fetches the snapshots of one node, one at a time and each on a thread of its own."""

    def __init__(
        self,
        open_stream: Callable[[str, str], MessageStream],
        spool: Path,
        store: TableStore,
        post: Callable[[Callable[[], None]], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Snapshots pass through the file `spool` into `store`. `post` runs a function on the tick thread."""
        self._open_stream = open_stream
        self._spool = spool
        self._store = store
        self._post = post
        self._clock = clock
        self._failures = QuietLog(log, clock)
        self.progress: CopyProgress | None = None
        """This describes the snapshot that is on its way, if there is one."""
        self._paused_until = 0.0
        self.no_room_until = 0.0
        """Until this time the node should not make the leader repeat its offer."""
        self._too_few_bytes = 0
        """This much space was free when the last snapshot that has not fitted began."""
        self._too_few_until = 0.0
        """Until this time, no snapshot is fetched unless clearly more than `_too_few_bytes` are free."""

    def begin(self, peer: str, name: str, on_done: Callable[[bool], None]) -> None:
        """Fetch and install the snapshot of `peer`, unless it is too early for that. This never waits.

        In every case `on_done` is then given to `post`, with True if the snapshot was installed. `name` is the peer's
        name for the log.
        """
        if self._clock() < self._paused_until:
            self._post(partial(on_done, False))
            return
        try:
            threading.Thread(
                target=self._run, args=(peer, name, on_done), name="raftcluster-fetch", daemon=True
            ).start()
        except RuntimeError as error:  # The process may not start any more threads.
            self._fail(name, error, on_done)

    def _run(self, peer: str, name: str, on_done: Callable[[bool], None]) -> None:
        try:
            free_bytes = shutil.disk_usage(self._spool.parent).free
            self._check_room(free_bytes)
            stream = self._open_stream(peer, "snapshot")
        except Exception as error:  # noqa: BLE001 - This node applies nothing until `on_done` is called.
            self._fail(name, error, on_done)
            return

        def on_error(error: Exception) -> None:
            self._log_failure(name, error)
            is_over_quota = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
            if isinstance(error, StorageFull) or is_over_quota:
                self._note_too_few(free_bytes)

        def on_fetched(is_installed: bool) -> None:
            self.progress = None
            if is_installed:
                self._too_few_until = 0.0
            else:
                self._paused_until = self._clock() + PAUSE_SECONDS
                if self._store.health == "full":  # There was room for the spool, but not for the tables as well.
                    self._note_too_few(free_bytes)
            self._post(partial(on_done, is_installed))
            self._post(malloc.trim)  # When this runs, the replaced data is no longer held in memory.

        self.progress = CopyProgress(name, self._clock)
        with closing(stream):
            snapshots.fetch(stream, self._spool, self._store, on_fetched, on_error=on_error, progress=self.progress)

    def _check_room(self, free_bytes: int) -> None:
        """Raise `StorageFull` if a snapshot is known not to fit into `free_bytes`."""
        needed = snapshots.reserved_bytes() + limits.SNAPSHOT_CHUNK_BYTES
        if self._clock() < self._too_few_until:
            needed = max(needed, self._too_few_bytes + limits.DISK_RESERVE_BYTES)
        if free_bytes < needed:
            self.no_room_until = self._clock() + ASK_AGAIN_SECONDS
            folder = str(self._spool.parent)
            text = f"{folder} has {free_bytes // limits.MIB} MiB left, and it takes {needed // limits.MIB} MiB or more"
            raise StorageFull(text, subject=folder, remedy="free disk space; the node then catches up by itself")

    def _note_too_few(self, free_bytes: int) -> None:
        self._too_few_bytes = free_bytes
        self._too_few_until = self._clock() + NO_ROOM_SECONDS

    def _fail(self, name: str, error: Exception, on_done: Callable[[bool], None]) -> None:
        """End a fetch that has not got as far as a stream."""
        self._log_failure(name, error)
        self._paused_until = self._clock() + PAUSE_SECONDS
        self._post(partial(on_done, False))

    def _log_failure(self, name: str, error: Exception) -> None:
        self._failures.warning(f"no snapshot from {name}: {error}", kind=type(error).__name__)
