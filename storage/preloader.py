"""Reads the file of the tables into the kernel's cache after a start, if the host has the memory for it.

After a reboot that cache is empty, so each look-up waits for the disk. A disk delivers the whole file in order sooner
than it delivers its pages one by one.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import Final

from raftcluster.internal.limits import MIB

PIECE_BYTES: Final = MIB
"""One step reads this much, which takes a cloud volume 8 ms."""
MEMORY_SHARE: Final = 0.5
"""A file is read only if it fits into this share of the host's memory, because other programs need the rest."""

log = logging.getLogger(__name__)


class Preloader:
    """Reads a file once, piece by piece."""

    def __init__(self, file: Path) -> None:
        memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        size = file.stat().st_size
        self._file = file
        self._position = 0
        self._end = size if size <= MEMORY_SHARE * memory_bytes else 0

    @property
    def has_work(self) -> bool:
        return self._position < self._end

    def read_piece(self) -> None:
        try:
            with open(self._file, "rb") as file, open(os.devnull, "wb") as nowhere:
                # The kernel's own read-ahead would keep the disk busy during the pause between two pieces.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
                os.posix_fadvise(file.fileno(), self._position, PIECE_BYTES, os.POSIX_FADV_WILLNEED)
                os.sendfile(nowhere.fileno(), file.fileno(), self._position, PIECE_BYTES)
        except OSError as error:  # The node works without this, and reports a broken disk when it needs a page.
            log.warning("%s is not read in advance: %s", self._file, error.strerror)
            self._end = 0
        self._position += PIECE_BYTES
