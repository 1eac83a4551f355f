"""Helpers that write, read and describe a log in files."""

from pathlib import Path

import pytest

from raftcluster.internal import limits
from raftcluster.storage.log import LogStore
from raftcluster.storage.ports import LogImage, Record


def appends(first: int, last: int, size: int = 0) -> list[Record]:
    return [("append", b"command %d" % index + b"x" * size, index, 7) for index in range(first, last + 1)]


def image(first: int, last: int, size: int = 0, *, term: int = 0, vote: str | None = None, commit: int = 0) -> LogImage:
    return LogImage([(r[1], r[2], r[3]) for r in appends(first, last, size)], term, vote, commit)  # type: ignore[misc]


def write_log(path: Path, *tickets: list[Record]) -> None:
    """Write each batch of records as a separate frame, and close the log."""
    log = LogStore(path)
    for records in tickets:
        log.submit(records)
        log.block()
    log.close()


def load_log(path: Path) -> LogImage:
    log = LogStore(path)
    try:
        return log.load()
    finally:
        log.close()


def files(path: Path) -> list[Path]:
    return sorted(path.iterdir())


def use_small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FIRST_SEGMENT_BYTES", 2_048)
    monkeypatch.setattr(limits, "SEGMENT_BYTES", 8_192)


def entries_of(*pairs: tuple[int, int]) -> list[tuple[bytes, int, int]]:
    return [entry for index, size in pairs for entry in image(index, index, size).entries]
