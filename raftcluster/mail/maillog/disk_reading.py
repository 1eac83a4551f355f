"""Reads a value from disk with a timeout, so that a hung disk does not block the caller."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import wait
from typing import Final

from raftcluster.internal.concurrency.threads import log_error, run_on_thread

DISK_READ_SECONDS: Final = 0.5
"""How long a status request waits for the disk."""


class DiskReading[T]:
    """A value that is read on a separate thread. While the disk hangs, the last value is returned. Thread-safe."""

    def __init__(self, read: Callable[[], T]) -> None:
        self._read = read
        self._value = read()
        self._reading = threading.Lock()
        # Deadline of the read in progress.
        self._until = 0.0

    def get(self) -> T:
        """Reread and return the value, or return the previous one if the disk is slow.

        Blocks for at most twice `DISK_READ_SECONDS`, unless no thread can be started for the read.
        """
        if self._reading.acquire(timeout=max(0.0, self._until - time.monotonic())):
            self._until = time.monotonic() + DISK_READ_SECONDS
            try:
                reading = run_on_thread("raftcluster-alarms-reading", self._run)
            except RuntimeError:  # The process cannot start any more threads.
                self._run()
            else:
                reading.add_done_callback(log_error)
                wait([reading], DISK_READ_SECONDS)
        return self._value

    def _run(self) -> None:
        try:
            self._value = self._read()
        finally:
            self._reading.release()
