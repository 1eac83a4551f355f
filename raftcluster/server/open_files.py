"""Limits the share of the process's file descriptors that worker connections may use."""

import fcntl
import resource
from contextlib import suppress
from typing import Final

from raftcluster.transport.sockets import Socket

OPEN_FILES: Final = 65_536
"""The open-file limit that a node requests from the system."""
OTHER_FILES: Final = 1_512
"""Descriptors reserved for the node's own work, and for 1,000 connections to another server, such as an extension's.

Under a low limit, workers may still use a quarter of the descriptors below `SELECTABLE_FILES`.
"""
SPARE_FILES: Final = 256
"""Number of descriptors that worker connections must leave free, regardless of how many the application uses.

The first `call_server.WORKER_CONNECTIONS` connections are accepted without this check.
"""
SELECTABLE_FILES: Final = 1_024
"""The lowest descriptor number that `select` cannot handle. The application may depend on `select`."""


def file_limit() -> int:
    """Return this process's current soft limit on open files."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_file_limit() -> None:
    """Raise this process's soft limit on open files to `OPEN_FILES`, or as close to it as is permitted."""
    files, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):  # A sandbox may forbid the change.
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(files, min(hard, OPEN_FILES)), hard))


def has_room(connections: int, descriptor: int) -> bool:
    """Return True if there are enough file descriptors for `connections` worker connections.

    `descriptor` is the file descriptor of the newest one.
    """
    files = file_limit()
    under_low_limit = min(files, SELECTABLE_FILES) // 4
    # The kernel allocates the lowest free descriptor, so a high number means that few are left.
    return connections <= max(files - OTHER_FILES, under_low_limit) and descriptor < files - SPARE_FILES


def beyond_select(sock: Socket) -> Socket:
    """Move the socket to a high descriptor if the limit allows, leaving the low ones to the application."""
    if file_limit() < 2 * SELECTABLE_FILES:
        return sock
    try:
        descriptor = fcntl.fcntl(sock, fcntl.F_DUPFD_CLOEXEC, SELECTABLE_FILES)
    except OSError:
        return sock
    sock.close()
    return Socket(fileno=descriptor)
