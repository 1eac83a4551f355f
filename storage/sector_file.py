"""Writer for a small, frequently changing file, which is overwritten in place when that is safe.

Replacing a file atomically costs two commits of the file system's journal, about 50 kB on ext4. Overwriting existing
blocks costs only those blocks. A disk writes whole sectors, so after a power failure each sector of such a write is
either old or new.

The content is therefore split into *parts*, each starting on a sector boundary. The file is overwritten only if every
changed part fits into one sector. Otherwise it is replaced.
"""

import errno
import os
from collections.abc import Sequence
from pathlib import Path

from raftcluster.internal.closing import open_descriptor
from raftcluster.storage.directory import refusals, replace_file
from raftcluster.storage.segment import SECTOR


class SectorFile:
    """Writer for the file at `path`. It must be the file's only writer, and is not thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        # The padded parts that are on disk. None before the first write and after a failed one.
        self._stored: list[bytes] | None = None

    def write(self, parts: Sequence[bytes]) -> None:
        """Store `parts` durably, each padded to the end of a sector with spaces and a newline.

        A crash never tears a part. If the number of parts is unchanged, a crash may leave some old and some new, so
        every such mixture must be valid content.

        Raises:
            MissingPrivilege: This user may not write to the file, or the file system is read-only.
            StorageRefusal: The file cannot be written for another reason, such as a full disk (`StorageFull`).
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
        with open_descriptor(self._path, os.O_WRONLY | os.O_DSYNC | os.O_NOFOLLOW) as descriptor:
            if os.write(descriptor, data) < len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _padded(part: bytes) -> bytes:
    sectors = len(part) // SECTOR + 1
    return part.ljust(sectors * SECTOR - 1) + b"\n"


def _can_overwrite(old: Sequence[bytes], new: Sequence[bytes]) -> bool:
    """Return True if the parts can be overwritten in place: none of them moves, and each changed one is one sector."""
    if len(old) != len(new):
        return False
    return all(before == after or len(before) == len(after) == SECTOR for before, after in zip(old, new, strict=True))
