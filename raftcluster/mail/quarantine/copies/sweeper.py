"""The deletion of files that have no record.

A file whose record this host has seen go is deleted at once. Any other file without a record stays for an hour: its
capture may be repeated, or a `restore` may have taken its record, and an administrator may want to save it. Nothing is
deleted before a quorum has confirmed that there is no record, and nothing while its capture is under way.
"""

from __future__ import annotations

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from raftcluster.internal.host import Host
from raftcluster.internal.machine_parts import NUMBER
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.id_set import IdSet
from raftcluster.mail.quarantine.machine import EXPIRIES, ID_BYTES, NAME, STATES, QuarantineAct, read_acts
from raftcluster.mail.quarantine.store import MessageStore

QUARANTINE_ORPHAN_SECONDS: Final = 3_600.0
"""A file stays this long if its record was never seen, or if its capture has failed and may be repeated."""


_ROWS: Final = 500
"""This many records or acts are looked up in one read on the tick thread."""
_QUORUM_SECONDS: Final = 1.0
"""A deletion waits this long for a quorum, and is then tried again later."""
_OVERDUE_MILLISECONDS: Final = 1_000
"""A record is overdue this long after its expiry. A cluster that is not idle has removed it by then."""
_NO_MESSAGE: Final = b"\xff" * ID_BYTES
"""No message has this id, which is of the year 10889."""


class Sweeper:
    """Deletes files from the `store`. One thread calls the methods, but any may call `capturing`."""

    def __init__(self, host: Host, store: MessageStore, rest: Callable[[], None]) -> None:
        """`rest` is called between two reads, and raises to end the work."""
        self._host = host
        self._store = store
        self._rest = rest
        self._gone = IdSet()
        """The messages whose record has gone, and whose file has yet to be deleted."""
        self._orphans: list[tuple[float, IdSet]] = []
        """The other files without a record, by the monotonic time at which they were first found so."""
        self._lock = threading.Lock()
        self._under_way: Counter[str] = Counter()
        self._settled_at: dict[str, float] = {}
        """The monotonic time from which the tables show the outcome of a message's last capture, by its id."""

    @contextmanager
    def capturing(self, ident: str) -> Iterator[None]:
        """Keep a message's file while the `with` block writes and captures it, and for an hour if that fails."""
        with self._lock:
            self._under_way[ident] += 1
        doubt = QUARANTINE_ORPHAN_SECONDS
        try:
            yield
            doubt = 0.0
        finally:
            with self._lock:
                self._under_way -= Counter([ident])
                self._settled_at[ident] = time.monotonic() + doubt

    def note_gone(self, ids: Sequence[str]) -> None:
        """Note that the records of these messages have gone."""
        self._gone.add(filter(self._store.has_noted, ids))

    def note_discarded(self, unrecorded: IdSet) -> None:
        """Note as gone those of these files that the trail shows as discarded, as while this host was down.

        Raises `Unavailable` and the errors of the storage.
        """
        after = 0
        while unrecorded and (acts := self._host.query(NAME, partial(_read_acts, after))):
            after = acts[-1].number
            discards = {act.message.hex(): act.time for act in acts if act.what == "discarded"}
            # A file that is younger than the discard is of a repeated capture, whose record may yet come.
            ids = unrecorded.among(discards)
            self.note_gone([ident for ident in ids if self._store.is_written_before(ident, discards[ident] / 1000)])
            self._rest()

    def hasten_expiry(self) -> None:
        """Send a command that changes nothing if a record is overdue, since only a log entry removes expired records.

        Raises `Unavailable`.
        """
        if self._host.query(NAME, _has_overdue_record):
            self._host.submit(NAME, ["discard", _NO_MESSAGE, "", self._host.name], lambda result, error: None)

    def delete_gone(self, seconds: float) -> bool:
        """Delete files whose record has gone, for about this long. Return True if any was deleted.

        Raises `Unavailable` without a quorum, and the errors of the storage.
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
        """Delete those of all files without a record whose time has come. The errors are those of `delete_gone`."""
        now = time.monotonic()
        with self._lock:
            self._settled_at = {ident: at for ident, at in self._settled_at.items() if at > now}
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
        """Delete each of these files if it has no record and was written before that time.

        Return the ids of those that are kept for the sake of a capture.
        """
        self._rest()
        asked_at = time.monotonic()
        kept: set[str] = set()
        read = partial(_read_unrecorded, ids)
        for ident in self._host.query(NAME, read, consistency="linearizable", deadline=_QUORUM_SECONDS):
            with self._lock:
                if ident in self._under_way or self._settled_at.get(ident, -math.inf) >= asked_at:
                    kept.add(ident)
                else:
                    self._store.remove(ident, written_before=written_before)
        return kept


def _has_overdue_record(tables: ReadTables, now: int) -> bool:
    return bool(tables.scan(EXPIRIES, stop=NUMBER.pack(max(0, now - _OVERDUE_MILLISECONDS)), limit=1))


def _read_acts(after: int, tables: ReadTables, now: int) -> list[QuarantineAct]:
    return read_acts(tables, after, _ROWS)


def _read_unrecorded(ids: Sequence[str], tables: ReadTables, now: int) -> list[str]:
    return [ident for ident in ids if tables.get(STATES, bytes.fromhex(ident)) is None]
