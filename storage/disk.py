"""Checks the free disk space, and makes the errors that the log and the LMDB environments have in common."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from raftcluster.errors import MissingPrivilege, StorageFailed, StorageFull
from raftcluster.internal import limits

REBUILD: Final = "stop this node and let it join again: raftcluster rejoin"


def has_space(path: Path) -> bool:
    """Return True if the file system of `path` has more than `DISK_RESERVE_BYTES` free."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize > limits.DISK_RESERVE_BYTES


def full(path: Path, reason: str) -> StorageFull:
    """Return the error for a full disk. It means that nothing was written, so trying again later is safe."""
    return StorageFull(f"no space in {path}: {reason}", subject=str(path), remedy="free disk space")


def failed(path: Path, text: str) -> StorageFailed:
    """Return the error for a failed disk, whose content is unknown from now on."""
    return StorageFailed(text, subject=str(path), remedy="check the disk, restart the node")


def corrupt(path: Path, reason: str) -> StorageFailed:
    """Return the error for stored data that is damaged."""
    return StorageFailed(f"{path} is corrupt: {reason}", subject=str(path), remedy=REBUILD)


def forbidden(path: Path, reason: str) -> MissingPrivilege:
    """Return the error for a path to which this user may not write."""
    return MissingPrivilege(f"cannot write {path}: {reason}", subject=str(path), remedy="run as its owner")
