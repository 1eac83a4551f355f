"""The backup file: format, writing, reading and verification.

    file     = "raftcluster backup 1\\n", block, block ...
    block    = length of the payload (4 bytes, big-endian), sum (32 bytes), payload (msgpack)
    sum      = SHA-256 of the previous sum (of the first line, for the first block) and the payload
    payloads = the header, a map; then [table, [[key, value], ...]] as in a snapshot; then the trailer, a map

A backup with recorded files, such as held mail, has format 2 in its first line, and further payloads after the trailer:

    files    = for each file a map with its kind, name, sha256 and size, and then its bytes in pieces, not as msgpack
    end      = a map with the `FileCounts` of each kind

The sums form a chain, which reveals changed, missing, repeated and displaced blocks. A truncated file has no trailer.
The sums detect damage, but do not prove who wrote the file. So keep backups where no other user can write.
"""

import errno
import hashlib
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.consensus.recovery import Anchor
from raftcluster.consensus.snapshots import pack_chunk, unpack_chunk
from raftcluster.errors import (
    BackupDamaged,
    BackupForeign,
    BackupIncomplete,
    FrameError,
    MissingPrivilege,
    RaftclusterError,
    Refusal,
    StorageFailed,
    StorageFull,
)
from raftcluster.internal import limits
from raftcluster.internal.closing import Closing, closed_on_error
from raftcluster.internal.system.directory_owner import as_caller
from raftcluster.membership.state.records import SCHEMA, Member
from raftcluster.migration import schemas_after
from raftcluster.storage import disk
from raftcluster.storage.directory import open_file, sync_directory
from raftcluster.storage.ports import Chunk, InvalidSnapshot, Snapshot, validated

_SYNC_BYTES: Final = 8 * limits.MIB
"""Bytes written between syncs. A single sync of gigabytes at the end would stall a node on the same disk."""
FORMAT: Final = 1
FORMAT_WITH_FILES: Final = 2
"""Format of backups made `with_mail`. All other backups use `FORMAT`."""
_FIRST_LINE: Final = b"raftcluster backup %d\n"
MAGIC: Final = _FIRST_LINE % FORMAT
PIECE_BYTES: Final = 128 * limits.KIB
"""Size of the pieces in which recorded files are read. Also the minimum amount of output buffered before a write."""
LENGTH_BYTES: Final = 4
SUM_BYTES: Final = 32
NO_FEATURES: Final = pack([])
_HEADER_TYPES: Final = [str, str, str, str, bool, str, dict, int, bytes, int]
_ANY_FORMAT: Final = re.compile(rb"raftcluster backup ([0-9]+)\n")


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """The first block of a backup file."""

    cluster_id: str
    cluster: str
    product: str
    realm: str
    lab: bool
    node: str
    """The name of the node that wrote the backup."""
    schema: dict[str, int]
    """The schema version of each state machine's tables, by state machine name."""
    index: int
    """The log index at which the state was captured."""
    anchor: bytes
    written_at: int
    """When the backup was written, by the node's clock and in seconds since the epoch."""

    def pack(self) -> bytes:
        return pack({each.name: getattr(self, each.name) for each in fields(self)})

    @classmethod
    def unpack(cls, payload: bytes, name: str) -> Self:
        """Parse a header. Raises `BackupDamaged` if it is malformed. `name` is the file name for the error message."""
        try:
            found = unpack(payload)
            values = [found[each.name] for each in fields(cls)]
            header = cls(*values)
            if [*map(type, values)] != _HEADER_TYPES or Anchor.decode(header.anchor).index != header.index:
                raise FrameError("malformed", subject=name)
        except (FrameError, KeyError, TypeError) as error:
            raise _damaged(name, "its header is malformed") from error
        return header


@dataclass(frozen=True, slots=True)
class FileCounts:
    """Statistics for one kind of file in a backup, such as held messages."""

    saved: int = 0
    """The number of files in the backup. Each matches the checksum in its record."""
    bytes: int = 0
    """The total size of the saved files."""
    removed: int = 0
    """The number of files left out because their records were removed while the backup was being written."""
    missing: int = 0
    """The number of files for which the node could not get an intact copy."""
    missing_names: list[str] = field(default_factory=list)
    """The names of the first 1,000 missing files."""

    def describe_missing(self, kind: str) -> str:
        """Return a phrase that says how many files of this `kind` are missing, and names the first few."""
        return f"it lacks {self.missing} of the {kind}, such as {', '.join(self.missing_names[:5])}"


class StoredFile(NamedTuple):
    """A file in a backup that is being read."""

    kind: str
    name: str
    pieces: Iterator[bytes]


