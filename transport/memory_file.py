"""Anonymous in-memory files, created with memfd_create(2).

A Python built against an old C library, such as conda-forge's, lacks the function and its constants even though the
host has them. This module therefore uses the kernel's numeric values, which are the same on all architectures, and
looks up the function in the host's C library.
"""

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
"""F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW and F_SEAL_WRITE. Together they forbid any change."""


@contextmanager
def memory_file(name: str, data: bytes) -> Iterator[int]:
    """Yield the descriptor of an immutable in-memory file that contains `data` and that only this user can open.

    Raises `OSError` if the file cannot be created. May be called from any thread.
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
