"""Marks for messages that this host has stored, but has not acknowledged to the mail server with a 250.

The mail server still has such a message and will resend it. If the cluster is restored or recovered in the meantime,
the message's file must therefore not be treated as held mail that has lost its record.

A mark may be missing, but it must never be wrong. It is therefore created without an fsync, but removed durably before
the reply. A mark is a file that contains the modification time of the message's file, and it is valid only while that
time matches. The marks have their own folder, so that restoring a saved copy of the store does not bring back removed
marks.
"""

import math
import os
from collections.abc import Sequence
from contextlib import suppress

from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.quarantine.folders import UNACKNOWLEDGED_FOLDER
from raftcluster.mail.quarantine.store import IdLocks, MessageStore
from raftcluster.storage.directory import read_file, refusals, sync_directory

log = get_queued_logger("raftcluster.quarantine")


class Unacknowledged:
    """Tracks the messages in `store` that have definitely never been acknowledged to the mail server. Thread-safe."""

    def __init__(self, store: MessageStore) -> None:
        self._store = store
        self._folder = store.folder.with_name(UNACKNOWLEDGED_FOLDER)
        self._locks = IdLocks()
        # Unacknowledged messages that this process has written. Their capture may be in progress.
        self._written: set[str] = set()

    def among(self, ids: Sequence[str]) -> set[str]:
        """Return the subset of `ids` that is marked as unacknowledged."""
        marked = set()
        for message_id in self._names().intersection(ids):
            with self._locks.of(message_id):
                if self._is_marked(message_id):
                    marked.add(message_id)
        return marked

    def put(self, message_id: str, message: bytes | bytearray) -> None:
        """Store a message, and mark it as unacknowledged unless it may have been acknowledged before.

        Raises the same errors as `MessageStore.put`.
        """
        with self._locks.of(message_id):
            may_be_acknowledged = message_id in self._store and not self._is_marked(message_id)
            self._store.put(message_id, message)
            if may_be_acknowledged:
                return
            self._written.add(message_id)
            try:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                mark = self._folder / message_id
                mark.touch(mode=0o600)
                mark.write_bytes(self._written_at(message_id))
            except OSError as error:
                log.debug("message %s is not marked as unacknowledged: %s", message_id, error)

    def acknowledge(self, message_id: str) -> None:
        """Remove a message's mark durably. Call this before replying with 250. Raises storage errors."""
        with refusals(self._folder), suppress(FileNotFoundError):
            with self._locks.of(message_id):
                self._written.discard(message_id)
                (self._folder / message_id).unlink(missing_ok=True)
            sync_directory(self._folder)

    def delete(self, message_id: str) -> None:
        """Delete a message if it is marked, unless the mail server has sent it since this node started.

        Call this only for a message that has no record. Raises storage errors.
        """
        with self._locks.of(message_id):
            if self._is_marked(message_id) and message_id not in self._written:
                self._store.remove(message_id, written_before=math.inf)

    def remove_outdated(self) -> None:
        """Remove the marks of files that were deleted or rewritten. Best effort, since a stale mark is harmless."""
        for message_id in self._names():
            with self._locks.of(message_id), suppress(OSError):
                if not self._is_marked(message_id):
                    self._written.discard(message_id)
                    (self._folder / message_id).unlink()

    def _names(self) -> set[str]:
        try:
            return set(os.listdir(self._folder))
        except OSError:
            return set()

    def _is_marked(self, message_id: str) -> bool:
        try:
            return read_file(self._folder / message_id) == self._written_at(message_id)
        except OSError:
            return False

    def _written_at(self, message_id: str) -> bytes:
        return b"%d" % (self._store.folder / message_id).stat().st_mtime_ns
