"""The search index of one host. It is derived from the records and the files, and can be deleted at any time.

The index only tells a search which messages to skip. The index is *complete* when it has as many entries as the cluster
has records, and their sizes have the same sum. A search first checks for completeness. While the index is incomplete,
the search scans all ids, and reads each message that the index cannot rule out.

To *follow* the cluster, the index checks the places where changes are likely: the newest ids, the oldest ids, and the
audit trail. If the index is still incomplete, it is compared with all ids, newest first, until it is complete. A
*survey* is such a comparison that continues to the end, and thereby checks every entry for damage.
"""

import shutil
import sqlite3
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.errors import Unavailable
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.host import Host
from raftcluster.internal.machines.backward_scan import scan_back
from raftcluster.internal.machines.machine_parts import NUMBER, read_number
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.machine import ReadTables
from raftcluster.mail import trail
from raftcluster.mail.quarantine import store
from raftcluster.mail.quarantine.machine import (
    EXPIRIES,
    NAME,
    STATES,
    HeldMessage,
    MessageState,
    read_audit_entries,
    read_usage,
)
from raftcluster.mail.quarantine.search.index_file import IndexEntry, IndexFile, remove_index, to_lines
from raftcluster.mail.quarantine.search.matching import Terms, recipient_spellings, sender_spellings
from raftcluster.mail.quarantine.search.reading import (
    END,
    STATE_ROWS,
    ForwardStep,
    OpenMessage,
    SearchStep,
    read_beginning,
    read_heading,
    read_records,
    read_states,
)

INDEX_ROUND_SECONDS: Final = 2.0
"""Interval at which the index catches up with the cluster, unless a search triggers that sooner."""
INDEX_SURVEY_SECONDS: Final = 6 * 3_600.0
"""Interval at which every entry is checked against its checksum and its record. The first check runs at startup."""
INDEX_RETRY_SECONDS: Final = 60.0
"""Interval between rounds while the disk is full or the index keeps failing."""

log = get_queued_logger("raftcluster.quarantine")

_NEWEST_ROWS: Final = 200
"""Number of newest ids that are compared each time the index catches up with the cluster.

This is also the maximum number of audit entries read each time, and the batch size for retrying unread headers.
"""
_STEP_ENTRIES: Final = 50_000
"""Number of entries scanned in one step of a search."""
_STEP_IDS: Final = 200
"""Number of candidate messages at which a step of a search ends."""
_WAIT_SECONDS: Final = 0.2
"""How long a search waits for the index's thread before it falls back to scanning all ids."""
_THROTTLE_SECONDS: Final = 0.002
"""Pause between the index's batches of table reads.

The reads run on the tick thread, where mail checks take priority.
"""


class _Changes(NamedTuple):
    """A snapshot of the places in the tables where changes are likely."""

    usage: tuple[int, int]
    newest: list[tuple[bytes, bytes]]
    """The newest ids with their packed states, newest first."""
    first_id: bytes
    first_expiry: tuple[int, bytes]
    last_audit_number: int
    discarded: list[bytes]


