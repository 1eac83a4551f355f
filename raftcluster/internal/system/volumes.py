"""Information about this host's volumes: which are mounted, which can keep a node's data, and what is in their roots.

A data directory may be the root of a volume, in which case the file system's own entries are left alone.
"""

import os
import re
from collections.abc import Collection
from pathlib import Path
from typing import Final

from raftcluster.internal.system.file_status import path_within

FSTAB: Final = "/etc/fstab"
SYSTEM_NAMES: Final = ("lost+found", ".snapshot", ".snapshots", ".zfs", "aquota.user", "aquota.group")
"""Entries that belong to the file system: those of ext4 and XFS, NFS filers, snapper, ZFS, and disk quotas."""

_MOUNTINFO: Final = "/proc/self/mountinfo"
# The types of file systems are spelled both as in the mount table, and as `stat -f` prints them.
_IN_MEMORY: Final = frozenset({"tmpfs", "ramfs", "devtmpfs", "rootfs"})
_NOT_LOCAL: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb", "smb2", "smb3", "fuse", "fuseblk", "virtiofs", "9p", "v9fs", "afs", "ceph"}
)
"""File systems on which LMDB's locking or syncing is unreliable."""
_VOLATILE: Final = frozenset({"volatile", "fsync=volatile"})
"""The older and the newer spelling of the mount option with which an overlay ignores every sync."""


def unfit_storage(filesystem: str, options: Collection[str]) -> str:
    """Describe a file system with these mount options if it cannot keep a node's data, and otherwise return "".

    The description completes the sentence "The directory is on ...".
    """
    if filesystem in _IN_MEMORY:
        return f"{filesystem}, which does not survive a reboot"
    if filesystem.partition(".")[0] in _NOT_LOCAL:  # FUSE has subtypes, such as fuse.sshfs.
        return f"{filesystem}, which is not a local disk"
    if not _VOLATILE.isdisjoint(options):
        return "a volatile overlay, which ignores fsync"
    return ""


def filesystem_of(path: Path) -> tuple[str, list[str]]:
    """Return the type and the options of the file system that holds `path`. Both are empty if they are unknown."""
    try:
        # The mount's id is exact, whereas its path may be hidden by a later mount, or be reached through a link.
        descriptor = os.open(path, os.O_PATH)
        try:
            mount_id = re.findall(rb"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{descriptor}").read_bytes())
        finally:
            os.close(descriptor)
        lines = Path(_MOUNTINFO).read_bytes().splitlines()
    except OSError:
        return "", []
    for line in lines:
        if line.split()[:1] == mount_id:
            filesystem, *_, options = os.fsdecode(line.partition(b" - ")[2]).split(" ")
            return filesystem, options.split(",")
    return "", []


def is_temporary(path: Path) -> bool:
    """Return True if `path` is in /tmp or in TMPDIR. Nobody expects data there to last, so any file system will do.

    `tempfile.gettempdir` is not asked, because its last resort is the working directory.
    """
    folders = ("/tmp", os.environ.get("TMPDIR"))
    return any(folder and path_within(path, Path(folder)) is not None for folder in folders)


def own_names(folder: Path) -> set[str]:
    """Return the names in a folder, except those that belong to the file system. Raises `OSError`."""
    return {entry.name for entry in folder.iterdir()}.difference(SYSTEM_NAMES)


def mount_points() -> list[str]:
    """Return the mount points from proc_pid_mountinfo(5). Unlike `os.path.ismount`, this includes bind mounts."""
    return _paths_in(_MOUNTINFO, column=4)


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
