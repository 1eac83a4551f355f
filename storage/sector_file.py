"""Writes a small file that changes all the time, and overwrites it in place when that is safe.

To replace a file atomically costs two commits of the file system's journal, which is about 50 kB on ext4. A write into
blocks that exist costs only those blocks. A disk writes whole sectors, so after a power failure each sector of such a
write is either old or new.

The content therefore comes in *parts*, each of which begins a sector. The file is overwritten only if every part that
has changed fits into one sector. Otherwise it is replaced.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from pathlib import Path

from raftcluster.storage.directory import refusals, replace_file
from raftcluster.storage.segment import SECTOR


class SectorFile:
    """Writes the file at `path`. Nothing else may write it meanwhile, and only one thread at a time may call."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stored: list[bytes] | None = None
        """The disk has these padded parts. It is None before the first write, and after one that has failed."""

    def write(self, parts: Sequence[bytes]) -> None:
        """Store `parts` durably, each followed by blanks and a newline up to the end of a sector.

        A crash leaves each part whole. If there are as many parts as before, it may leave some old and some new, so
        every such mixture must be valid content.

        Raises:
            StorageRefusal: The file cannot be written. The subclass says why.
        """
        padded = [_padded(part) for part in parts]
        stored = self._stored
        self._stored = None
        with refusals(self._path):
            if stored is not None and _can_overwrite(stored, padded):
                self._overwrite(b"".join(padded))
            else:
                replace_file(self._path, b"".join(padded))
        self._stored = padded

    def _overwrite(self, data: bytes) -> None:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_DSYNC | os.O_CLOEXEC | os.O_NOFOLLOW)
        try:
            if os.write(descriptor, data) < len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        finally:
            os.close(descriptor)


def _padded(part: bytes) -> bytes:
    sectors = len(part) // SECTOR + 1
    return part.ljust(sectors * SECTOR - 1) + b"\n"


def _can_overwrite(old: Sequence[bytes], new: Sequence[bytes]) -> bool:
    """Return True if no part moves, and no part can be torn."""
    if len(old) != len(new):
        return False
    return all(before == after or len(before) == len(after) == SECTOR for before, after in zip(old, new, strict=True))
