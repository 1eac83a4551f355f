"""Backoff for snapshot fetches, so that a snapshot that cannot be stored floods neither the logs nor the network.

The leader repeats its offer with every heartbeat, and knows nothing about the receiver's disk. The receiver therefore
backs off:

* While its disk has no space for even the first piece, it requests nothing.
* If a snapshot did not fit, the receiver retries as soon as free space has grown by `limits.DISK_RESERVE_BYTES` since
  that attempt. It also retries after `NO_ROOM_SECONDS`, in case the tables have shrunk.
* After any other failure it pauses briefly.
"""

import errno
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
from raftcluster.internal import limits
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system import malloc
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.storage.ports import TableStore
from raftcluster.transport.ports import MessageStream

PAUSE_SECONDS: Final = 0.5
"""How long offers are ignored after a failure, or after finding too little disk space."""
ASK_AGAIN_SECONDS: Final = 3.0
"""Interval at which a node that lacks disk space prompts the leader for another snapshot offer."""
NO_ROOM_SECONDS: Final = 600.0
"""Time after which a snapshot that did not fit is retried, even if no more space is free."""

log = get_queued_logger("raftcluster.node")


class SnapshotFetcher:
    """Fetches snapshots for one node, one at a time and each on its own thread."""

    def __init__(
        self,
        open_stream: Callable[[str, str], MessageStream],
        spool: Path,
        store: TableStore,
        post: Callable[[Callable[[], None]], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Fetch snapshots into `store` by way of the file `spool`. `post` runs a function on the tick thread."""
        self._open_stream = open_stream
        self._spool = spool
        self._store = store
        self._post = post
        self._clock = clock
        self._failures = QuietLog(log, clock)
        self.progress: CopyProgress | None = None
        """Progress of the snapshot being fetched, if any."""
        self._paused_until = 0.0
        self.no_room_until = 0.0
        """Time until which the node should not prompt the leader to repeat its offer."""
        # Free space at the start of the last snapshot that did not fit.
        self._shortage_free_bytes = 0
        # Until this time, fetch a snapshot only if clearly more than `_shortage_free_bytes` are free.
        self._shortage_until = 0.0

    def begin(self, peer: str, name: str, on_done: Callable[[bool], None]) -> None:
        """Start fetching and installing the snapshot of `peer`, unless the fetcher is backing off. Never blocks.

        In every case `on_done` is eventually passed to `post`, with True if the snapshot was installed. `name` is the
        peer's name for log messages.
        """
        if self._clock() < self._paused_until:
            self._post(partial(on_done, False))
            return
        try:
            threading.Thread(
                target=self._run, args=(peer, name, on_done), name="raftcluster-fetch", daemon=True
            ).start()
        except RuntimeError as error:  # The process cannot start any more threads.
            self._fail(name, error, on_done)

    def _run(self, peer: str, name: str, on_done: Callable[[bool], None]) -> None:
        try:
            free_bytes = shutil.disk_usage(self._spool.parent).free
            self._check_free_space(free_bytes)
            stream = self._open_stream(peer, "snapshot")
        except Exception as error:  # noqa: BLE001 - This node applies nothing until `on_done` is called.
            self._fail(name, error, on_done)
            return

        def on_error(error: Exception) -> None:
            self._log_failure(name, error)
            is_over_quota = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
            if isinstance(error, StorageFull) or is_over_quota:
                self._record_shortage(free_bytes)

        def on_fetched(is_installed: bool) -> None:
            self.progress = None
            if is_installed:
                self._shortage_until = 0.0
            else:
                self._paused_until = self._clock() + PAUSE_SECONDS
                if self._store.health == "full":  # There was space for the spool file, but not for the tables too.
                    self._record_shortage(free_bytes)
            self._post(partial(on_done, is_installed))
            self._post(malloc.trim)  # When this runs, the replaced data is no longer held in memory.

        self.progress = CopyProgress(name, self._clock)
        with closing(stream):
            snapshots.fetch(stream, self._spool, self._store, on_fetched, on_error=on_error, progress=self.progress)

    def _check_free_space(self, free_bytes: int) -> None:
        """Raise `StorageFull` if a snapshot is known not to fit into `free_bytes`."""
        needed = snapshots.reserved_bytes() + limits.SNAPSHOT_CHUNK_BYTES
        if self._clock() < self._shortage_until:
            needed = max(needed, self._shortage_free_bytes + limits.DISK_RESERVE_BYTES)
        if free_bytes < needed:
            self.no_room_until = self._clock() + ASK_AGAIN_SECONDS
            folder = str(self._spool.parent)
            text = f"the disk has {free_bytes // limits.MIB} MiB free, but needs at least {needed // limits.MIB} MiB"
            raise StorageFull(
                text, subject=folder, remedy=f"free disk space for {folder}; the node then catches up automatically"
            )

    def _record_shortage(self, free_bytes: int) -> None:
        self._shortage_free_bytes = free_bytes
        self._shortage_until = self._clock() + NO_ROOM_SECONDS

    def _fail(self, name: str, error: Exception, on_done: Callable[[bool], None]) -> None:
        """Finish a fetch that failed before its stream was open."""
        self._log_failure(name, error)
        self._paused_until = self._clock() + PAUSE_SECONDS
        self._post(partial(on_done, False))

    def _log_failure(self, name: str, error: Exception) -> None:
        self._failures.warning(f"cannot fetch a snapshot from {name}: {error}", kind=type(error).__name__)
