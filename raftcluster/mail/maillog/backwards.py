"""Reads a node's mail log from its newest entry to its oldest, in blocks that can be searched without parsing them."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from raftcluster.mail.maillog.files import MAILLOG_LINE_BYTES, files

_BLOCK_BYTES: Final = 4 * MAILLOG_LINE_BYTES


class LogPosition(NamedTuple):
    """A position between two lines of the log. It stays valid while the log grows and old files are deleted."""

    file: int
    """The log file, identified by the number of its first entry."""
    offset: int


END: Final = LogPosition(2**63 - 1, 0)
"""A position after every entry."""


def blocks_before(folder: Path, stop: LogPosition) -> Iterator[tuple[LogPosition, bytes]]:
    """Yield (start position, block) for blocks of whole lines before `stop`, newest first. Raises `OSError`."""
    for first, path in reversed(files(folder)):
        if first > stop.file:
            continue
        with suppress(FileNotFoundError), path.open("rb") as file:  # The writer deletes old files at any time.
            end = file.seek(0, os.SEEK_END)
            if first == stop.file:
                end = min(end, stop.offset)
            while end > 0:
                end, block = _block_before(file, end)
                yield LogPosition(first, end), block


def _block_before(file: BinaryIO, end: int) -> tuple[int, bytes]:
    """Read a block of complete lines that ends at or before the offset `end`, and return (start offset, block)."""
    begin = max(0, end - _BLOCK_BYTES)
    block = os.pread(file.fileno(), end - begin, begin)
    # The first line may be partial, so leave it to the next block. If it exceeds the line limit, it is damaged.
    cut = block.find(b"\n", 0, MAILLOG_LINE_BYTES) + 1 if begin else 0
    return begin + cut, block[cut : block.rfind(b"\n") + 1]
