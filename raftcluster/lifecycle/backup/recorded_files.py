"""Adds to a backup the files that extensions keep alongside their tables. `file` describes the format.

The backup's rows determine which files belong to it. A long list of files is spooled to disk until all rows are
written. That way memory use does not grow with the number of files, and the tables do not retain old pages while the
files are read.
"""

import hashlib
import json
import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import IO, BinaryIO, Final

from raftcluster.codec import pack
from raftcluster.errors import BackupIncomplete, StorageFailed
from raftcluster.extension import RecordedFiles
from raftcluster.internal import limits
from raftcluster.lifecycle.backup.file import (
    FORMAT_WITH_FILES,
    PIECE_BYTES,
    BackupHeader,
    FileCounts,
    chained,
    row_payloads,
)
from raftcluster.storage.directory import refusals
from raftcluster.storage.ports import Chunk, Snapshot

NAMED_FILES: Final = 1_000
"""Maximum number of missing files of each kind that a backup lists by name. Any further ones are only counted."""
LISTING_BYTES: Final = 8 * limits.MIB
"""Size above which the list of file names is spooled to disk.

Smaller lists stay in memory, so that a node with a full disk can be backed up.
"""


def pieces_with_files(
    header: BackupHeader, snapshot: Snapshot, kinds: Sequence[RecordedFiles], directory: Path
) -> Iterator[bytes]:
    """Yield the bytes of a backup that includes the given `kinds` of files. Their names are spooled in `directory`.

    Consumes and closes the snapshot. May be called from any thread except the tick thread.

    Raises:
        BackupIncomplete: A file is missing. Raised after the last piece.
    """
    counts = {kind.name: FileCounts() for kind in kinds}

    def payloads(listing: IO[str]) -> Iterator[bytes]:
        yield from row_payloads(header, _listed(snapshot.chunks, kinds, listing))
        listing.seek(0)
        for line in listing:
            number, name, digest = json.loads(line)
            kind = kinds[number]
            counts[kind.name] = yield from _file_payloads(kind, name, bytes.fromhex(digest), counts[kind.name])
        yield pack({"files": {name: asdict(each) for name, each in counts.items()}})

    with (
        closing(snapshot.chunks),
        refusals(directory),
        tempfile.SpooledTemporaryFile(LISTING_BYTES, "w+", encoding="utf-8", dir=str(directory)) as listing,
    ):
        yield from chained(FORMAT_WITH_FILES, payloads(listing))
    for name, each in counts.items():
        if each.missing:
            raise BackupIncomplete(
                f"the backup was written, but {each.describe_missing(name)}",
                subject=name,
                remedy="start the members that are down, or back up on a host that has them; "
                "`raftcluster backup verify --json` names more",
            )


def _listed(chunks: Iterator[Chunk], kinds: Sequence[RecordedFiles], listing: IO[str]) -> Iterator[Chunk]:
    """Yield the chunks unchanged, writing a line to `listing` for each file that their rows record."""
    for table, rows in chunks:
        for number, kind in enumerate(kinds):
            if kind.table == table:
                records = filter(None, (kind.file_of(key, value) for key, value in rows))
                listing.writelines(json.dumps([number, name, digest.hex()]) + "\n" for name, digest in records)
        yield table, rows


def _file_payloads(
    kind: RecordedFiles, name: str, digest: bytes, counts: FileCounts
) -> Generator[bytes, None, FileCounts]:
    """Yield the payloads of the first intact copy of a file, if any, and return the updated `counts`."""
    for copy in kind.copies(name):
        with copy:
            if (size := _size_if_intact(copy, digest)) is not None:
                yield pack({"kind": kind.name, "name": name, "sha256": digest, "size": size})
                yield from _content(copy, name, digest)
                return replace(counts, saved=counts.saved + 1, bytes=counts.bytes + size)
    if not kind.is_recorded(name):
        return replace(counts, removed=counts.removed + 1)
    names = counts.missing_names if counts.missing >= NAMED_FILES else [*counts.missing_names, name]
    return replace(counts, missing=counts.missing + 1, missing_names=names)


def _size_if_intact(copy: BinaryIO, digest: bytes) -> int | None:
    with suppress(OSError):
        found = hashlib.sha256()
        while piece := copy.read(PIECE_BYTES):
            found.update(piece)
        if found.digest() == digest:
            return copy.tell()
    return None


def _content(copy: BinaryIO, name: str, digest: bytes) -> Iterator[bytes]:
    """Yield the content of a copy that was just verified. Raises `StorageFailed` if it has changed since."""
    found = hashlib.sha256()
    copy.seek(0)
    while piece := copy.read(PIECE_BYTES):
        found.update(piece)
        yield piece
    if found.digest() != digest:
        raise StorageFailed(f"the file {name} changed while it was being read", subject=name, remedy="check the disk")
