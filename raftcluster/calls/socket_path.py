"""The path of a node's Unix socket, which an application may name directly or by the node's data directory."""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

CONTROL: Final = "control.sock"
WORKERS: Final = "workers.sock"
"""The name under which a `Worker` looks for its socket in a data directory."""

_LONGEST_PATH_BYTES: Final = 107
"""Maximum length of a Unix socket path on Linux."""


def socket_at(path: str, name: str) -> str:
    """Return the socket `name` in `path` if that is a directory, and otherwise `path` itself.

    Call this for each connection, because a client may start before its node has created the directory. If `name`
    makes the path too long for a socket, the result is relative to the working directory where that is possible.
    """
    if not os.path.isdir(path):
        return path
    socket = os.path.join(path, name)
    if len(os.fsencode(socket)) > _LONGEST_PATH_BYTES:
        with suppress(FileNotFoundError):  # The working directory was deleted.
            return socket.removeprefix(os.path.join(os.getcwd(), ""))
    return socket


def has_restart_mark(path: str) -> bool:
    """Return True if a service of 3.0 listens at `path`, and is starting over in a new process.

    It cannot greet a client meanwhile, so it sets the sticky bit of the socket's file.
    """
    try:
        return bool(os.stat(path).st_mode & stat.S_ISVTX)
    except FileNotFoundError, PermissionError, ValueError:  # The latter is for an abstract socket.
        return False


def lasting_path(path: str | os.PathLike[str]) -> str:
    """Return `path` as an absolute path, which stays valid when the application changes its working directory.

    A relative path is returned unchanged if its absolute form would be too long for a socket. So are abstract socket
    names and strings that look like network addresses.
    """
    given = os.fspath(path)
    if given.startswith("\0") or (":" in given and not os.path.exists(given)):  # Abstract, or a network address.
        return given
    absolute = str(Path(given).absolute())
    return absolute if len(os.fsencode(absolute)) <= _LONGEST_PATH_BYTES else given
