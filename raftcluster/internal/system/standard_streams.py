"""Keeps a node's files off the descriptors of the standard streams."""

import os
from contextlib import suppress
from typing import Final

_STANDARD_ERROR: Final = 2


def fill_closed_streams() -> None:
    """Open /dev/null in place of each closed standard stream.

    Otherwise the node's files would get those descriptors, and whatever C code prints would overwrite the Raft log.
    Call this before opening anything that may be closed while the node runs, which would free the descriptor again.
    """
    with suppress(OSError):  # A chroot may lack the device, and that is no reason not to start.
        while (descriptor := os.open(os.devnull, os.O_RDWR)) <= _STANDARD_ERROR:
            os.set_inheritable(descriptor, True)
        os.close(descriptor)
