"""The search index of one host. It is derived from the records and the files, and can be deleted at any time.

The index only tells a search which messages it need not read. It is *complete* when it has as many entries as the
cluster has records, and their sizes have the same sum. A search has that checked first. While the index is incomplete,
the search goes through all ids, and reads each message that the index does not know.

To *follow* the cluster, the index looks where changes are to be expected: at the newest ids, at the oldest ones, and at
the acts. If that leaves it incomplete, it is compared with all ids, newest first, until it is complete. A *survey* is
such a comparison that goes on to the end, and so checks every entry for damage.
"""

from __future__ import annotations

import logging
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
from raftcluster.internal.background import Background
from raftcluster.internal.backward_scan import scan_back
from raftcluster.internal.host import Host
from raftcluster.internal.machine_parts import NUMBER, read_number
from raftcluster.machine import ReadTables
from raftcluster.mail import trail
from raftcluster.mail.quarantine import store
from raftcluster.mail.quarantine.machine import EXPIRIES, NAME, STATES, HeldMessage, read_acts, read_usage
from raftcluster.mail.quarantine.search.index_file import IndexEntry, IndexFile, remove_index, to_lines
from raftcluster.mail.quarantine.search.matching import Terms, recipient_spellings, sender_spellings
from raftcluster.mail.quarantine.search.reading import (
    END,
    STATE_ROWS,
    MessageState,
    OpenMessage,
    SearchStep,
    read_beginning,
    read_heading,
    read_records,
    read_states,
)

INDEX_ROUND_SECONDS: Final = 2.0
"""At this interval the index follows the cluster, if no search has it do so earlier."""
INDEX_SURVEY_SECONDS: Final = 6 * 3_600.0
"""At this interval, and at the start, every entry is compared with its checksum and with the cluster's record."""
INDEX_RETRY_SECONDS: Final = 60.0
"""The interval is this long while the disk is full, or the index fails again and again."""

log = logging.getLogger("raftcluster.quarantine")

_NEWEST_ROWS: Final = 200
"""This many of the newest ids are compared each time that the index follows the cluster."""
_STEP_ENTRIES: Final = 50_000
"""One step of a search goes through this many entries."""
_STEP_IDS: Final = 200
"""One step of a search ends when this many messages may fit."""
_WAIT_SECONDS: Final = 0.2
"""A search waits this long for the index's own thread, and then goes through all ids."""
_REST_SECONDS: Final = 0.002
"""The thread rests this long between two reads on the tick thread, because checks of mail go first."""


class _Changes(NamedTuple):
    """The places of the tables at which changes are to be expected, as they were at one moment."""

    usage: tuple[int, int]
    newest: list[tuple[bytes, bytes]]
    """The last ids with their packed states, the last one first."""
    first_id: bytes
    first_expiry: tuple[int, bytes]
    last_act: int
    discarded: list[bytes]


