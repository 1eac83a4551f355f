"""Free space checks, and the errors shared by the log and the LMDB environments.

LMDB files are not meant to grow into the last `DISK_RESERVE_BYTES` of a disk. A node whose tables have free pages keeps
working within that reserve, so the log may use most of it.
"""

import os
from pathlib import Path
from typing import Final

from raftcluster.errors import MissingPrivilege, StorageFailed, StorageFull
from raftcluster.internal import limits

LOG_RESERVE_SHARE: Final = 1 / 4
"""Fraction of the disk reserve that ordinary log writes leave free.

That space is kept for the records that shorten the log, and for the node's small files.
"""
REUSE_RESERVE_SHARE: Final = 1 / 8
"""Fraction of the disk reserve that must be free for LMDB to reuse pages.

Some file systems need free space even to overwrite data. The value is smaller than `LOG_RESERVE_SHARE`, because a full
log can only be shortened after a checkpoint.
"""


def free_bytes(path: Path) -> int:
    """Return the free space on the file system that contains `path`."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


def has_space(path: Path, reserve_share: float = 1) -> bool:
    """Return True if the file system of `path` has more than `reserve_share * DISK_RESERVE_BYTES` bytes free."""
    return free_bytes(path) > reserve_share * limits.DISK_RESERVE_BYTES


def full(path: Path, reason: str) -> StorageFull:
    """Return the error for a full disk. It means that nothing was written, so it is safe to retry later."""
    return StorageFull(f"no space in {path.name}/: {reason}", subject=str(path), remedy=f"free disk space for {path}")


def failed(path: Path, text: str) -> StorageFailed:
    """Return the error for a disk failure, after which the disk's contents are unknown."""
    return StorageFailed(text, subject=str(path), remedy=f"check the disk of {path}, then restart the node")


class CorruptData(StorageFailed):
    """The data in the folder named by `subject` is corrupt, so repairing the disk will not help."""


def corrupt(path: Path, reason: str) -> StorageFailed:
    """Return the error for corrupt stored data."""
    remedy = f"to replace {path}, stop this node and rejoin it to the cluster: `raftcluster rejoin`"
    return CorruptData(f"{path.name}/ is corrupt: {reason}", subject=str(path), remedy=remedy)


def forbidden(path: Path, reason: str) -> MissingPrivilege:
    """Return the error for a path that this user has no permission to write to."""
    return MissingPrivilege(
        f"cannot write {path.name}/: {reason}", subject=str(path), remedy=f"run as the owner of {path}"
    )
