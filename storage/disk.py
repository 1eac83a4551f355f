"""Checks the free disk space, and makes the errors that the log and the LMDB environments have in common.

No file of LMDB is meant to grow into the last `DISK_RESERVE_BYTES` of a disk. A node whose tables have free pages works
on within that reserve, so the log may take most of it.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from raftcluster.errors import MissingPrivilege, StorageFailed, StorageFull
from raftcluster.internal import limits

REBUILD: Final = "stop this node and let it join again: raftcluster rejoin"

LOG_RESERVE_SHARE: Final = 1 / 4
"""The log leaves this share of the reserve free, for the records that shorten it and for the node's small files."""
REUSE_RESERVE_SHARE: Final = 1 / 8
"""Free pages are reused while this share of the reserve is free, because some file systems need space to overwrite.

It is below the log's share, because only a checkpoint lets a full log be shortened.
"""


def free_bytes(path: Path) -> int:
    """Return the free space of the file system of `path`."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


def has_space(path: Path, reserve_share: float = 1) -> bool:
    """Return True if the file system of `path` has more than this share of `DISK_RESERVE_BYTES` free."""
    return free_bytes(path) > reserve_share * limits.DISK_RESERVE_BYTES


def full(path: Path, reason: str) -> StorageFull:
    """Return the error for a full disk. It means that nothing was written, so trying again later is safe."""
    return StorageFull(f"no space in {path}: {reason}", subject=str(path), remedy="free disk space")


def failed(path: Path, text: str) -> StorageFailed:
    """Return the error for a failed disk, whose content is unknown from now on."""
    return StorageFailed(text, subject=str(path), remedy="check the disk, restart the node")


class CorruptData(StorageFailed):
    """The folder that is its `subject` has damaged data, so a repair of the disk does not help."""


def corrupt(path: Path, reason: str) -> StorageFailed:
    """Return the error for stored data that is damaged."""
    return CorruptData(f"{path} is corrupt: {reason}", subject=str(path), remedy=REBUILD)


def forbidden(path: Path, reason: str) -> MissingPrivilege:
    """Return the error for a path to which this user may not write."""
    return MissingPrivilege(f"cannot write {path}: {reason}", subject=str(path), remedy="run as its owner")
