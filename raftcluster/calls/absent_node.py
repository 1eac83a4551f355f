"""Advice for a caller that finds no node at a socket path, based on what is there instead."""

import os
import re
from pathlib import Path
from typing import Final

from raftcluster.calls.socket_path import CONTROL, WORKERS

_NETWORK_ADDRESS: Final = re.compile(r"\w+://.*|[^/]*:[0-9]+")
_WORKER_SOCKET: Final = "the path that the node was given as Service(..., workers=PATH) or `serve --workers PATH`"
_HANGS: Final = "its socket accepts connections, so the node is hung or its host is overloaded"


def advice(path: str, *, is_worker: bool, is_silent: bool) -> str:
    """Return the remedy for when nothing answers at `path`.

    The caller is either a worker or a client of the control socket. `is_silent` means that a process is listening on
    the socket, but has not sent anything.
    """
    is_worker = is_worker and os.path.basename(path) != CONTROL  # A `Client` has a lasting connection too.
    wanted = _WORKER_SOCKET if is_worker else "the node's data directory"
    if _NETWORK_ADDRESS.fullmatch(path):
        return f"this is a network address, but only a node on the same host can be called: give {wanted}"
    if is_worker:
        if is_silent:
            return f"{_HANGS}; run `raftcluster status` for advice"
        if os.path.isdir(path):
            return f"start the node as a service; if its worker socket is not {path}/{WORKERS}, give {wanted}"
        return f"start the node, and give {wanted}; `Node.open` alone has no sockets"

    from raftcluster.internal.system.launcher import Launcher, lock_holder  # Lazy, since workers must start quickly.

    file = path.partition("\0")[0]  # What follows a null byte, such as an abstract name, is not in the file system.
    # The client has already added the socket's name to a directory that exists. A missing path may be either.
    is_socket = file.endswith(".sock") or os.path.lexists(file)
    directory = Path(file).parent if is_socket else Path(file)
    launcher = Launcher.find(directory)
    if is_silent:
        return f"{_HANGS}; {launcher.how_to('restart')}"
    if holder := lock_holder(directory):
        step = f"process {holder} is using the directory and may still be starting, so try again in a few seconds"
    else:
        step = launcher.how_to("start")
    return f"{step}; for other cases, see `{launcher.run(launcher.me, 'status').line}`"
