"""Preloads the tables' file into the page cache after startup, if the host has enough memory.

After a reboot the page cache is empty, so every lookup waits for the disk. Reading the whole file sequentially is
faster than fetching its pages one at a time.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.internal.limits import MIB
from raftcluster.internal.reporting.loggers import get_queued_logger

PIECE_BYTES: Final = MIB
"""Number of bytes read per step. Reading that much takes 8 ms on a cloud volume."""
MEMORY_SHARE: Final = 0.5
"""Maximum size of a file to preload, as a fraction of the host's memory. Other programs need memory too."""
OWN_CGROUPS: Final = Path("/proc/self/cgroup")
CGROUPS: Final = Path("/sys/fs/cgroup")
_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}
"""The memory limit file for each cgroup controller. In cgroup v2, the controller name is empty."""

log = get_queued_logger(__name__)


def _memory_bytes() -> int:
    """Return the size of the host's memory, or the limit of this process's container or service if that is lower."""
    sizes = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    with suppress(OSError, ValueError):
        for line in OWN_CGROUPS.read_text(encoding="utf-8").splitlines():
            _, controller, name = line.split(":", 2)
            if controller not in _LIMIT_FILES:
                continue
            own_group = Path(name.lstrip("/"))
            for group in (own_group, *own_group.parents):
                with suppress(OSError, ValueError):  # Without a limit, the file is missing or contains "max".
                    sizes.append(
                        int((CGROUPS / controller / group / _LIMIT_FILES[controller]).read_text(encoding="utf-8"))
                    )
    return min(sizes)


class Preloader:
    """Reads a file into the page cache piece by piece, unless it is too large for the host's memory."""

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
        except OSError as error:  # Preloading is optional. The node reports a broken disk when it needs a page.
            log.warning("cannot preload %s: %s", self._file, error.strerror)
            self._end = 0
        self._position += PIECE_BYTES
