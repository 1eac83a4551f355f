"""The log of `serve`, on standard error.

Standard error may be a file on a hung disk, or a pipe that nobody reads. So the records of all loggers, also those of
an `--app`, go through the library's queue.
"""

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftcluster.cli import output
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.reporting.loggers import QueuedHandler

_LINE: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"


@contextmanager
def logging_to_stderr(level: str) -> Iterator[None]:
    """Configure the root logger, and flush the log at the end of the block."""
    logging.basicConfig(level=level.upper(), handlers=[QueuedHandler(LogWriter())], format=_LINE)
    with process_queue().running():
        yield


class LogWriter(logging.Handler):
    """Writes to standard error. Only the queue calls it."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter(_LINE))
        self._stream = sys.stderr

    def handle(self, record: logging.LogRecord) -> bool:
        """Write the record without taking this handler's lock, for which Python would wait at exit."""
        try:
            line = self.format(record)
        except Exception:  # noqa: BLE001 - as all handlers do
            self.handleError(record)
            return False
        with suppress(OSError, ValueError):
            self._stream.write(f"{output.for_stream(self._stream, line)!s}\n")
            self._stream.flush()
        return True
