"""Keeps the batches of an import between checking its file and merging it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from tempfile import SpooledTemporaryFile
from typing import Final, Self

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Refusal
from raftcluster.internal.limits import MIB

MEMORY_BYTES: Final = 32 * MIB
"""Beyond this size, about 250,000 records, the batches move to a temporary file that has no name."""
_LENGTH_BYTES: Final = 4


class BatchSpool:
    """A sequence of batches that is written once and then read. Raises `Refusal` if its temporary file fails."""

    def __init__(self) -> None:
        self.records = 0
        self._file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):  # Closing repeats a write that has failed.
            self._file.close()

    def add(self, batch: list[list[Value]]) -> None:
        packed = codec.pack(batch)
        with _temporary_file():
            self._file.write(len(packed).to_bytes(_LENGTH_BYTES) + packed)
        self.records += len(batch)

    def batches(self) -> Iterator[list[list[Value]]]:
        with _temporary_file():
            self._file.seek(0)
            while length := self._file.read(_LENGTH_BYTES):
                yield codec.unpack(self._file.read(int.from_bytes(length)))


@contextmanager
def _temporary_file() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = f"the import's temporary file failed: {error.strerror or error}"
        raise Refusal(text, subject="TMPDIR", remedy="set TMPDIR to a folder with room for half the export") from error