@dataclass(frozen=True, slots=True)
class Summary:
    """The contents of a backup file, as reported by `backup.verify`."""

    path: str
    """The path of the file."""
    cluster: str
    """The name of the cluster whose state the file holds."""
    cluster_id: str
    """The id of that cluster."""
    product: str
    """The application that ran the cluster. Only a product with the same name can restore the backup."""
    realm: str
    """The cluster's trust realm."""
    node: str
    """The name of the node that wrote the backup."""
    index: int
    """The log index at which the state was captured."""
    term: int
    """The Raft term of the entry at `index`."""
    cluster_time_ms: int
    """The cluster time of the state, in milliseconds since the epoch."""
    written_at: int
    """When the backup was written, by the node's clock and in seconds since the epoch."""
    members: list[str]
    """The names of the members. Empty if another version stored them in a different format."""
    schema: dict[str, int]
    """The version of each state machine's tables, by the name of the state machine."""
    rows: dict[str, int]
    """The number of rows in each table, by the name of the table."""
    bytes: int
    """The size of the file in bytes."""
    sha256: str
    """The checksum of the last block, in hexadecimal. It covers the whole file, but is not what `sha256sum` prints."""
    features: list[str] = field(default_factory=list)
    """The features that the cluster had enabled. An application that lacks any of them cannot use the state."""
    files: dict[str, FileCounts] = field(default_factory=dict)
    """Counts for each kind of file, such as `"held messages"`. Empty unless the backup was made `with_mail`."""


def verify(path: str | os.PathLike[str]) -> Summary:
    """Read the whole backup file at `path`, verify its checksums, and return a summary of it.

    Raises:
        BackupDamaged: The file was modified or truncated, or is not a backup.
        BackupForeign: The file has a newer format than this version can read.
        Refusal: The file cannot be read.
    """
    return summarize(path)


def summarize(
    path: str | os.PathLike[str],
    progress: Callable[[str], None] = lambda text: None,
) -> Summary:
    """Like `verify`, but call `progress` for each part of the backup. `progress` may raise to abort the read."""
    with BackupReader(path) as reader:
        header = reader.header
        members = list[str]()
        features = list[str]()
        for table, rows in reader.chunks():
            progress(f"{reader.share_read:.0%} of the backup is verified")
            if header.schema.get("cluster") != SCHEMA:
                continue
            if table == "cluster.members":
                found = [Member.unpack(value) for _, value in rows]
                members += [each.name for each in found if each.role != "removed"]
            elif table == "cluster.facts":
                features += unpack(dict(rows).get(b"enabled", NO_FEATURES))
        for _ in reader.files():
            progress(f"{reader.share_read:.0%} of the backup is verified")
        anchor = Anchor.decode(header.anchor)
        return Summary(
            os.fspath(path),
            header.cluster,
            header.cluster_id,
            header.product,
            header.realm,
            header.node,
            header.index,
            anchor.term,
            anchor.stamp,
            header.written_at,
            sorted(members),
            schemas_after(header.schema, features),  # a migration may have come between the header and the rows
            dict(reader.rows),
            reader.bytes,
            reader.sum.hex(),
            features,
            reader.file_counts,
        )


def pieces(header: BackupHeader, snapshot: Snapshot) -> Iterator[bytes]:
    """Yield the bytes of a backup file, in pieces of at most `SNAPSHOT_CHUNK_BYTES`.

    Consumes and closes the snapshot. May be called from any thread.
    """
    with closing(snapshot.chunks) as chunks:
        yield from chained(FORMAT, row_payloads(header, chunks))


def row_payloads(header: BackupHeader, chunks: Iterable[Chunk]) -> Iterator[bytes]:
    """Yield the payloads from the header to the trailer."""
    rows: dict[str, int] = {}
    yield header.pack()
    for table, chunk in chunks:
        rows[table] = rows.get(table, 0) + len(chunk)
        yield pack_chunk(table, chunk)
    yield pack({"rows": rows})


