"""The share of the process's open files that the connections of workers may take."""

from __future__ import annotations

import fcntl
import resource
from contextlib import suppress
from typing import Final

from raftcluster.transport.sockets import Socket

OPEN_FILES: Final = 65_536
"""A node asks the system for this many open files."""
OTHER_FILES: Final = 1_512
"""Workers leave this many to the node's own work, and to the 1,000 connections of a server such as an extension has."""
SPARE_FILES: Final = 256
"""Workers never take the last files, however many the program itself has open."""
SELECTABLE_FILES: Final = 1_024
"""`select`, which the program may use, fails for descriptors from this number on."""


def file_limit() -> int:
    """Return the number of files that this process may have open at present."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_file_limit() -> None:
    """Raise this process's limit of open files as far as it may."""
    files, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):  # A sandbox may forbid the change.
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(files, min(hard, OPEN_FILES)), hard))


def has_room(connections: int, descriptor: int) -> bool:
    """Return True if workers may have this many connections, of which the newest has this descriptor."""
    files = file_limit()
    under_low_limit = min(files, SELECTABLE_FILES) // 4
    # The kernel hands out the lowest free number, so a high one shows that few are left.
    return connections <= max(files - OTHER_FILES, under_low_limit) and descriptor < files - SPARE_FILES


def beyond_select(sock: Socket) -> Socket:
    """Return the socket under a high descriptor if there are enough, so that the program gets the low ones."""
    if file_limit() < 2 * SELECTABLE_FILES:
        return sock
    try:
        descriptor = fcntl.fcntl(sock, fcntl.F_DUPFD_CLOEXEC, SELECTABLE_FILES)
    except OSError:
        return sock
    sock.close()
    return Socket(fileno=descriptor)