class SearchIndex(Background):
    """Keeps the index in `folder` in sync with the records. May be used from any thread except the tick thread.

    Index failures never reach the caller: the index is rebuilt, and behaves as if it were empty in the meantime.
    """

    def __init__(self, host: Host, folder: Path, open_message: OpenMessage) -> None:
        """Prepare the index. `open_message` opens this host's own file of a message, and asks no other host."""
        super().__init__("index", postpone_seconds=INDEX_ROUND_SECONDS)
        # Number of consecutive rounds that ended without a usable file.
        self._faults = 0
        self.open_message = open_message
        self.is_complete = False
        """Whether the index had an entry for every record when it last caught up with the cluster."""
        self._host = host
        self._folder = folder
        self._file: IndexFile | None = None
        # Held from a read of the tables until the result is written to the file.
        self._changing = threading.RLock()
        self._is_surveyed = False
        self._is_disk_full = False
        self._next_survey = 0.0
        self._last_audit_number = 0
        self._unread_stop = END

    def close(self) -> None:
        """Stop the thread and close the file. Idempotent."""
        super().close()
        with self._changing:
            file = self._file
            self._file = None
            if file is not None:
                file.close()

    def catch_up(self) -> bool:
        """Update the index with the latest changes, and return whether it now has an entry for every record.

        Returns False without updating if the index has not finished its first survey, or stays busy for
        `_WAIT_SECONDS`.
        """
        file = self._file
        if file is None or not self._is_surveyed or not self._changing.acquire(timeout=_WAIT_SECONDS):
            return False
        try:
            with self._discard_on_error(file):
                self._follow(file)
            return self.is_complete and file is self._file
        finally:
            self._changing.release()

    def step(self, terms: Terms, stop: bytes) -> SearchStep | None:
        """Return the next messages before `stop` that may match a search, or None if the index failed or is not ready.

        The result is exhaustive only if `catch_up` has just returned True.
        """
        file = self._file
        if file is not None and self._is_surveyed:
            with self._discard_on_error(file):
                start = file.id_before(stop, _STEP_ENTRIES)
                ids = file.fitting(terms, start, stop, _STEP_IDS)
                return SearchStep(ids, ids[-1] if len(ids) == _STEP_IDS else start)
        return None

    def step_forward(self, terms: Terms, after: bytes) -> ForwardStep | None:
        """Like `step`, for the messages after `after`."""
        file = self._file
        if file is not None and self._is_surveyed:
            with self._discard_on_error(file):
                last = file.id_after(after, _STEP_ENTRIES) or END
                ids = file.fitting(terms, after + b"\0", last + b"\0", _STEP_IDS, ascending=True)
                return ForwardStep(ids, ids[-1] if len(ids) == _STEP_IDS else last)
        return None

    def unfitting(self, terms: Terms, start: bytes, stop: bytes) -> set[bytes]:
        """Return the ids in [`start`, `stop`) that the index knows not to match a search."""
        file = self._file
        if file is not None:
            with self._discard_on_error(file):
                return file.unfitting(terms, start, stop)
        return set()

    def keep_up(self) -> None:
        """Open the index file if necessary, and run one round of updates.

        Raises `Unavailable` if the node does not answer.
        """
        with self._discard_on_error(self._file):
            self._file = self._file or IndexFile(self._folder)
        file = self._file
        if file is not None:
            with self._discard_on_error(file):
                self._round(file)

    def _step(self) -> float:
        self.keep_up()
        self._faults = self._faults + 1 if self._file is None else 0
        return INDEX_RETRY_SECONDS if self._faults > 1 or self._is_disk_full else INDEX_ROUND_SECONDS

    def _round(self, file: IndexFile) -> None:
        if not self._is_surveyed or time.monotonic() >= self._next_survey:
            self._compare_all(file, is_survey=True)
            self._is_surveyed = True
            self._next_survey = time.monotonic() + INDEX_SURVEY_SECONDS
        elif not self._follow(file):
            self._compare_all(file, is_survey=False)
        while self._has_room() and self._read_unread(file):
            self._throttle()

    def _compare_all(self, file: IndexFile, *, is_survey: bool) -> None:
        stop = END
        while stop:
            self._throttle()
            with self._changing:
                rows, start = read_states(self._host, stop)
                self._compare(file, rows, start, stop)
            if self._follow(file) and not is_survey:
                return
            stop = start

    def _follow(self, file: IndexFile) -> bool:
        """Update the index from the newest ids, the oldest ids and the audit trail, where changes are likely.

        Return whether the index now has an entry for every record.
        """
        with self._changing:
            changes = self._host.query(NAME, partial(_read_changes, self._last_audit_number))
            file.change(changes.discarded)
            if older := file.older(changes.first_id, changes.first_expiry, STATE_ROWS):
                rows = self._host.query(NAME, partial(_read_states_of, list(older)))  # An expiry can be extended.
                _refresh_entries(file, older, {message_id: MessageState.of(row) for message_id, row in rows})
            self._last_audit_number = changes.last_audit_number
            self._compare(file, changes.newest, changes.newest[-1][0] if changes.newest else END, END)
            self.is_complete = file.usage == changes.usage
            return self.is_complete

    def _compare(self, file: IndexFile, rows: Sequence[tuple[bytes, bytes]], start: bytes, stop: bytes) -> None:
        """Sync the entries in [`start`, `stop`) with `rows`, which must be all the states in that range."""
        states = {message_id: MessageState.of(row) for message_id, row in rows}
        known: set[bytes] = set()
        while stop > start:  # After a restore or many discards, the range may have far more entries than states.
            middle = max(start, file.id_before(stop, STATE_ROWS))
            known |= _refresh_entries(file, file.entries(middle, stop), states)
            stop = middle
        if self._has_room():
            file.change(
                (),
                self._entries({message_id: state for message_id, state in states.items() if message_id not in known}),
            )

    def _read_unread(self, file: IndexFile) -> bool:
        """Retry a batch of messages whose header could not be read earlier, and return whether any is readable now."""
        with self._changing:
            ids = file.unread(self._unread_stop, _NEWEST_ROWS)
            self._unread_stop = ids[-1] if len(ids) == _NEWEST_ROWS else END
            messages = [message for _, message in read_records(self._host, ids) if message is not None]
            arrived = [entry for entry in map(self._entry, messages) if entry.is_read]
            file.change((), arrived)
        return bool(arrived)

    def _has_room(self) -> bool:
        """Return whether the index may grow.

        Like the message store, the index leaves `store.QUARANTINE_RESERVE_BYTES` of disk space free for the Raft log.
        """
        is_disk_full = shutil.disk_usage(self._folder).free < store.QUARANTINE_RESERVE_BYTES
        if is_disk_full and not self._is_disk_full:
            log.warning("the search index of held mail cannot grow, so searches will be slow: free disk space")
        self._is_disk_full = is_disk_full
        return not is_disk_full

    def _entries(self, states: Mapping[bytes, MessageState]) -> list[IndexEntry]:
        """Build the index entries for these messages.

        An expired message gets an entry without text, so that the entry count matches the cluster's until the record is
        removed.
        """
        entries = []
        for message_id, message in read_records(self._host, list(states)):
            state = states[message_id]
            blank = IndexEntry(message_id, state.captured, state.expires, state.size, 1, b"", b"", b"")
            entries.append(blank if message is None else self._entry(message))
        return entries

    def _entry(self, message: HeldMessage) -> IndexEntry:
        beginning = read_beginning(self.open_message, message.content)
        heading = read_heading(beginning, message.content)
        envelope = message.envelope
        return IndexEntry(
            id=message.content.id,
            captured=message.captured,
            expires=message.expires,
            size=message.bytes,
            is_read=int(beginning is not None),
            senders=to_lines(sender_spellings(envelope, heading.from_header)),
            recipients=to_lines(text for each in envelope.recipients for text in recipient_spellings(each)),
            subject=to_lines([heading.subject]),
        )

    @contextmanager
    def _discard_on_error(self, file: IndexFile | None) -> Iterator[None]:
        """If `file` fails in the block, suppress the error and delete the file, so that the next round rebuilds it."""
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            with self._changing:
                if file is self._file and not self._closed.is_set():
                    log.warning("rebuilding the search index in %s: %s", self._folder, error)
                    self._file = None
                    self._is_surveyed = False
                    self.is_complete = False
                    if file is not None:
                        file.close()
                    remove_index(self._folder)

    def _throttle(self) -> None:
        if self._closed.wait(_THROTTLE_SECONDS):
            raise Unavailable("the node is closed", subject=self._host.name)


