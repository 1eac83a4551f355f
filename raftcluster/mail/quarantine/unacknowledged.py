"""Marks the messages that this host has written to its store, and for which the mail server has not got a 250.

The mail server still has such a message and will send it again. So if the cluster is restored or recovered meanwhile,
its file is no held mail that has lost its record.

A mark may be missing, but it must never be wrong. So it is made without a sync, and is removed durably before the
answer. It is a file that has the modification time of the message's file, and it counts only while that time fits.
Releases before 0.5 know no marks, but they write the message again before they acknowledge it. The marks have a folder
of their own, so that a saved copy of the store brings back none that has been removed since.
"""

from __future__ import annotations

import logging
import math
import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.storage.directory import read_file, refusals, sync_directory

UNACKNOWLEDGED_FOLDER: Final = "quarantine-unacknowledged"

log = logging.getLogger("raftcluster.quarantine")


class Unacknowledged:
    """The messages of a `store` that are known never to have been acknowledged. Any thread may call the methods."""

    def __init__(self, store: MessageStore) -> None:
        self._store = store
        self._folder = store.folder.with_name(UNACKNOWLEDGED_FOLDER)
        self._lock = threading.Lock()
        self._written: set[str] = set()
        """The unacknowledged messages that this process has written. Their capture may be under way."""

    def among(self, ids: Sequence[str]) -> set[str]:
        """Return those of these messages that are marked."""
        marked = set()
        for ident in self._names().intersection(ids):
            with self._lock:
                if self._is_marked(ident):
                    marked.add(ident)
        return marked

    def put(self, ident: str, message: bytes | bytearray) -> None:
        """Store a message, and mark it unless it may have been acknowledged before. Raises as `MessageStore.put`."""
        with self._lock:
            may_be_acknowledged = ident in self._store and not self._is_marked(ident)
            self._store.put(ident, message)
            if may_be_acknowledged:
                return
            self._written.add(ident)
            try:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                mark = self._folder / ident
                mark.touch(mode=0o600)
                mark.write_bytes(self._written_at(ident))
            except OSError as error:
                log.debug("message %s is not marked as unacknowledged: %s", ident, error)

    def acknowledge(self, ident: str) -> None:
        """Remove a message's mark durably. Call this before the answer 250. Raises the errors of the storage."""
        with refusals(self._folder), suppress(FileNotFoundError):
            with self._lock:
                self._written.discard(ident)
                (self._folder / ident).unlink(missing_ok=True)
            sync_directory(self._folder)

    def delete(self, ident: str) -> None:
        """Delete a marked message that has no record, unless the mail server has sent it since this node started.

        Raises the errors of the storage.
        """
        with self._lock:
            if self._is_marked(ident) and ident not in self._written:
                self._store.remove(ident, written_before=math.inf)

    def remove_outdated(self) -> None:
        """Remove the marks of files that were deleted or written again. One that cannot be removed does no harm."""
        for ident in self._names():
            with self._lock, suppress(OSError):
                if not self._is_marked(ident):
                    self._written.discard(ident)
                    (self._folder / ident).unlink()

    def _names(self) -> set[str]:
        try:
            return set(os.listdir(self._folder))
        except OSError:
            return set()

    def _is_marked(self, ident: str) -> bool:
        try:
            return read_file(self._folder / ident) == self._written_at(ident)
        except OSError:
            return False

    def _written_at(self, ident: str) -> bytes:
        return b"%d" % (self._store.folder / ident).stat().st_mtime_ns
