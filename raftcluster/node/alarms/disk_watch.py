"""Detects a hung disk. Such a disk reports no error: calls to it simply never return."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.internal import limits
from raftcluster.internal.closing import open_descriptor
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.reporting.loggers import get_queued_logger

DISK_PROBE_SECONDS: Final = 2.0
"""Interval between the fsync calls that test whether the disk responds."""
PROBES_PER_WRITE: Final = 5
"""One in this many probes modifies the file, so that its fsync writes about 12 kB.

The other probes have nothing to sync. If the disk has no write cache, their fsync may never reach the disk.
"""


log = get_queued_logger("raftcluster.alarms")


class DiskSpace(NamedTuple):
    """Free and total space of the file system that holds a directory."""

    directory: str
    free_bytes: int
    total_bytes: int


class DiskWatch(Occasional):
    """Probes the disk periodically on its own thread. Any thread may read the results.

    A probe reads the free space, makes a call that blocks while the file system is frozen, and fsyncs a file. In one of
    every `PROBES_PER_WRITE` probes, the blocking call updates the file's modification time. All of these calls work
    even on a full disk.
    """

    def __init__(self, file: Path) -> None:
        super().__init__("alarms-disk", close_seconds=limits.DISK_HANG_SECONDS, first_pause=DISK_PROBE_SECONDS)
        self._probes = 0
        self._file = file
        # Monotonic start time of the pending disk call, or None between probes.
        self._began: float | None = None
        self.space: DiskSpace | None = None
        """The latest reading of the disk space, or None if no reading has succeeded yet."""
        with suppress(OSError):
            self._read_space(file)

    def waiting(self) -> float:
        """Return how many seconds the pending disk call has been blocked, or 0 if there is none."""
        began = self._began
        return 0.0 if began is None else time.monotonic() - began

    def _step(self) -> float:
        self._probes += 1
        change = os.utime if self._probes % PROBES_PER_WRITE == 0 else self._wait_while_frozen
        try:
            self._began = time.monotonic()
            with open_descriptor(self._file, os.O_RDONLY) as descriptor:
                for call in (self._read_space, change, os.fsync):
                    self._began = time.monotonic()
                    call(descriptor)
        except OSError as error:  # Reporting a failing disk is left to the stores.
            log.debug("the disk was not probed: %s", error)
        finally:
            self._began = None
        return DISK_PROBE_SECONDS

    def _wait_while_frozen(self, descriptor: int) -> None:
        """Block while the file system is frozen.

        This calls `rmdir` on a regular file. The call always fails, but Linux waits for the thaw before rejecting it.
        """
        with suppress(NotADirectoryError):
            self._file.rmdir()

    def _read_space(self, file: Path | int) -> None:
        found = os.statvfs(file)
        self.space = DiskSpace(
            directory=str(self._file.parent),
            free_bytes=found.f_bavail * found.f_frsize,
            total_bytes=found.f_blocks * found.f_frsize,
        )
