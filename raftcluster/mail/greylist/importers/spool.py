"""Buffers rows in a temporary file, so that the memory use of a migration does not grow with its size."""

import os
import weakref
from collections.abc import Iterator
from tempfile import TemporaryFile
from typing import IO, Final

from raftcluster import codec
from raftcluster.internal import limits

_PART_BYTES: Final = 64 * limits.KIB


class Spool[Row: tuple[object, ...]]:
    """An append-only list of tuples of plain values, backed by a temporary file.

    The file is anonymous, and disappears with the object.
    """

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        # The length of each part in the file.
        self._parts: list[int] = []
        self._pending: list[bytes] = []
        self._size = 0
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Row]:
        at = 0
        for size in self._parts:
            assert self._file is not None
            yield from codec.unpack(os.pread(self._file.fileno(), size, at), limit_bytes=size)
            at += size
        rest = codec.join(self._pending)
        yield from codec.unpack(rest, limit_bytes=len(rest))

    def append(self, row: Row) -> None:
        """Add a row. Raises `OSError` if the file cannot be written."""
        packed = codec.pack(row)
        self._pending.append(packed)
        self._size += len(packed)
        self._count += 1
        if self._size >= _PART_BYTES:
            self._write(codec.join(self._pending))
            self._pending = []
            self._size = 0

    def _write(self, part: bytes) -> None:
        self._parts.append(len(part))
        if self._file is None:
            self._file = TemporaryFile(buffering=0)  # noqa: SIM115
            weakref.finalize(self, self._file.close)
        while part:
            part = part[self._file.write(part) :]
