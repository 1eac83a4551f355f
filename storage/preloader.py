"""Reads the file of the tables into the kernel's cache when a node starts.

After a reboot that cache is empty, so each check waits for the disk, and so does each change that the node has missed.
A disk delivers the whole file in order sooner than it delivers those pages one by one.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.internal.background import Background
from raftcluster.internal.limits import MIB

PIECE_BYTES: Final = 64 * MIB
"""One step reads this much. A smaller file is not worth a thread."""
MEMORY_SHARE: Final = 0.5
"""No more than this share of the host's memory is read, because the rest would displace what other programs need."""

log = logging.getLogger(__name__)


class Preloader(Background):
    """Reads a file once, from its beginning, while the node already works."""

    def __init__(self, file: Path) -> None:
        memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        self._file = file
        self._position = 0
        self._end = 0
        with suppress(OSError):  # A new node has no such file yet. Any other error is raised when the tables open.
            self._end = min(file.stat().st_size, int(MEMORY_SHARE * memory_bytes))
        super().__init__("preload", is_needed=self._end > PIECE_BYTES)

    def _step(self) -> float | None:
        wanted = min(PIECE_BYTES, self._end - self._position)
        try:
            with open(self._file, "rb") as file, open(os.devnull, "wb") as nowhere:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_SEQUENTIAL)
                count = os.sendfile(nowhere.fileno(), file.fileno(), self._position, wanted)
        except OSError as error:  # The node works without this, and reports a broken disk when it needs a page.
            log.warning("%s is not read in advance: %s", self._file, error.strerror)
            return None
        self._position += count
        return 0.0 if count else None
