"""Information about this host's volumes: which are mounted, and which entries a file system keeps in its root.

A data directory may be the root of a volume, in which case the file system's own entries are left alone.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

FSTAB: Final = "/etc/fstab"
SYSTEM_NAMES: Final = ("lost+found", ".snapshot", ".snapshots", ".zfs", "aquota.user", "aquota.group")
"""Entries that belong to the file system: those of ext4 and XFS, NFS filers, snapper, ZFS, and disk quotas."""


def own_names(folder: Path) -> set[str]:
    """Return the names in a folder, except those that belong to the file system. Raises `OSError`."""
    return {entry.name for entry in folder.iterdir()}.difference(SYSTEM_NAMES)


def mount_points() -> list[str]:
    """Return the mount points from proc_pid_mountinfo(5). Unlike `os.path.ismount`, this includes bind mounts."""
    return _paths_in("/proc/self/mountinfo", column=4)


def unmounted_volume(path: Path) -> str:
    """Return the mount point at or above `path` that is listed in fstab(5) but not mounted, or "" if there is none."""
    mounted = mount_points()
    if not mounted:  # Without /proc nothing is known.
        return ""
    listed = {os.path.realpath(each) for each in _paths_in(FSTAB, column=1) if os.path.isabs(each)}
    real = path.resolve()
    for folder in map(str, (real, *real.parents)):
        if folder in mounted or folder == "/":
            break
        if folder in listed:
            return folder
    return ""


def _paths_in(table: str, column: int) -> list[str]:
    """Return one column of a mount table, decoding the octal escapes that it uses for spaces."""
    try:
        lines = Path(table).read_bytes().splitlines()
    except OSError:
        return []
    rows = [line.split() for line in lines if not line.lstrip().startswith(b"#")]
    escaped = [row[column] for row in rows if len(row) > column]
    return [os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), each)) for each in escaped]
