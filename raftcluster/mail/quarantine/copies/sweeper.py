"""Deletion of message files that have no record.

A file is deleted immediately if this host saw its record being removed, or finds its discard in the audit trail. Any
other file without a record is kept for at least an hour: its capture may be retried, or a `restore` may have dropped
its record and an administrator may want to save it. No file is deleted before a quorum confirms that it has no record,
or while its capture is in progress.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from raftcluster.internal.host import Host
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.copies.records import read_unrecorded
from raftcluster.mail.quarantine.id_set import IdSet
from raftcluster.mail.quarantine.machine import EXPIRIES, ID_BYTES, NAME, QuarantineAuditEntry, read_audit_entries
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.storage.unmerged import is_merging

QUARANTINE_ORPHAN_SECONDS: Final = 3_600.0
"""Grace period for a file whose record was never seen, or whose capture failed and may be retried."""


_ROWS: Final = 500
"""Number of records or audit trail entries looked up per read on the tick thread."""
_QUORUM_SECONDS: Final = 1.0
"""How long a deletion waits for a quorum before it is postponed."""
_OVERDUE_MILLISECONDS: Final = 1_000
"""Time after its expiry at which a record counts as overdue.

Unless the cluster is idle, an expired record is removed sooner than that.
"""
_NO_MESSAGE: Final = b"\xff" * ID_BYTES
"""An id that no message has: its timestamp is in the year 10889."""


class Sweeper:
    """Deletes the message files that have no record from `store`.

    Single-threaded, except that any thread may call `capturing`.
    """

    def __init__(self, host: Host, store: MessageStore, rest: Callable[[], None]) -> None:
        """Create a sweeper. `rest` is called between reads to throttle the work, and may raise to abort it."""
        self._host = host
        self._store = store
        self._throttle = rest
        # Messages whose record was removed, and whose file has yet to be deleted.
        self._gone = IdSet()
        # Other files without a record, grouped by the monotonic time at which that was first noticed.
        self._orphans: list[tuple[float, IdSet]] = []
        self._lock = threading.Lock()
        self._in_progress: Counter[str] = Counter()
        # By message id, the monotonic time from which the tables reflect the outcome of its last capture.
        self._settled_at: dict[str, float] = {}

    @contextmanager
    def capturing(self, message_id: str) -> Iterator[None]:
        """Protect a message's file from deletion while the `with` block writes and captures it.

        If the block raises, the file stays protected for an hour.
        """
        with self._lock:
            self._in_progress[message_id] += 1
        grace_seconds = QUARANTINE_ORPHAN_SECONDS
        try:
            yield
            grace_seconds = 0.0
        finally:
            with self._lock:
                self._in_progress -= Counter([message_id])
                self._settled_at[message_id] = time.monotonic() + grace_seconds

    def is_capturing(self, message_id: str) -> bool:
        """Return True during a `capturing` block for this message."""
        return message_id in self._in_progress

    def note_gone(self, ids: Sequence[str]) -> None:
        """Schedule the files of these messages for deletion, because their records were removed."""
        self._gone.add(filter(self._store.has_noted, ids))

    def note_discarded(self, unrecorded: IdSet) -> None:
        """Schedule the deletion of those `unrecorded` files that the audit trail shows as discarded.

        This catches, for example, discards made while this host was down. Raises `Unavailable` and storage errors.
        """
        after = 0
        while unrecorded and (entries := self._host.query(NAME, partial(_read_audit_entries, after))):
            after = entries[-1].number
            discards = {entry.message.hex(): entry.time for entry in entries if entry.what == "discarded"}
            # A file newer than the discard belongs to a retried capture, whose record may still arrive.
            ids = unrecorded.among(discards)
            self.note_gone(
                [
                    message_id
                    for message_id in ids
                    if self._store.is_written_before(message_id, discards[message_id] / 1000)
                ]
            )
            self._throttle()

    def hasten_expiry(self) -> None:
        """Submit a no-op command if a record is overdue, because expired records are only removed by a log entry.

        Raises `Unavailable`.
        """
        if self._host.query(NAME, _has_overdue_record):
            self._host.submit(NAME, ["discard", _NO_MESSAGE, "", self._host.name], lambda result, error: None)

    def delete_gone(self, seconds: float) -> bool:
        """Spend about `seconds` deleting files whose record was removed. Return True if any was deleted.

        Raises `Unavailable` without a quorum, and storage errors.
        """
        end = time.monotonic() + seconds
        has_deleted = False
        for ids in self._gone.batches(_ROWS):
            kept = self._delete(ids, written_before=math.inf)
            self._gone.remove({*ids} - kept)
            has_deleted = has_deleted or len(kept) < len(ids)
            if time.monotonic() >= end:
                break
        return has_deleted

    def delete_orphans(self, unrecorded: IdSet) -> None:
        """Delete the files that have had no record for the whole grace period.

        `unrecorded` must list all files without a record. Raises the same errors as `delete_gone`.
        """
        if is_merging(self._store.folder.parent, NAME):  # The mail that this host has brought awaits its records.
            return
        now = time.monotonic()
        with self._lock:
            self._settled_at = {message_id: at for message_id, at in self._settled_at.items() if at > now}
        for _, orphans in self._orphans:
            for ids in orphans.batches(_ROWS):
                orphans.remove({*ids} - {*unrecorded.among(ids)})
                unrecorded.remove(ids)
        self._orphans = [(since, orphans) for since, orphans in [*self._orphans, (now, unrecorded)] if orphans]
        for since, orphans in self._orphans:
            if now - since >= QUARANTINE_ORPHAN_SECONDS:
                for ids in orphans.batches(_ROWS):
                    self._delete(ids, written_before=time.time() - QUARANTINE_ORPHAN_SECONDS)

    def _delete(self, ids: Sequence[str], *, written_before: float) -> set[str]:
        """Delete each of these files if it has no record and is older than `written_before`.

        Return the ids of the files that were kept because of a capture.
        """
        self._throttle()
        asked_at = time.monotonic()
        kept: set[str] = set()
        read = partial(read_unrecorded, ids)
        for message_id in self._host.query(NAME, read, consistency="linearizable", deadline=_QUORUM_SECONDS):
            with self._lock:
                if message_id in self._in_progress or self._settled_at.get(message_id, -math.inf) >= asked_at:
                    kept.add(message_id)
                else:
                    self._store.remove(message_id, written_before=written_before)
        return kept


def _has_overdue_record(tables: ReadTables, now: int) -> bool:
    return bool(tables.scan(EXPIRIES, stop=NUMBER.pack(max(0, now - _OVERDUE_MILLISECONDS)), limit=1))


def _read_audit_entries(after: int, tables: ReadTables, now: int) -> list[QuarantineAuditEntry]:
    return read_audit_entries(tables, after, _ROWS)
