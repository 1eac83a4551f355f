"""Restores restrictive file modes in a data directory after another tool has loosened them."""

import shlex
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from raftcluster.errors import MissingPrivilege
from raftcluster.internal.system.file_status import exists, tree_without_links
from raftcluster.storage.directory import CORE_FOLDERS, EVENTS

_PRIVATE: Final = (*CORE_FOLDERS, "rejoin-*", "snapshot.part")
_FOR_GROUP: Final = (f"{EVENTS}*", "*.json", "genesis", "LOCK", "STARTED", "VERSION")
"""Files that the operator may make group-readable, for example for a log collector."""


def restrict(root: Path, folders: Iterable[str] = ()) -> list[Path]:
    """Revoke the permissions that other users must not have, and return the paths that were changed.

    `folders` are the folders of the node's extensions, which may be group-readable. Files that do not belong to the
    node are left alone. On `root` itself, only other users' write permission is revoked, so that they can still reach
    sockets there. Raises `MissingPrivilege` if a private key remains world-readable.
    """
    changed = []
    for path, forbidden in _forbidden_bits(root, folders):
        mode = 0
        try:
            mode = path.stat().st_mode
            if mode & forbidden and (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
                path.chmod(stat.S_IMODE(mode) & ~forbidden & ~(0 if stat.S_ISDIR(mode) else 0o111))
                changed.append(path)
        except OSError as error:  # A volume may belong to another user, and be shared through its group.
            if path.suffix == ".key" and mode & stat.S_IROTH:
                raise MissingPrivilege(
                    f"all users can read the private key {path.name}, and its mode cannot be changed: {error.strerror}",
                    subject=str(path),
                    remedy=f"sudo chmod -R o= {shlex.quote(str(root))}",
                ) from error
    return changed


def is_web_secret(root: Path, path: Path) -> bool:
    """Return True if `path` is the status page's private key, or the key that signs its tokens."""
    return path in (root / "web" / "key.pem", root / "web" / "secret")


def _forbidden_bits(root: Path, folders: Iterable[str]) -> Iterator[tuple[Path, int]]:
    """Yield each path with the mode bits that it must not have. Skip symbolic links, which may point anywhere."""
    yield root, 0o002
    # An extension's folder may have a huge number of files, so walk it only if other users have access to it.
    exposed = [name for name in folders if exists(root / name) and (root / name).stat().st_mode & 0o007]
    for patterns, forbidden in ((_PRIVATE, 0o077), ((*_FOR_GROUP, *exposed), 0o007)):
        for top in (each for pattern in patterns for each in root.glob(pattern)):
            yield from ((each, forbidden) for each in tree_without_links(top))