def _refresh_entries(
    file: IndexFile, entries: Mapping[bytes, IndexEntry], states: Mapping[bytes, MessageState]
) -> set[bytes]:
    """Remove the entries without a matching state, and update the expiry of the others. Return the remaining ids."""
    kept = {
        message_id: entry
        for message_id, entry in entries.items()
        if (state := states.get(message_id)) and (entry.captured, entry.size) == (state.captured, state.size)
    }
    moved = [
        entry._replace(expires=states[message_id].expires)
        for message_id, entry in kept.items()
        if entry.expires != states[message_id].expires
    ]
    file.change(entries.keys() - kept.keys(), moved)
    return set(kept)


def _read_states_of(ids: Sequence[bytes], tables: ReadTables, now: int) -> list[tuple[bytes, bytes]]:
    return [(message_id, row) for message_id in ids if (row := tables.get(STATES, message_id)) is not None]


def _read_changes(seen_audit_number: int, tables: ReadTables, now: int) -> _Changes:
    last_audit_number = read_number(tables, trail.NEWEST)
    entries = read_audit_entries(tables, max(seen_audit_number, last_audit_number - _NEWEST_ROWS), _NEWEST_ROWS)
    ids = [message_id for message_id, _ in tables.scan(STATES, limit=1)]
    expiries = [(NUMBER.unpack_from(key)[0], key[NUMBER.size :]) for key, _ in tables.scan(EXPIRIES, limit=1)]
    return _Changes(
        usage=read_usage(tables),
        newest=scan_back(tables, STATES, b"", END, _NEWEST_ROWS),
        first_id=ids[0] if ids else END,
        first_expiry=expiries[0] if expiries else (0, b""),
        last_audit_number=last_audit_number,
        discarded=[entry.message for entry in entries if entry.message and tables.get(STATES, entry.message) is None],
    )
