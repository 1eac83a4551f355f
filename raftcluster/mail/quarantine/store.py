"""The held messages on this host's disk: one file each, named by the message's id."""

import os
import re
import shutil
import threading
from collections.abc import Generator, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from raftcluster.errors import Rejected
from raftcluster.internal.limits import MIB
from raftcluster.internal.system.file_status import exists
from raftcluster.mail.quarantine.file_sizes import GROUPS, FileSizes, group_of
from raftcluster.mail.quarantine.rules import QuarantineFull
from raftcluster.mail.quarantine.settings import EVICT_REMEDY
from raftcluster.storage.directory import open_file, refusals, replace_file, sync_directory

QUARANTINE_RESERVE_BYTES: Final = 256 * MIB
"""Disk space that is kept free, because spam must not stop the Raft log."""
SIZE_REMEDY: Final = f"{EVICT_REMEDY}; or else discard messages, or raise --quarantine-size"


_ID: Final = re.compile(r"[0-9a-f]{32}")
_PROBE: Final = ".probe.new"
"""Name of the temporary file that `MessageStore.probe` writes.

The name looks like that of an unfinished file, so a probe file left by a crash is deleted at the next start.
"""
_LOCKS: Final = 128
_NAMES_PER_STEP: Final = 5_000
"""Number of directory entries read in one step."""


def count_messages(folder: Path) -> int:
    """Count the message files in `folder`, which need not exist. Raises storage errors."""
    with refusals(folder), suppress(FileNotFoundError), os.scandir(folder) as entries:
        return sum(bool(_ID.fullmatch(entry.name)) for entry in entries)
    return 0


class IdLocks:
    """Striped locks for messages. Different messages rarely share one, so their writes can share the disk's flushes."""

    def __init__(self) -> None:
        self._locks = [threading.Lock() for _ in range(_LOCKS)]

    def of(self, key: str) -> threading.Lock:
        """Return the lock for an id or a fingerprint."""
        return self._locks[hash(key) % _LOCKS]