class SearchIndex(Background):
    """Keeps the index in `folder` in line with the records. Any thread but the tick thread may call the methods.

    No fault of the index reaches a caller: the index is then rebuilt, and knows nothing in the meantime.
    """

    def __init__(self, host: Host, folder: Path, open_message: OpenMessage) -> None:
        """Prepare the index. `open_message` opens this host's own file of a message, and asks no other host."""
        super().__init__("index", postpone_seconds=INDEX_ROUND_SECONDS)
        self._faults = 0
        """This many rounds in a row have ended without a usable file."""
        self.open_message = open_message
        self.is_complete = False
        """Whether the index was complete when it last followed the cluster."""
        self._host = host
        self._folder = folder
        self._file: IndexFile | None = None
        self._changing = threading.RLock()
        """It is held from a read of the tables until the file has what was read."""
        self._is_surveyed = False
        self._lacks_room = False
        self._next_survey = 0.0
        self._last_act = 0
        self._unread_stop = END

    def close(self) -> None:
        """End the thread and close the file. A second call does nothing."""
        super().close()
        with self._changing:
            file = self._file
            self._file = None
            if file is not None:
                file.close()

    def catch_up(self) -> bool:
        """Follow the cluster, and say whether the index is complete now."""
        file = self._file
        if file is None or not self._is_surveyed or not self._changing.acquire(timeout=_WAIT_SECONDS):
            return False
        try:
            with self._dropping_on_fault(file):
                self._follow(file)
            return self.is_complete and file is self._file
        finally:
            self._changing.release()

    def step(self, terms: Terms, stop: bytes) -> SearchStep | None:
        """Return the next messages before `stop` that may fit a search, or None after a fault.

        The result leaves nothing out only if `catch_up` has just returned True.
        """
        file = self._file
        if file is not None and self._is_surveyed:
            with self._dropping_on_fault(file):
                start = file.id_before(stop, _STEP_ENTRIES)
                ids = file.fitting(terms, start, stop, _STEP_IDS)
                return SearchStep(ids, ids[-1] if len(ids) == _STEP_IDS else start)
        return None

    def unfitting(self, terms: Terms, start: bytes, stop: bytes) -> set[bytes]:
        """Return those ids from `start` to before `stop` of which the index knows that they do not fit a search."""
        file = self._file
        if file is not None:
            with self._dropping_on_fault(file):
                return file.unfitting(terms, start, stop)
        return set()

    def keep_up(self) -> None:
        """Do one round of the thread's work. Raises `Unavailable` if the node does not answer."""
        with self._dropping_on_fault(self._file):
            self._file = self._file or IndexFile(self._folder)
        file = self._file
        if file is not None:
            with self._dropping_on_fault(file):
                self._round(file)

    def _step(self) -> float:
        self.keep_up()
        self._faults = self._faults + 1 if self._file is None else 0
        return INDEX_RETRY_SECONDS if self._faults > 1 or self._lacks_room else INDEX_ROUND_SECONDS

    def _round(self, file: IndexFile) -> None:
        if not self._is_surveyed or time.monotonic() >= self._next_survey:
            self._compare_all(file, is_survey=True)
            self._is_surveyed = True
            self._next_survey = time.monotonic() + INDEX_SURVEY_SECONDS
        elif not self._follow(file):
            self._compare_all(file, is_survey=False)
        while self._has_room() and self._read_unread(file):
            self._rest()

    def _compare_all(self, file: IndexFile, *, is_survey: bool) -> None:
        stop = END
        while stop:
            self._rest()
            with self._changing:
                rows = read_states(self._host, b"", stop)
                start = rows[-1][0] if len(rows) == STATE_ROWS else b""
                self._compare(file, rows, start, stop)
            if self._follow(file) and not is_survey:
                return
            stop = start

    def _follow(self, file: IndexFile) -> bool:
        """Take over the changes at the places where they are to be expected, and say whether the index is complete."""
        with self._changing:
            changes = self._host.query(NAME, partial(_read_changes, self._last_act))
            file.change(changes.discarded)
            if older := file.older(changes.first_id, changes.first_expiry, STATE_ROWS):
                rows = self._host.query(NAME, partial(_read_states_of, list(older)))  # An expiry can be put off.
                _renew(file, older, {ident: MessageState.of(row) for ident, row in rows})
            self._last_act = changes.last_act
            self._compare(file, changes.newest, changes.newest[-1][0] if changes.newest else END, END)
            self.is_complete = file.usage == changes.usage
            return self.is_complete

    def _compare(self, file: IndexFile, rows: Sequence[tuple[bytes, bytes]], start: bytes, stop: bytes) -> None:
        """Make the entries from `start` to before `stop` those of `rows`, which are all the states in that range."""
        states = {ident: MessageState.of(row) for ident, row in rows}
        known: set[bytes] = set()
        while stop > start:  # After a restore or many discards, the range may have far more entries than states.
            middle = max(start, file.id_before(stop, STATE_ROWS))
            known |= _renew(file, file.entries(middle, stop), states)
            stop = middle
        if self._has_room():
            file.change((), self._entries({ident: state for ident, state in states.items() if ident not in known}))

    def _read_unread(self, file: IndexFile) -> bool:
        """Try the next of the messages that this host did not have, and say whether one of them has arrived."""
        with self._changing:
            ids = file.unread(self._unread_stop, _NEWEST_ROWS)
            self._unread_stop = ids[-1] if len(ids) == _NEWEST_ROWS else END
            messages = [message for _, message in read_records(self._host, ids) if message is not None]
            arrived = [entry for entry in map(self._entry, messages) if entry.is_read]
            file.change((), arrived)
        return bool(arrived)

    def _has_room(self) -> bool:
        """Say whether the index may grow. As with the messages, the rest of the disk is left to the Raft log."""
        lacks_room = shutil.disk_usage(self._folder).free < store.QUARANTINE_RESERVE_BYTES
        if lacks_room and not self._lacks_room:
            log.warning("the search index of held mail cannot grow, so searches get slow: free disk space")
        self._lacks_room = lacks_room
        return not lacks_room

    def _entries(self, states: Mapping[bytes, MessageState]) -> list[IndexEntry]:
        """Make the entries of these messages. One that has expired gets no texts, but counts until it is removed."""
        entries = []
        for ident, message in read_records(self._host, list(states)):
            state = states[ident]
            blank = IndexEntry(ident, state.captured, state.expires, state.size, 1, b"", b"", b"")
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
    def _dropping_on_fault(self, file: IndexFile | None) -> Iterator[None]:
        """End the block at a fault of `file`, and delete that file so that the next round rebuilds it."""
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            with self._changing:
                if file is self._file and not self._closed.is_set():
                    log.warning("the search index in %s is rebuilt: %s", self._folder, error)
                    self._file = None
                    self._is_surveyed = False
                    self.is_complete = False
                    if file is not None:
                        file.close()
                    remove_index(self._folder)

    def _rest(self) -> None:
        if self._closed.wait(_REST_SECONDS):
            raise Unavailable("the node is closed", subject=self._host.name)


