"""Reads the file of the tables into the kernel's cache after a start, if the host has the memory for it.

After a reboot that cache is empty, so each look-up waits for the disk. A disk delivers the whole file in order sooner
than it delivers its pages one by one.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.internal.limits import MIB

PIECE_BYTES: Final = MIB
"""One step reads this much, which takes a cloud volume 8 ms."""
MEMORY_SHARE: Final = 0.5
"""A file is read only if it fits into this share of the host's memory, because other programs need the rest."""
OWN_CGROUPS: Final = Path("/proc/self/cgroup")
CGROUPS: Final = Path("/sys/fs/cgroup")
_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}
"""Maps a controller to the file with its limit of memory. In version 2 of cgroups, the controller has no name."""

log = logging.getLogger(__name__)


def _memory_bytes() -> int:
    """Return the size of the host's memory, or the limit of this process's container or service if that is lower."""
    sizes = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    with suppress(OSError, ValueError):
        for line in OWN_CGROUPS.read_text().splitlines():
            _, controller, name = line.split(":", 2)
            if controller not in _LIMIT_FILES:
                continue
            own_group = Path(name.lstrip("/"))
            for group in (own_group, *own_group.parents):
                with suppress(OSError, ValueError):  # A group without a limit has no such file, or says "max".
                    sizes.append(int((CGROUPS / controller / group / _LIMIT_FILES[controller]).read_text()))
    return min(sizes)


class Preloader:
    """Reads a file once, piece by piece."""

    def __init__(self, file: Path) -> None:
        size = file.stat().st_size
        self._file = file
        self._position = 0
        self._end = size if size <= MEMORY_SHARE * _memory_bytes() else 0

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
