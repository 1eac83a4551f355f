"""Watches for a disk that hangs. Such a disk reports no error: calls to it just do not return."""

from __future__ import annotations

import logging
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.internal import limits
from raftcluster.internal.background import Background

DISK_PROBE_SECONDS: Final = 2.0
"""A sync at this interval shows whether the disk answers."""
PROBES_PER_WRITE: Final = 5
"""One of this many probes has something to sync, which writes about 12 kB. The others may not reach a disk that has no
write cache."""


log = logging.getLogger("raftcluster.alarms")


class DiskSpace(NamedTuple):
    """The space of the file system that holds a directory."""

    directory: str
    free_bytes: int
    total_bytes: int


class DiskWatch(Background):
    """Probes the disk at intervals, on a thread of its own. Any thread may read the results.

    A probe reads the free space, waits while the file system is frozen, and syncs a file. Some probes first give that
    file a new modification time. All that works on a full disk, too.
    """

    def __init__(self, file: Path) -> None:
        super().__init__("alarms-disk", close_seconds=limits.DISK_HANG_SECONDS, first_pause=DISK_PROBE_SECONDS)
        self._probes = 0
        self._file = file
        self._began: float | None = None
        """This is the monotonic time at which the current call to the disk began, or None between probes."""
        self.space: DiskSpace | None = None
        """This is the space that was read last, or None if it could never be read."""
        with suppress(OSError):
            self._read_space(file)

    def waiting(self) -> float:
        """Return the seconds for which the current call to the disk has not returned, or 0 if there is none."""
        began = self._began
        return 0.0 if began is None else time.monotonic() - began

    def _step(self) -> float:
        self._probes += 1
        change = os.utime if self._probes % PROBES_PER_WRITE == 0 else self._wait_while_frozen
        try:
            self._began = time.monotonic()
            descriptor = os.open(self._file, os.O_RDONLY | os.O_CLOEXEC)
            try:
                for call in (self._read_space, change, os.fsync):
                    self._began = time.monotonic()
                    call(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:  # The stores report a disk that fails.
            log.debug("the disk was not probed: %s", error)
        finally:
            self._began = None
        return DISK_PROBE_SECONDS

    def _wait_while_frozen(self, descriptor: int) -> None:
        """Ask for a change that cannot succeed. Linux waits for a frozen file system before it refuses that."""
        with suppress(NotADirectoryError):
            self._file.rmdir()

    def _read_space(self, file: Path | int) -> None:
        found = os.statvfs(file)
        self.space = DiskSpace(
            directory=str(self._file.parent),
            free_bytes=found.f_bavail * found.f_frsize,
            total_bytes=found.f_blocks * found.f_frsize,
        )