def chained(format_number: int, payloads: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the bytes of a file with these payloads, in pieces of at most `SNAPSHOT_CHUNK_BYTES`."""
    first_line = _FIRST_LINE % format_number
    last = hashlib.sha256(first_line).digest()
    yield first_line
    gathered = bytearray()
    for payload in payloads:
        last = hashlib.sha256(last + payload).digest()
        gathered += len(payload).to_bytes(LENGTH_BYTES, "big") + last + payload
        while len(gathered) >= PIECE_BYTES:
            yield bytes(gathered[: limits.SNAPSHOT_CHUNK_BYTES])
            del gathered[: limits.SNAPSHOT_CHUNK_BYTES]
    if gathered:
        yield bytes(gathered)


def save_and_verify(
    path: str | os.PathLike[str], content: Iterable[bytes], progress: Callable[[str], None] = lambda text: None
) -> Summary:
    """Write a backup, verify it, and return its summary.

    Raises the same errors as `save` and `verify`. A backup that lacks some files is verified before `BackupIncomplete`
    is raised.
    """

    def reported() -> Iterator[bytes]:
        size = 0
        for piece in content:
            yield piece
            size += len(piece)
            progress(f"{size / 1e6:.0f} MB of the backup written")

    try:
        save(path, reported())
    except BackupIncomplete:
        summarize(path, progress=progress)
        raise
    return summarize(path, progress=progress)


def save(path: str | os.PathLike[str], content: Iterable[bytes]) -> None:
    """Write a backup durably to a new file that only its owner can read and write.

    An empty file reserves the name first, so that nothing is ever overwritten. The complete content then replaces it.
    After any error except `BackupIncomplete`, no file is left behind, even if the error comes from `content`.

    Args:
        path: The file to create.
        content: The bytes of the backup, in pieces.

    Raises:
        Refusal: `path` already exists, or cannot be created.
        StorageFull: The file system has no free space beyond the reserve kept for the node.
        StorageFailed: The disk failed.
        MissingPrivilege: This user may not write to that location.
        BackupIncomplete: `content` raised this after its last piece. The file is written and can be restored.
    """
    incomplete: list[BackupIncomplete] = []

    def deferring_incomplete() -> Iterator[bytes]:
        try:
            yield from content
        except BackupIncomplete as error:
            incomplete.append(error)

    _write(path, deferring_incomplete())
    if incomplete:
        raise incomplete[0]


def _write(path: str | os.PathLike[str], content: Iterable[bytes]) -> None:
    target = Path(os.path.abspath(path))
    part = target.with_name(f".{target.name}.part")
    try:
        os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
    except OSError as error:
        raise _refusal(target, error) from error
    try:
        part.unlink(missing_ok=True)  # left over from an attempt that was killed
        descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            synced = 0
            for piece in content:
                if not disk.has_space(target.parent):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                file.write(piece)
                if file.tell() - synced >= _SYNC_BYTES:
                    os.fdatasync(descriptor)
                    synced = file.tell()
            file.flush()
            os.fsync(file.fileno())
        part.replace(target)
        sync_directory(target.parent)
    except BaseException as error:
        for each in (part, target):
            with suppress(OSError):
                each.unlink()
        if isinstance(error, OSError):
            raise _refusal(target, error) from error
        raise


class BackupReader(Closing):
    """A single-pass reader for a backup file. Use it as a context manager, from one thread at a time.

    No data from a block is returned until the block's checksum is verified. Raises the same errors as `verify`.
    """

    header: BackupHeader

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._name = os.fspath(path)
        self.rows: dict[str, int] = {}
        """The number of rows read so far, by table."""
        self.file_counts: dict[str, FileCounts] = {}
        """The counts for each kind of file, available once `files` is exhausted."""
        self.sum = b""
        """The checksum of the last block read."""
        try:
            with as_caller():
                self._file = open_file(path)
            self.bytes = os.fstat(self._file.fileno()).st_size
        except OSError as error:
            raise _refusal(Path(path), error) from error
        with closed_on_error(self._file):
            self._read_header()

    def close(self) -> None:
        self._file.close()

    @property
    def share_read(self) -> float:
        """The fraction of the file that has been read, from 0 to 1."""
        return self._file.tell() / self.bytes

    def chunks(self) -> Iterator[Chunk]:
        """Yield the rows table by table, each table in key order.

        At the end, the row counts are checked against the trailer.
        """
        try:
            for table, rows in validated(self._chunks()):
                self.rows[table] = self.rows.get(table, 0) + len(rows)
                yield table, rows
        except InvalidSnapshot as error:
            if isinstance(error.__cause__, (Refusal, OSError)):
                raise error.__cause__ from None
            raise _damaged(self._name, str(error)) from error
        if self._trailer != {"rows": self.rows}:
            raise _damaged(self._name, "the row counts do not match its trailer")

    def files(self) -> Iterator[StoredFile]:
        """Yield the recorded files. Call this after `chunks` is exhausted.

        Each file's `pieces` can be read only until the next file is requested.
        """
        if not self._has_files:
            return
        saved: dict[str, int] = {}
        while True:
            match self._unpacked(self._block()):
                case {"kind": str(kind), "name": str(name), "sha256": bytes(digest), "size": int(size)}:
                    content = self._content(name, digest, size)
                    yield StoredFile(kind, name, content)
                    for _ in content:  # Verify whatever the caller did not read.
                        pass
                    saved[kind] = saved.get(kind, 0) + 1
                case {"files": dict(counts)}:
                    self._finish_files(counts, saved)
                    return
                case _:
                    raise _damaged(self._name, "a block is malformed")

    def _content(self, name: str, digest: bytes, size: int) -> Iterator[bytes]:
        found = hashlib.sha256()
        left = size
        while left > 0:
            piece = self._block()
            found.update(piece)
            left -= len(piece)
            yield piece
        if found.digest() != digest:
            raise _damaged(self._name, f"the file {name!a} differs from its record")

    def _finish_files(self, counts: dict[str, Any], saved: dict[str, int]) -> None:
        try:
            self.file_counts = {kind: FileCounts(**each) for kind, each in counts.items()}
        except TypeError as error:
            raise _damaged(self._name, "its last block is malformed") from error
        if {kind: each.saved for kind, each in self.file_counts.items() if each.saved} != saved:
            raise _damaged(self._name, "the file counts do not match its last block")
        self._check_end()

    def _check_end(self) -> None:
        if self._read(1):
            raise _damaged(self._name, "there is data after its end")

    def _unpacked(self, payload: bytes) -> Value:
        try:
            return unpack_chunk(payload) if payload[:1] == b"\x92" else unpack(payload)
        except (FrameError, ValueError, TypeError) as error:
            raise _damaged(self._name, "a block is malformed") from error

    def _read_header(self) -> None:
        begin = self._read(len(MAGIC))
        self._has_files = begin == _FIRST_LINE % FORMAT_WITH_FILES
        if begin != MAGIC and not self._has_files:
            if newer := _ANY_FORMAT.match(begin):
                raise BackupForeign(
                    f"the file has backup format {newer[1].decode()}, "
                    f"but this program reads only up to {FORMAT_WITH_FILES}",
                    subject=self._name,
                    remedy=f"restore {self._name} with the version that wrote it",
                )
            raise _damaged(self._name, "it does not start with a backup header" if begin else "it is empty")
        self.sum = hashlib.sha256(begin).digest()
        self.header = BackupHeader.unpack(self._block(), self._name)

    def _chunks(self) -> Iterator[Chunk]:
        while True:
            value = self._unpacked(self._block())
            if isinstance(value, dict):
                if not self._has_files:
                    self._check_end()
                self._trailer: dict[str, Any] = value
                return
            yield value

    def _block(self) -> bytes:
        head = self._read(LENGTH_BYTES + SUM_BYTES)
        length = int.from_bytes(head[:LENGTH_BYTES], "big")
        if len(head) < LENGTH_BYTES + SUM_BYTES or length > self.bytes - self._file.tell():
            raise _damaged(self._name, f"it is truncated at {self.bytes} bytes")
        if length > limits.SNAPSHOT_BLOCK_BYTES:
            raise _damaged(self._name, f"a block has more than {limits.SNAPSHOT_BLOCK_BYTES} bytes")
        payload = self._read(length)
        self.sum = hashlib.sha256(self.sum + payload).digest()
        if self.sum != head[LENGTH_BYTES:]:
            raise _damaged(self._name, f"the block that ends at byte {self._file.tell()} has a wrong checksum")
        return payload

    def _read(self, size: int) -> bytes:
        try:
            return self._file.read(size)
        except OSError as error:
            raise _refusal(Path(self._name), error) from error


def _damaged(name: str, reason: str) -> BackupDamaged:
    return BackupDamaged(
        f"the file is not an intact backup: {reason}", subject=name, remedy=f"use another backup than {name}"
    )


def _refusal(path: Path, error: OSError) -> RaftclusterError:
    """Convert an `OSError` on the file `path` into the matching `RaftclusterError`."""
    text = f"the backup's file cannot be used: {error.strerror}"
    if error.errno == errno.EEXIST:
        return Refusal("the file already exists", subject=str(path), remedy=f"choose another file than {path}")
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return MissingPrivilege(
            text, subject=str(path), remedy=f"choose a file that this user can access in place of {path}"
        )
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StorageFull(text, subject=str(path), remedy=f"free disk space for {path}")
    if error.errno == errno.EIO:
        return StorageFailed(text, subject=str(path), remedy=f"check the disk of {path}")
    return Refusal(text, subject=str(path), remedy=f"choose a usable file in place of {path}")
