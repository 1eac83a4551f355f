"""File existence checks that raise `OSError` if the answer cannot be determined.

The `Path` methods of the same names return False on any error. A node would then mistake a log or a
key for missing when its disk fails, or when its user has no access to the folder.
"""

import errno
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

_NO_FILE: Final = (errno.ENOENT, errno.ENOTDIR, errno.EBADF, errno.ELOOP)
"""The errno values that mean that there is no file at a path."""


def exists(path: Path) -> bool:
    """Return True if the path leads to a file of any kind."""
    return _has_mode(path, lambda mode: True)


def is_dir(path: Path) -> bool:
    """Return True if the path leads to a directory."""
    return _has_mode(path, stat.S_ISDIR)


def is_file(path: Path, *, follow_symlinks: bool = True) -> bool:
    """Return True if the path leads to a regular file. A symbolic link that is not followed does not count."""
    return _has_mode(path, stat.S_ISREG, follow_symlinks=follow_symlinks)


def is_socket(path: Path) -> bool:
    """Return True if the path leads to a Unix socket."""
    return _has_mode(path, stat.S_ISSOCK)


def is_symlink(path: Path) -> bool:
    """Return True if the path itself is a symbolic link."""
    return _has_mode(path, stat.S_ISLNK, follow_symlinks=False)


def tree_without_links(top: Path) -> list[Path]:
    """Return `top` and everything that can be listed under it, except symbolic links."""
    return [] if is_symlink(top) else [top, *(each for each in top.rglob("*") if not is_symlink(each))]


def _has_mode(path: Path, is_wanted: Callable[[int], bool], *, follow_symlinks: bool = True) -> bool:
    try:
        return is_wanted(path.stat(follow_symlinks=follow_symlinks).st_mode)
    except ValueError:  # Not a possible file name, for example because it contains a NUL byte.
        return False
    except OSError as error:
        if error.errno in _NO_FILE:
            return False
        raise


def path_within(path: Path, folder: Path) -> Path | None:
    """Return `path` relative to `folder`, or None if it is outside. Symlinks are followed, and neither has to exist."""
    real = Path(os.path.realpath(path))
    real_folder = os.path.realpath(folder)
    return real.relative_to(real_folder) if real.is_relative_to(real_folder) else None
