"""Creates files that exist in memory only and have no name in any directory, with memfd_create(2).

A Python that was built against an old C library, as conda-forge's is, lacks the function and its constants, although
the host has them. So the numbers are the kernel's, which are equal on all architectures, and the function is looked up
in the host's library.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_ADD_SEALS: Final = 1033
_SEALS: Final = 1 | 2 | 4 | 8
"""These bits are F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW and F_SEAL_WRITE. Together they forbid every change."""


@contextmanager
def memory_file(name: str, data: bytes) -> Iterator[int]:
    """Yield the descriptor of a file with `data`, which cannot be changed and which only this user can open.

    Raises `OSError` if it cannot be created. Any thread may call this.
    """
    descriptor = _create(name, _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    try:
        os.fchmod(descriptor, 0o600)
        with os.fdopen(descriptor, "wb", closefd=False) as file:
            file.write(data)
        fcntl.fcntl(descriptor, _F_ADD_SEALS, _SEALS)
        yield descriptor
    finally:
        os.close(descriptor)


def _create(name: str, flags: int) -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, flags)
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise OSError(errno.ENOSYS, "the C library has no memfd_create; glibc 2.27 or musl 1.1.20 is needed")
    descriptor: int = create(name.encode(), flags)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), f"memfd_create: {os.strerror(ctypes.get_errno())}")
    return descriptor
