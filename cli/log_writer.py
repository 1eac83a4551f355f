"""Non-blocking logging for `serve`.

Standard error may be a file on a hung disk, or a pipe that nobody reads, so the node must never wait for it.
"""

from __future__ import annotations

import logging
import sys
import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import Final

from raftcluster.cli import output
from raftcluster.internal import limits

LOG_LINES: Final = 10_000
"""Maximum number of log lines queued for standard error."""


class LogWriter(logging.Handler):
    """A thread-safe logging handler that writes to standard error from its own thread.

    Once `LOG_LINES` lines are queued, further lines are dropped and counted.
    """

    def __init__(self) -> None:
        super().__init__()
        self._stream = sys.stderr
        self._lines: SimpleQueue[str | None] = SimpleQueue()
        self._dropped = 0
        self._thread = threading.Thread(target=self._run, name="raftcluster-stderr", daemon=True)
        self._thread.start()

    def emit(self, record: logging.LogRecord) -> None:
        if self._lines.qsize() >= LOG_LINES:
            self._dropped += 1
            return
        if self._dropped:
            self._lines.put(f"{self._dropped} log lines were dropped here: standard error was blocked")
            self._dropped = 0
        try:
            self._lines.put(self.format(record))
        except Exception:  # noqa: BLE001 - as all handlers do
            self.handleError(record)

    def close(self) -> None:
        """Flush the queued lines and stop the thread, waiting at most `DISK_HANG_SECONDS`. Idempotent."""
        self._lines.put(None)
        self._thread.join(limits.DISK_HANG_SECONDS)
        super().close()

    def _run(self) -> None:
        for line in iter(self._lines.get, None):
            with suppress(OSError, ValueError):
                self._stream.write(f"{output.for_stream(self._stream, line)!s}\n")
                self._stream.flush()
