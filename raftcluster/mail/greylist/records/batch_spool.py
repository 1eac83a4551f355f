"""Keeps the batches of an import between checking its file and merging it."""

from collections.abc import Iterator
from contextlib import suppress
from tempfile import SpooledTemporaryFile
from typing import Final, Self

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.internal.limits import MIB

MEMORY_BYTES: Final = 32 * MIB
"""Beyond this size, about 250,000 records, the batches move to a temporary file that has no name."""
_LENGTH_BYTES: Final = 4


class BatchSpool:
    """A sequence of batches that is written once and then read.

    It only saves time, so it drops all batches if the temporary folder is missing or full.
    """

    def __init__(self) -> None:
        self.records = 0
        """The number of records that were added, whether or not they were kept."""
        self.has_all = True
        self._file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()

    def add(self, batch: list[list[Value]]) -> None:
        self.records += len(batch)
        if not self.has_all:
            return
        packed = codec.pack(batch)
        try:
            self._file.write(len(packed).to_bytes(_LENGTH_BYTES) + packed)
            self._file.flush()
        except OSError:
            self.has_all = False
            self._close()

    def batches(self) -> Iterator[list[list[Value]]]:
        """Yield the batches, provided that `has_all` is true. Raises `OSError`."""
        self._file.seek(0)
        while length := self._file.read(_LENGTH_BYTES):
            yield codec.unpack(self._file.read(int.from_bytes(length)))

    def _close(self) -> None:
        with suppress(OSError):  # Closing repeats a write that has failed.
            self._file.close()