def _renew(file: IndexFile, entries: Mapping[bytes, IndexEntry], states: Mapping[bytes, MessageState]) -> set[bytes]:
    """Remove those of the entries that have no state, and give the others their expiry. Return the ids that stay."""
    kept = {
        ident: entry
        for ident, entry in entries.items()
        if (state := states.get(ident)) and (entry.captured, entry.size) == (state.captured, state.size)
    }
    moved = [
        entry._replace(expires=states[ident].expires)
        for ident, entry in kept.items()
        if entry.expires != states[ident].expires
    ]
    file.change(entries.keys() - kept.keys(), moved)
    return set(kept)


def _read_states_of(ids: Sequence[bytes], tables: ReadTables, now: int) -> list[tuple[bytes, bytes]]:
    return [(ident, row) for ident in ids if (row := tables.get(STATES, ident)) is not None]


def _read_changes(seen_act: int, tables: ReadTables, now: int) -> _Changes:
    last_act = read_number(tables, trail.NEWEST)
    acts = read_acts(tables, max(seen_act, last_act - _NEWEST_ROWS), _NEWEST_ROWS)
    ids = [ident for ident, _ in tables.scan(STATES, limit=1)]
    expiries = [(NUMBER.unpack_from(key)[0], key[NUMBER.size :]) for key, _ in tables.scan(EXPIRIES, limit=1)]
    return _Changes(
        usage=read_usage(tables),
        newest=scan_back(tables, STATES, b"", END, _NEWEST_ROWS),
        first_id=ids[0] if ids else END,
        first_expiry=expiries[0] if expiries else (0, b""),
        last_act=last_act,
        discarded=[act.message for act in acts if act.message and tables.get(STATES, act.message) is None],
    )