class MessageStore:
    """A folder of messages with a size limit. Thread-safe.

    Listing a large folder takes seconds, which must not delay the node's startup. The folder is therefore listed
    incrementally, and a method that needs all names finishes the listing first.
    """

    def __init__(self, folder: Path, limit: int) -> None:
        """Create the folder if necessary, and start listing it. Raises storage errors."""
        self.folder = folder
        self.limit = limit
        # Held while a file changes.
        self._writing = IdLocks()
        # Guards `_files` and `_reserved`. A separate lock, so that readers never wait for a disk write.
        self._files_lock = threading.Lock()
        # Bytes by which the writes in progress will grow the store.
        self._reserved = 0
        self._files = FileSizes()
        self._unlisted: Iterator[os.DirEntry[str]] | None = None
        self._is_listed = False
        with refusals(folder):
            folder.mkdir(mode=0o700, exist_ok=True)
            sync_directory(folder.parent)
        self.read_more()

    @property
    def size(self) -> int:
        """Total size in bytes of the messages listed so far. Never blocks."""
        return self._files.total

    def read_more(self) -> bool:
        """List the next part of the folder, and return True if more is left. Raises storage errors."""
        if self._is_listed:
            return False
        with self._files_lock, refusals(self.folder):
            if not self._is_listed:
                self._list_step()
            return not self._is_listed

    def __contains__(self, message_id: str) -> bool:
        return self.has_noted(message_id) and exists(self.folder / message_id)

    def has_noted(self, message_id: str) -> bool:
        """Return whether the in-memory index lists a message.

        The result may still be True for a file that was deleted by hand.
        """
        self._finish_listing()
        with self._files_lock:
            return self._files.get(message_id) is not None

    def ids(self) -> list[str]:
        """Return the ids of all messages, oldest first. A million ids take more than 100 MB."""
        self._finish_listing()
        with self._files_lock:
            return sorted(message_id for group in range(GROUPS) for message_id in self._files.ids(group))

    def find(self, fingerprint: str) -> str | None:
        """Return the id that ends with `fingerprint`, or None."""
        self._finish_listing()
        with self._files_lock:
            return self._files.find(fingerprint)

    def checksums(self) -> bytes:
        """Return a checksum of the ids in each group, which another member can compare with its own."""
        self._finish_listing()
        with self._files_lock:
            return self._files.checksums()

    def open(self, message_id: str, buffering: int = -1) -> BinaryIO:
        """Open a message for reading. Raises `OSError`, or `Rejected` if `message_id` is not an id."""
        # A listing opens every file, and a `Path` would add half to the cost of that.
        return open_file(f"{self.folder}/{_file_name(message_id)}", buffering)

    def check_room(self, growth: int) -> None:
        """Raise `QuarantineFull` unless `growth` more bytes fit in the store and on its disk. May raise `OSError`."""
        free = shutil.disk_usage(self.folder).free
        with self._files_lock:
            self._check_room(growth, free)

    def put(self, message_id: str, message: bytes | bytearray) -> None:
        """Write a message durably. Raises `QuarantineFull` and storage errors."""
        path = self._path(message_id)
        self._finish_listing()
        with self._writing.of(message_id), refusals(path):
            with self._files_lock:
                growth = len(message) - (self._files.get(message_id) or 0)
            self._reserve(growth)
            is_written = False
            try:
                replace_file(path, message)
                is_written = True
            finally:
                with self._files_lock:  # In one step, so that a concurrent write counts these bytes exactly once.
                    self._reserved -= max(growth, 0)
                    if is_written:
                        self._files.remove(message_id)
                        self._files.add(message_id, len(message))

    def probe(self) -> None:
        """Test the disk: write a file as `put` does, and delete it. Raises storage errors."""
        path = self.folder / _PROBE
        self._finish_listing()
        with self._writing.of(_PROBE), refusals(path):
            replace_file(path, b"probe\n")
            path.unlink()

    def is_written_before(self, message_id: str, moment: float) -> bool:
        """Return whether a message has a file that is older than `moment`. Raises storage errors."""
        path = self._path(message_id)
        with refusals(path):
            try:
                return path.stat().st_mtime < moment
            except FileNotFoundError:
                return False

    def remove(self, message_id: str, *, written_before: float) -> None:
        """Delete a message's file, unless it was modified at or after the time `written_before`.

        A newer file comes from a retried capture, whose record may still be committed.
        """
        path = self._path(message_id)
        self._finish_listing()
        with self._writing.of(message_id), refusals(path):
            with suppress(FileNotFoundError):
                if path.stat().st_mtime >= written_before:
                    return
                path.unlink()
            self._update_index(message_id, None)

    def walk(self) -> Generator[list[str]]:
        """Yield the ids of all files in the folder, in batches, and pick up files that were added or deleted by hand.

        Raises storage errors.
        """
        self._finish_listing()
        seen = [0] * GROUPS
        with refusals(self.folder), os.scandir(self.folder) as entries:
            while names := [each.name for each in islice(entries, _NAMES_PER_STEP)]:
                ids = list(filter(_ID.fullmatch, names))
                for message_id in ids:
                    seen[group_of(message_id)] += 1
                    if not self.has_noted(message_id):
                        self.look_at(message_id)
                yield ids
        for group, count in enumerate(seen):
            if count != self._files.count_in(group):
                for message_id in self._files.ids(group):
                    self.look_at(message_id)
                yield []

    def look_at(self, message_id: str) -> None:
        """Refresh the in-memory entry of a message, whose file may have been added or deleted by hand."""
        path = self._path(message_id)
        self._finish_listing()
        with self._writing.of(message_id), refusals(path):
            try:
                self._update_index(message_id, path.stat().st_size)
            except FileNotFoundError:
                self._update_index(message_id, None)

    def _reserve(self, growth: int) -> None:
        free = shutil.disk_usage(self.folder).free
        with self._files_lock:
            self._check_room(growth, free)
            self._reserved += max(growth, 0)

    def _check_room(self, growth: int, free: int) -> None:
        used = self.size + self._reserved
        if growth > 0 and used + growth > self.limit:
            text = f"the quarantine has no room for {growth} bytes: {used} of {self.limit} are used"
            raise QuarantineFull(text, subject="quarantine", remedy=SIZE_REMEDY)
        if free - self._reserved - growth < QUARANTINE_RESERVE_BYTES:
            text = f"the disk's last {free} free bytes are reserved for the node"
            raise QuarantineFull(text, subject="quarantine", remedy="free disk space")

    def _finish_listing(self) -> None:
        while self.read_more():
            pass

    def _list_step(self) -> None:
        try:
            if self._unlisted is None:
                self._unlisted = _entries(self.folder)
            entries = list(islice(self._unlisted, _NAMES_PER_STEP))
            for entry in entries:
                with suppress(FileNotFoundError):
                    if _ID.fullmatch(entry.name):
                        self._files.add(entry.name, entry.stat().st_size)
                    elif entry.name.startswith(".") and entry.name.endswith(".new"):
                        Path(entry).unlink()
        except OSError:
            self._files = FileSizes()  # The next step starts over.
            self._unlisted = None
            raise
        self._is_listed = len(entries) < _NAMES_PER_STEP

    def _update_index(self, message_id: str, size: int | None) -> None:
        with self._files_lock:
            self._files.remove(message_id)
            if size is not None:
                self._files.add(message_id, size)

    def _path(self, message_id: str) -> Path:
        return self.folder / _file_name(message_id)


def _file_name(message_id: str) -> str:
    if not is_file_name(message_id):
        raise Rejected(
            f"the message is kept by an embedding program, as {message_id!a:.80}",
            subject="reference",
            remedy="use a node of that program",
        )
    return message_id


def is_file_name(reference: object) -> bool:
    """Return whether a store could have a message under this reference."""
    return isinstance(reference, str) and _ID.fullmatch(reference) is not None


def has_disk_room(folder: Path, size: int) -> bool:
    """Return whether the folder's disk keeps its reserve after `size` more bytes are written. Raises `OSError`."""
    return shutil.disk_usage(folder).free - size >= QUARANTINE_RESERVE_BYTES


def _entries(folder: Path) -> Iterator[os.DirEntry[str]]:
    """Yield the entries of a folder. Unlike a bare `os.scandir`, the iterator may be abandoned early."""
    with os.scandir(folder) as entries:
        yield from entries
